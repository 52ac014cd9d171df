"""The stage that checks all analyses of a task together, after their one-way counts have passed."""

from collections.abc import Collection, Sequence
from typing import Protocol

from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask


class TaskCheck(Protocol):
    """One round sums `size` values. In the next, each site judges their total before it sends anything else.

    `running` holds the positions, among the task's `member_tasks`, of the analyses that passed the one-way checks.
    """

    @property
    def size(self) -> int:
        """The number of values, which follows from the task alone."""

    def site_sums(self, shard: Shard, running: Sequence[int]) -> Vector:
        """The site's values."""

    def objections(self, pooled: Vector, shard: Shard, running: Sequence[int]) -> Collection[int]:
        """The analyses to which the site objects."""


def task_check(task: SumTask) -> TaskCheck | None:
    """The task's check; None if it has no such stage."""
    del task
    return None
