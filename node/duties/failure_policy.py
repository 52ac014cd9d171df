"""Chooses between retry, postponement and failure for a site's own jobs, by the type of the error.

Nobody else waits for these jobs, so they have no deadline. Duties are retried by `runner`.
An error's message never decides, because it may quote the name of a file or column.
"""

import logging
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import TypeVar

import trio

from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.home import HomeError
from bflnode.node.workers.causes import Cause
from bflnode.node.workers.handle import JobError, WorkerError
from bflnode.storage.errors import QuotaError

from .errors import DatasetUnusableError

_log = logging.getLogger(__name__)

Result = TypeVar("Result")

MAX_TRIES = 3
"""Tries of a job in a row. A process that is lost every time may need more memory than there is."""

RETRY_PAUSE_S = 0.2
"""Lets a node that is stopping end before it starts another process."""


class SiteJob(Enum):
    """The work on a site's own models, with its name in the log."""

    SCORING = "scoring"
    FINAL_SCORING = "final scoring"
    BASELINE = "a round of the baseline"
    PERSONALISATION = "personalisation"


class Action(Enum):
    """The reaction to a failure."""

    RETRY = auto()
    """Run the job again at once."""

    POSTPONE = auto()
    """Keep the job's inputs, and try again after a pause that doubles."""

    POLL = auto()
    """Postpone with a constant pause: the owner has to act, and a try costs nothing until then."""

    FAIL = auto()
    """Report the error, and go on without the result."""


def choose_action(
    job: SiteJob, error: Exception, *, has_tries_left: bool = False, is_dataset_awaited: bool = False
) -> Action:
    """The reaction to an error. A failure of the node's own disk stops the node instead: see `is_disk_failure`.

    The jobs differ in the price of giving up:

    - Scores can be computed again after a restart, and commands wait for them, so they are never postponed.
    - The baseline's rounds build on each other. It waits for a repair, but skips a round that would block the rest.
    - The personalised model is the site's result, so no error gives it up. A recipe gets a new seed for each try,
      so even a refused job may succeed.

    Args:
        job: the work that has failed.
        error: from preparing the job, running it, or storing its result.
        has_tries_left: whether the job may still run again at once.
        is_dataset_awaited: whether the task's dataset is missing, and the owner is expected to add it again.
    """
    cause = _job_cause(error)
    if has_tries_left and (cause is Cause.LOST_PROCESS or (cause is not None and job is SiteJob.PERSONALISATION)):
        return Action.RETRY
    needs_owner = isinstance(error, (DatasetError, DatasetUnusableError, HomeError))
    if job is SiteJob.PERSONALISATION:
        return Action.POLL if needs_owner else Action.POSTPONE
    if job is not SiteJob.BASELINE or (isinstance(error, DatasetError) and not is_dataset_awaited):
        return Action.FAIL
    is_repairable = needs_owner or isinstance(error, QuotaError) or cause in (Cause.LOST_PROCESS, Cause.RESOURCES)
    return Action.POSTPONE if is_repairable else Action.FAIL


async def with_retries(job: SiteJob, run: Callable[[], Awaitable[Result]]) -> Result:
    """Run a worker's job as often as `choose_action` allows. Raises the error of the last try."""
    for _ in range(MAX_TRIES - 1):
        try:
            return await run()
        except WorkerError as error:
            if choose_action(job, error, has_tries_left=True) is not Action.RETRY:
                raise
            _log.warning("%s starts again: %s", job.value, error)
        await trio.sleep(RETRY_PAUSE_S)
    return await run()


def _job_cause(error: Exception) -> Cause | None:
    """None for an error outside the worker."""
    if isinstance(error, JobError):
        return error.cause
    return Cause.LOST_PROCESS if isinstance(error, WorkerError) else None
