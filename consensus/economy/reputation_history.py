"""Reputation history: reconstructs how each of a requester's tasks changed an account's reputation.

The reputation table stores only totals, so the steps are derived from the tasks' records. No consensus rule reads them.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.membership import current_key, lineage
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.task_tables import OPEN_TASKS, SHAPLEY_VALUES, VALUATIONS, ReputationEntry
from bflnode.consensus.state.tree import StateReader

from .reputation import NEW, TaskConduct, advanced, earned, entry_after, entry_at, task_conduct
from .scheduling import ENDED


class NotedTask(NamedTuple):
    """A task that is over, and what it has shown of its clients."""

    task: Task
    shown: Mapping[AccountId, TaskConduct]


class Step(NamedTuple):
    """An account's entry in a requester's book once a task was over; `shown` is None if it took no part."""

    task: Task
    shown: TaskConduct | None
    entry: ReputationEntry


def noted_tasks(reader: StateReader, requester: AccountId) -> tuple[NotedTask, ...]:
    """The tasks that a requester's book is made of, in the order in which they ended.

    Of those that ended before the last `MAX_REMEMBERED_TASKS` of the chain only the order of their numbers is known.
    """
    index = OPEN_TASKS.get(reader)
    places = {} if index is None else {task: place for place, task in enumerate(index.ended)}
    keys = lineage(reader, current_key(reader, requester))
    tasks = (task for task in all_tasks(reader) if task.terms is not None and task.requester in keys)
    ended = sorted(
        (task for task in tasks if task.status in ENDED), key=lambda task: (places.get(task.id, -1), task.number)
    )
    noted = (NotedTask(task, task_conduct(reader, task, stored_shapley_values(reader, task.id))) for task in ended)
    return tuple(entry for entry in noted if entry.shown)


def stored_shapley_values(reader: StateReader, task: Hash) -> dict[AccountId, int] | None:
    """What the models of a task's clients were worth, in micro-nats; None where that isn't known."""
    valuation = VALUATIONS.get(reader, task)
    if valuation is None or not valuation.losses:
        return None
    return {AccountId(key[len(task) :]): worth.value for key, worth in SHAPLEY_VALUES.scan(reader, task)}


def steps(noted: Sequence[NotedTask], account: AccountId) -> tuple[Step, ...]:
    """How an account's entry has changed with each of a requester's tasks."""
    found: list[Step] = []
    entry = NEW
    for ended, (task, shown) in enumerate(noted, start=1):
        if account in shown:
            entry = entry_after(entry, shown[account], ended)
        found.append(Step(task, shown.get(account), entry_at(entry, ended)))
    return tuple(found)


def entry_behind(reader: StateReader, task: Task, account: AccountId, standing: int) -> ReputationEntry | None:
    """The entry that gave an account its standing in a learning round of a task, the latest that fits.

    Others of the requester's tasks may have ended while this one learned. None where the order of very old tasks isn't
    known any more.
    """
    entries = [NEW]
    for step in steps(noted_tasks(reader, task.requester), current_key(reader, account)):
        if step.task.id == task.id:
            break
        entries.append(step.entry)
    return next((entry for entry in reversed(entries) if earned(entry) + advanced(entry) == standing), None)
