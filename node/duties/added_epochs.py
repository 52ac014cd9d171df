"""The epochs that a small site adds for a task's minimum of steps, and their limit in time."""

import logging
from dataclasses import replace

import trio

from bflnode.consensus.codec.types import Hash
from bflnode.fl.train.settings import epochs_for_steps
from bflnode.node.privacy.context import TaskView
from bflnode.node.workers.handle import JobRunner
from bflnode.node.workers.jobs import TrainJob, TrainResult

_log = logging.getLogger(__name__)

DEADLINE_SHARE = 1 / 3
"""The part of a round's training time that a job with added epochs may use. The rest is for a job without them."""


def site_epochs(job: TrainJob, task: TaskView) -> int:
    """The job's epochs with those that the site's registered number of samples adds."""
    if task.participant is None:
        return job.epochs
    return epochs_for_steps(job.training.min_steps, job.epochs, job.batch_size, task.participant.samples)


def with_loop_epochs(job: TrainJob, task: TaskView) -> TrainJob:
    """A recipe's own loop finds the added epochs in `config.epochs`. Other learners add them by themselves."""
    has_own_loop = task.profile.needs_code_approval and not task.profile.trains_module
    return replace(job, epochs=site_epochs(job, task)) if has_own_loop else job


class TimedTraining:
    """Runs a site's training jobs, and drops the added epochs of a task for which this machine is too slow."""

    def __init__(self, workers: JobRunner) -> None:
        self._workers = workers
        self._slow_tasks: set[Hash] = set()

    async def run(self, job: TrainJob, task: TaskView) -> TrainResult:
        """Train with the minimum of steps if that is fast enough, and otherwise with the task's epochs."""
        if site_epochs(job, task) == job.epochs:
            return await self._workers.run(with_loop_epochs(job, task))
        if task.id not in self._slow_tasks:
            limit_s = DEADLINE_SHARE * task.specification.deadlines.commit_ms / 1000
            with trio.move_on_after(limit_s):
                return await self._workers.run(with_loop_epochs(job, task))
            self._slow_tasks.add(task.id)
            _log.warning(
                "task %r: %d optimiser steps take over %.0f s here, so this site trains only the task's %d epochs, to "
                "meet the deadline. For all steps, the task needs a longer times.training",
                *(task.specification.name, job.training.min_steps, limit_s, job.epochs),
            )
        return await self._workers.run(replace(job, training=replace(job.training, min_steps=0)))
