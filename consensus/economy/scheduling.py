"""Which tasks are open, and whose turn is next where all of them take turns.

A limited number of learning rounds run at a time. The next one is of the requester whose tasks have used the least time
so far: by waiting time alone, somebody with many slow tasks would keep the others waiting.

What belongs here: the index of open tasks, and the time that requesters have used. How a task opens and ends is in
`registration`.
"""

from collections.abc import Sequence

from bflnode.consensus.chain.task import LearningRound, Task, TaskStatus
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.archive import ARCHIVING, Archiving
from bflnode.consensus.state.tables import TASKS, all_tasks
from bflnode.consensus.state.task_tables import (
    CLUSTER_HISTORIES,
    MAX_REMEMBERED_TASKS,
    OPEN_TASKS,
    REQUESTERS,
    TASK_QUEUES,
    OpenTasks,
    Requester,
)
from bflnode.consensus.state.tree import StateReader, StateView
from bflnode.consensus.state.workspace import Workspace

ENDED = frozenset({TaskStatus.DONE, TaskStatus.CANCELLED})
"""What becomes of every task."""

MAX_RUNNING = 16
"""Learning rounds that run at once: every block writes each of them."""

MAX_RUNNING_OF_REQUESTER = 2
"""Those of one requester: a quick task can pass its slow one, and it takes eight requesters to fill all places."""

NO_REQUESTER = Requester(used_ms=0, ended=0)


def open_tasks(reader: StateReader) -> tuple[Task, ...]:
    """The tasks that haven't ended, in the order of their numbers. Without an index all that ever were are read."""
    index = OPEN_TASKS.get(reader)
    if index is None:
        return tuple(task for task in all_tasks(reader) if task.status not in ENDED)
    found = (TASKS.get(reader, task) for task in index.open)
    return tuple(task for task in found if task is not None)


def index_tasks(view: StateView) -> None:
    """Begin the index, on a chain that has contracts from now on."""
    tasks = all_tasks(view)
    ended = tuple(task.id for task in tasks if task.status in ENDED)
    opened = tuple(task.id for task in tasks if task.status not in ENDED)
    OPEN_TASKS.put(view, OpenTasks(opened, ended[-MAX_REMEMBERED_TASKS:], published=len(tasks), used_ms=0))


def task_index(reader: StateReader) -> OpenTasks:
    """The index of a chain that has contracts."""
    index = OPEN_TASKS.get(reader)
    assert index is not None, "a chain with contracts has an index of tasks"
    return index


def enter_task(work: Workspace, task: Task) -> None:
    """Take a new task into the index."""
    index = task_index(work.view)
    OPEN_TASKS.put(work.view, replace(index, open=(*index.open, task.id), published=index.published + 1))


def leave_task(work: Workspace, task: Task) -> None:
    """Take a task that has ended out of the index, where there is one; its last models still tell copies.

    Nobody aggregates for it any more, so its packing queue and cluster history go. The task that it pushes out of the
    window of ended tasks is queued for archiving.
    """
    index = OPEN_TASKS.get(work.view)
    if index is None:
        return
    left = tuple(other for other in index.open if other != task.id)
    OPEN_TASKS.put(work.view, replace(index, open=left, ended=(*index.ended, task.id)[-MAX_REMEMBERED_TASKS:]))
    TASK_QUEUES.delete(work.view, task.id)
    CLUSTER_HISTORIES.delete(work.view, task.id)
    if work.rules.archives_tasks and len(index.ended) == MAX_REMEMBERED_TASKS:
        ARCHIVING.put(work.view, index.ended[0], Archiving())


def has_place(work: Workspace, task: Task) -> bool:
    """Whether a task may open a round beside those that run. Only one at a time uses the chain's packing queue."""
    running = [work.task(current.slot.task) for current in work.rounds]
    return (
        len(running) < (MAX_RUNNING if work.rules.runs_concurrently else 1)
        and sum(other.requester == task.requester for other in running) < MAX_RUNNING_OF_REQUESTER
        and not (task.uses_chain_queue and any(other.uses_chain_queue for other in running))
    )


def begin_turn(work: Workspace, task: Task) -> None:
    """Note what the requester has used whose turn it is: from now on nobody counts as having used less."""
    OPEN_TASKS.put(work.view, replace(task_index(work.view), used_ms=used_ms(work.view, task.requester)))


def charge_turn(work: Workspace, current: LearningRound) -> None:
    """Count the time of an attempt that ends to its requester, by the round's clock: a halt of the chain isn't its."""
    account = work.task(current.slot.task).requester
    passed_ms = current.clock_ms - current.opened_header_ms
    used = replace(requester_of(work.view, account), used_ms=used_ms(work.view, account) + passed_ms)
    REQUESTERS.put(work.view, account, used)


def by_turn(reader: StateReader, tasks: Sequence[Task]) -> list[Task]:
    """Tasks in the order in which they have their turn."""
    return sorted(tasks, key=lambda task: (used_ms(reader, task.requester), task.round, task.number))


def used_ms(reader: StateReader, account: AccountId) -> int:
    """The time that a requester counts as having used."""
    return max(requester_of(reader, account).used_ms, task_index(reader).used_ms)


def requester_of(reader: StateReader, account: AccountId) -> Requester:
    """What an account's tasks have used."""
    return REQUESTERS.get(reader, account) or NO_REQUESTER
