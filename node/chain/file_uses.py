"""Finds the tasks whose records name a file, and decides from them whether an account may have it.

Any member can name any hash, in a task or in a REVEAL. Such a use opens a file only once validators have *confirmed*
it, by accepting the task or by finding the update available. They do so only if `is_foreign` is false for the member
that named the file, or if that member has the file already.

There is no index, which would grow with every update ever made. The encoded records are searched for the id, and only
those that contain it are decoded.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

from bflnode.consensus.chain.task import LearningRound, RoundClient, SettledClient, SettledRound, Task
from bflnode.consensus.chain.terms import task_files
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.rounds.screening.verdicts import measured_positions
from bflnode.consensus.state.archive import TASK_ID_BYTES
from bflnode.consensus.state.membership import current_key
from bflnode.consensus.state.tables import MODELS, ROUNDS, SETTLED, TASKS, settled_key
from bflnode.consensus.state.tree import StateReader

from .file_access import public_files, task_parties, was_accepted
from .task_history import recent_tasks

_SEARCHED = tuple(table.prefix for table in (ROUNDS, TASKS, SETTLED, MODELS))


@dataclass(frozen=True, slots=True)
class FileUse:
    """A place where the chain names a file.

    Attributes:
        task: the task that uses it.
        author: the present key of the requester or the site that named it; None for a round's output.
        is_confirmed: whether validators vouch for this use.
        is_public: whether it is among the task's `public_files`.
    """

    task: Task
    author: AccountId | None
    is_confirmed: bool
    is_public: bool


def recent_uses(history: StateReader, blob: BlobId) -> Iterator[FileUse]:
    """The uses in the latest rounds of recent tasks, which is where nodes fetch their next model. Reads few records."""
    for task in reversed(recent_tasks(history)):
        rounds = (SETTLED.prefix + settled_key(task.id, number) for number in (task.round, task.round - 1))
        for key in (ROUNDS.prefix + task.id, TASKS.prefix + task.id, *rounds):
            if bytes(blob) in (history.get(key) or b""):
                yield from _uses(history, key, blob)


def all_uses(history: StateReader, sources: Iterable[StateReader], blob: BlobId) -> Iterator[FileUse]:
    """The uses in all records of `sources`, the state and its archives. This reads every round: call it in a thread."""
    for key, value in chain.from_iterable(source.scan(prefix) for source in sources for prefix in _SEARCHED):
        if bytes(blob) in value or key.endswith(blob):
            yield from _uses(history, key, blob)


def may_have(state: StateReader, account: AccountId, uses: Iterable[FileUse], holder: AccountId | None = None) -> bool:
    """Whether an account may have a file with these uses. Its `holder` needs no confirmation of its own uses."""
    trusted = (use for use in uses if use.is_confirmed or (holder is not None and use.author == holder))
    return any(use.is_public or account in task_parties(state, use.task) for use in trusted)


def is_foreign(state: StateReader, account: AccountId, task: Hash, uses: Iterable[FileUse]) -> bool:
    """Whether a file that an account names in a task belongs to another task, which withholds it from that account."""
    elsewhere = [use for use in uses if use.task.id != task]
    is_restricted = any(not use.is_public and use.author != account for use in elsewhere)
    return is_restricted and not may_have(state, account, elsewhere)


def _uses(history: StateReader, key: bytes, blob: BlobId) -> Iterator[FileUse]:
    """The uses in one record."""
    prefix, name = key[: key.index(b"/") + 1], key[key.index(b"/") + 1 :]
    task = TASKS.get(history, name[:TASK_ID_BYTES])
    assert task is not None, "the state keeps every task"
    named: list[tuple[AccountId | None, bool]] = []
    if prefix == TASKS.prefix:
        if blob in task_files(task.specification, task.terms).values():
            named = [(task.requester, was_accepted(history, task))]
    elif prefix == MODELS.prefix:  # only this table remembers the updates of void attempts
        if seen := MODELS.get(history, name):
            named = [(seen.owner, False)]
    elif record := (ROUNDS if prefix == ROUNDS.prefix else SETTLED).get(history, name):
        named = list(_round_uses(record, blob))
    is_public = bool(named) and blob in public_files(history, task)
    for author, is_confirmed in named:
        yield FileUse(task, author and current_key(history, author), is_confirmed, is_public)


def _round_uses(record: LearningRound | SettledRound, blob: BlobId) -> Iterator[tuple[AccountId | None, bool]]:
    """The author of each use in a round, and whether it is confirmed."""
    computed = [record.state, *(client.base for client in record.clients)]
    if (aggregation := record.aggregation) is not None:
        computed += [*aggregation.outputs, *([aggregation.opening.samples] if aggregation.opening else [])]
    if blob in computed:
        yield None, True
    clients: Sequence[RoundClient | SettledClient] = record.clients
    for position, client in enumerate(clients):
        if client.revealed is not None and client.revealed.model == blob:
            yield client.account, position in measured_positions(record)
