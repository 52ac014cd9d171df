"""The stage that checks all analyses of a task together, after their one-way counts have passed."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from bflnode.fl.analyses.differencing.overlaps import SUBSET_CHECK_VERSION, Overlaps, SubsetOverlaps
from bflnode.fl.analyses.state import State
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask

from .expansion import member_tasks


class TaskCheck(Protocol):
    """One round sums `size` values. In the next, each site judges their total before it sends anything else.

    `states` are those of the task's `member_tasks`. A node with other tasks passes its results in `SiteRules`.
    """

    @property
    def size(self) -> int:
        """The number of values, which follows from the task alone."""

    def site_sums(self, shard: Shard, states: Sequence[State]) -> Vector:
        """The site's values."""

    def objections(self, pooled: Vector, shard: Shard, states: Sequence[State], min_cell: int) -> Mapping[int, str]:
        """The positions of the analyses to which the site objects, with its reasons."""


def task_check(task: SumTask) -> TaskCheck | None:
    """The leverage rule on the task's row sets; None for an evaluation, whose rows the requester cannot choose."""
    return None if task.analysis.evaluates_model else Overlaps([member.task for member in member_tasks(task)])


def subset_check(task: SumTask) -> SubsetOverlaps | None:
    """The leverage rule before the one-way counts; None for an evaluation, and in version 2."""
    if task.analysis.evaluates_model or task.version < SUBSET_CHECK_VERSION:
        return None
    return SubsetOverlaps([member.task for member in member_tasks(task)])
