"""The typed cause that a worker reports with a failed job. It never depends on a message, which may quote any name."""

import errno
from collections.abc import Iterator
from enum import StrEnum

from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.runner.channel import Fault
from bflnode.fl.support.dependencies import unmet_dependency

MAX_CHAIN = 8
"""Exceptions of a chain that are examined. A reader or a recipe's call wraps the system's error once or twice."""


class Cause(StrEnum):
    """Why a job has failed."""

    LOST_PROCESS = "lost-process"
    """The worker or a recipe's process was killed or has crashed. A new process may succeed at once."""

    RESOURCES = "resources"
    """The machine lacks memory, disk space, a GPU or a package. The same job can succeed later."""

    OTHER = "other"
    """The job's input or code is at fault."""


_RECIPE_CAUSES: dict[Fault, Cause] = {
    Fault.KILLED: Cause.LOST_PROCESS,
    Fault.EXITED: Cause.LOST_PROCESS,
    Fault.MEMORY: Cause.RESOURCES,
    Fault.DEVICE: Cause.RESOURCES,
    Fault.IMPORT: Cause.RESOURCES,
}


def cause_in_worker(error: BaseException) -> Cause:
    """The cause of a job's error, by the types and codes of the exceptions in its chain."""
    for link in _chain(error):
        if isinstance(link, RecipeError) and link.fault is not None:
            return _RECIPE_CAUSES.get(link.fault, Cause.OTHER)
        if isinstance(link, OSError) and link.errno in (errno.ENOSPC, errno.EDQUOT):
            return Cause.RESOURCES
    return Cause.RESOURCES if unmet_dependency(error) else Cause.OTHER


def _chain(error: BaseException) -> Iterator[BaseException]:
    link: BaseException | None = error
    for _ in range(MAX_CHAIN):
        if link is None:
            return
        yield link
        link = link.__cause__ or link.__context__
