"""Reading a chain's tasks at a cost that does not grow with the number of those that have ended."""

from collections.abc import Callable
from typing import Generic, TypeVar

from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.state.tables import TASKS, all_tasks
from bflnode.consensus.state.task_tables import OPEN_TASKS
from bflnode.consensus.state.tree import StateReader

Value = TypeVar("Value")


def recent_tasks(state: StateReader) -> tuple[Task, ...]:
    """The open tasks and the last ones that ended, by number; all tasks on a chain without contracts."""
    index = OPEN_TASKS.get(state)
    if index is None:
        return all_tasks(state)
    found = (TASKS.get(state, task) for task in (*index.ended, *index.open))
    return tuple(sorted(filter(None, found), key=lambda task: task.number))


class TaskHistory(Generic[Value]):
    """A value for each task of a chain, which is not computed again once the task has ended. Not thread-safe.

    Attributes:
        values: of all tasks by id, in the order of their numbers.
        open: the values of the open tasks by id, in the same order.
        ended: the values of the ended tasks. `update` only appends to it.
    """

    def __init__(self) -> None:
        self.values: dict[Hash, Value] = {}
        self.open: dict[Hash, Value] = {}
        self.ended: list[Value] = []

    def update(self, state: StateReader, compute: Callable[[Task], Value]) -> None:
        """Follow the chain to a state that is not older than the last one."""
        computed = [(task, compute(task)) for task in self._changed(state)]  # an error leaves everything as it was
        self.values.update((task.id, value) for task, value in computed)
        self.open = {task.id: value for task, value in computed if task.status not in ENDED}
        self.ended.extend(value for task, value in computed if task.status in ENDED)

    def _changed(self, state: StateReader) -> list[Task]:
        """The tasks that are new or were open, by number."""
        index = OPEN_TASKS.get(state)
        if index is not None:
            new = [task for task in (*index.ended, *index.open) if task not in self.values]
            if len(self.values) + len(new) == index.published:
                found = (TASKS.get(state, task) for task in (*self.open, *new))
                return sorted(filter(None, found), key=lambda task: task.number)
        return [task for task in all_tasks(state) if task.id in self.open or task.id not in self.values]


def is_replaced(state: StateReader, task: Task) -> bool:
    """Whether a later task of the same name has been published, and has not been cancelled too.

    A successor in a series replaces only an outdated task: other causes would end the successor too.
    """
    later = (one for one in recent_tasks(state) if one.number > task.number and (is_outdated(task) or not one.repeats))
    return any(
        one.specification.name == task.specification.name
        and not (one.is_cancelled or one.status is TaskStatus.CANCELLED)
        for one in later
    )
