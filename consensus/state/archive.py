"""Summaries of archived tasks, and the lookup that makes their records readable again.

    task/<task>         stays as it is
    summary/<task>      the facts for privacy accounting, and the Merkle root of the records that have left the state
    archiving/<task>    a task that waits for archiving, or whose records have not all left yet

A task's archive is its entries in `ARCHIVED_TABLES`, in key order, with the keys and values that the state had. No
consensus rule reads an archive, so a validator does not need one. The rule that archives is `rounds.archiving`.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Annotated, Protocol

from bflnode.consensus.chain.task import Participant
from bflnode.consensus.codec.encoding import MAX_ITEMS
from bflnode.consensus.codec.merkle import MAX_PROOF_HASHES, root_of_hashes
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import AccountId, AtMost, Hash, Unsigned

from .tables import ABSTENTIONS, METRICS, MODELS, PARTICIPANTS, SETTLED
from .task_tables import SHAPLEY_VALUES, VALUATIONS
from .tree import StateReader, Table, entry_hash

TASK_ID_BYTES = 32

MAX_SUMMARY_BYTES = 512 * 1024
"""Largest summary: it has to fit into a state proof. A task whose summary could be larger stays in the state."""

ARCHIVED_TABLES = tuple(
    sorted(table.prefix for table in (ABSTENTIONS, METRICS, MODELS, PARTICIPANTS, SETTLED, VALUATIONS, SHAPLEY_VALUES))
)
"""The prefixes of all tables whose keys begin with a task's id, and whose entries outlast the task."""

Rounds = Annotated[bytes, AtMost(MAX_SUMMARY_BYTES)]
"""A bitmap without trailing zero bytes: bit i stands for round i."""


@dataclass(frozen=True, slots=True)
class ClientSummary(Record):
    """A participant's registration, and its part in the rounds of a private or masked task."""

    account: AccountId
    samples: Unsigned
    data_commitment: Hash
    is_leaving: bool
    included: Unsigned
    revealed: Rounds = b""
    """The rounds in which it revealed a model; in a masked task, those whose complete sum included it."""
    committed: Rounds = b""
    """Without masks: the rounds in which it committed to a model, which its peers may have fetched."""


@dataclass(frozen=True, slots=True)
class TaskSummary(Record):
    """An archived task's summary in the state. Its `Task` record has the query and the pinned cohort."""

    root: Hash
    """RFC 6962 root over the archive's entries, with the state's leaf hashes."""
    entries: Unsigned
    size_bytes: Unsigned
    """The total size of the archive's keys and values."""
    last_settled: Unsigned
    """The number of the last settled round; 0 if there is none, as for the next two."""
    last_aggregated: Unsigned
    last_result: Unsigned
    """The last aggregated round whose sum was not spoilt."""
    repeated: Rounds
    """The settled rounds of a private task without masks that took several attempts."""
    clients: Annotated[tuple[ClientSummary, ...], AtMost(MAX_ITEMS)]
    """All participants, in the order of their keys."""

    def clients_among(self, keys: Sequence[AccountId]) -> tuple[ClientSummary, ...]:
        """The participants with these keys, in the order of `keys`."""
        places = (bisect_left(self.clients, key, key=attrgetter("account")) for key in keys)
        found = ((key, self.clients[place : place + 1]) for key, place in zip(keys, places, strict=True))
        return tuple(client for key, there in found for client in there if client.account == key)


@dataclass(frozen=True, slots=True)
class Archiving(Record):
    """The progress of a summary that takes several blocks."""

    draft: TaskSummary | None = None
    """The summary of the first `draft.entries` entries."""
    peaks: Annotated[tuple[Hash, ...], AtMost(MAX_PROOF_HASHES)] = ()
    """The roots of the complete subtrees over those entries, the largest first."""


SUMMARIES = Table(b"summary/", TaskSummary)
ARCHIVING = Table(b"archiving/", Archiving)


def is_archived(reader: StateReader, task: Hash) -> bool:
    """Whether a task has a summary, so that the state may lack its other records."""
    return reader.get(SUMMARIES.prefix + task) is not None


def archived_tasks(reader: StateReader) -> Iterator[Hash]:
    """The ids of all archived tasks, ascending."""
    return (Hash(key[len(SUMMARIES.prefix) :]) for key, _ in reader.scan(SUMMARIES.prefix))


def registrations(reader: StateReader, task: Hash) -> Sequence[Participant | ClientSummary]:
    """The participants of any task in the order of their keys, from the state alone."""
    summary = SUMMARIES.get(reader, task)
    return [entry for _, entry in PARTICIPANTS.scan(reader, task)] if summary is None else summary.clients


def task_of_key(key: bytes) -> Hash | None:
    """The task in whose archive a key, or all keys with this prefix, belong; None for any other key."""
    start = key.find(b"/") + 1
    task = key[start : start + TASK_ID_BYTES]
    return Hash(task) if key[:start] in ARCHIVED_TABLES and len(task) == TASK_ID_BYTES else None


def task_entries(reader: StateReader, task: Hash) -> Iterator[tuple[bytes, bytes]]:
    """A task's entries in `ARCHIVED_TABLES`, in key order: all of them if `reader` is a `History`."""
    for prefix in ARCHIVED_TABLES:
        yield from reader.scan(prefix + task)


def archive_root(entries: Iterable[tuple[bytes, bytes]]) -> Hash:
    """The root that a summary has for these entries."""
    return root_of_hashes([entry_hash(key, value) for key, value in entries])


class Archives(StateReader, Protocol):
    """The entries that have left the state, under the keys that they had there."""

    def require(self, task: Hash) -> None:
        """Raise the holder's own error if it lacks the archive of an archived task."""
        ...


class History:
    """A state together with its archives: every table reads as if no task had been archived.

    This is for queries and audits. Consensus must never read it, because a node may lack an archive. Reading a record
    of such a task raises what `Archives.require` raises.

    Attributes:
        state: the state alone.
    """

    def __init__(self, state: StateReader, archives: Archives) -> None:
        self.state: StateReader = state.state if isinstance(state, History) else state
        self._archives = archives

    def get(self, key: bytes) -> bytes | None:
        """The value of a key, or None."""
        value = self.state.get(key)
        if value is None and (task := task_of_key(key)) is not None and is_archived(self.state, task):
            self._archives.require(task)
            return self._archives.get(key)
        return value

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """All entries whose key starts with the prefix, in key order."""
        if (task := task_of_key(prefix)) is not None:
            if not is_archived(self.state, task):
                return self.state.scan(prefix)
            self._archives.require(task)
            archived = self._archives.scan(prefix)
        else:
            archived = self._across_tasks(prefix)
        merged = merge(self.state.scan(prefix), archived, key=itemgetter(0))
        return (next(same) for _, same in groupby(merged, key=itemgetter(0)))

    def _across_tasks(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        for table in ARCHIVED_TABLES:
            if table.startswith(prefix) or prefix.startswith(table):
                for task in archived_tasks(self.state):
                    if (table + task).startswith(prefix):
                        self._archives.require(task)
                        yield from self._archives.scan(table + task)
