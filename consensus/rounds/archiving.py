"""Moves ended tasks out of the state, with a bounded amount of work in each block.

    ended -> among the last 64 ended tasks -> waits in ARCHIVING -> summarised -> its entries deleted
             (copy detection reads it)                              (state whole)  (summary and root final)

The last two steps share one allowance per block, and a small task passes both in the block after it leaves the
window. A reader therefore finds either all of a task's entries in the state, or a final summary. The chain store keeps
the entries that a block deletes; see `state.archive`.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice

from bflnode.consensus.chain.task import LearningRound, SettledRound, Task
from bflnode.consensus.chain.terms import is_masked
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.merkle import GrowingRoot
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.scheduling import task_index
from bflnode.consensus.state.archive import (
    ARCHIVING,
    MAX_SUMMARY_BYTES,
    SUMMARIES,
    Archiving,
    ClientSummary,
    TaskSummary,
    archive_root,
    is_archived,
    task_entries,
)
from bflnode.consensus.state.tables import MODELS, PARTICIPANTS, SETTLED, TASKS, SeenModel, current_rules, round_of
from bflnode.consensus.state.tree import StateReader, StateView, entry_hash
from bflnode.consensus.state.workspace import Workspace

from .sums import has_failed

ENTRIES_PER_BLOCK = 2048
"""Entries that a block hashes or deletes: about four tasks of 20 sites and 10 rounds, since each entry counts twice."""

BYTES_PER_BLOCK = 1024 * 1024
"""The same for their size, which the last entry may exceed: decoding so many settled rounds takes about 0.1 s."""

TASKS_PER_BLOCK = 16
"""Tasks that a block works on: as many as can end in it."""

CLIENT_BYTES = 128
"""An upper bound on a client's summary without the bits of its bitmaps. It keeps the clients within one array."""


@dataclass(slots=True)
class _Allowance:
    """The archiving work that a block may still do."""

    entries: int
    size_bytes: int

    def take(self, entries: Iterable[tuple[bytes, bytes]]) -> tuple[list[tuple[bytes, bytes]], bool]:
        """As many entries as are allowed, and whether these are all."""
        taken: list[tuple[bytes, bytes]] = []
        for key, value in entries:
            if self.is_spent:
                return taken, False
            taken.append((key, value))
            self.entries -= 1
            self.size_bytes -= len(key) + len(value)
        return taken, True

    @property
    def is_spent(self) -> bool:
        return self.entries <= 0 or self.size_bytes <= 0


def _enqueue_old_tasks(view: StateView) -> None:
    """At the upgrade: queue all tasks that have left the window already. This reads their keys, and decodes nothing."""
    index = task_index(view)
    recent = {*index.open, *index.ended}
    for key, _ in view.find_all(TASKS.prefix):
        if (task := key[len(TASKS.prefix) :]) not in recent:
            ARCHIVING.put(view, task, Archiving())


def archive_tasks(work: Workspace, parent: StateReader) -> None:
    """The last step of a block: work on the tasks that were queued before it, in the order of their ids.

    So no entry is written and archived by the same block, and the parent's state has every value that is deleted.
    """
    if not work.rules.archives_tasks:
        if current_rules(work.view).archives_tasks:
            _enqueue_old_tasks(work.view)
        return
    allowance = _Allowance(ENTRIES_PER_BLOCK, BYTES_PER_BLOCK)
    for key, progress in tuple(islice(ARCHIVING.scan(parent), TASKS_PER_BLOCK)):
        if allowance.is_spent:
            return
        task = work.task(Hash(key))
        if progress.draft is None and not is_archived(work.view, task.id) and not _fits(work.view, task):
            ARCHIVING.delete(work.view, task.id)
        elif is_archived(work.view, task.id) or _summarise(work.view, task, progress, allowance):
            entries, is_last = allowance.take(task_entries(work.view, task.id))
            for entry, _ in entries:
                work.view.delete(entry)
            if is_last:
                ARCHIVING.delete(work.view, task.id)


def summary_of(reader: StateReader, task: Task) -> TaskSummary:
    """The summary of any task. For one that is not archived, it is computed, and counts a running round's clients."""
    if (summary := SUMMARIES.get(reader, task.id)) is not None:
        return summary
    entries = tuple(task_entries(reader, task.id))
    summariser = _Summariser(task, _empty_summary(reader, task))
    for key, value in entries:
        summariser.add(key, value)
    current = round_of(reader, task.id)
    if current is not None and (is_masked(task.terms) or not task.only_evaluates):
        summariser.add_clients(current)
    return summariser.summary(archive_root(entries))


def _summarise(view: StateView, task: Task, progress: Archiving, allowance: _Allowance) -> bool:
    """Continue a task's summary, and say whether it is complete."""
    draft = progress.draft or _empty_summary(view, task)
    summariser, tree = _Summariser(task, draft), GrowingRoot.resumed(draft.entries, progress.peaks)
    entries, is_last = allowance.take(islice(task_entries(view, task.id), draft.entries, None))
    for key, value in entries:
        summariser.add(key, value)
        tree.add(entry_hash(key, value))
    summary = summariser.summary(tree.root())
    if is_last:
        SUMMARIES.put(view, task.id, summary)
    ARCHIVING.put(view, task.id, Archiving() if is_last else Archiving(summary, tree.peaks))
    return is_last


def _records_rounds(task: Task) -> bool:
    """Whether privacy accounting depends on the rounds in which a client took part."""
    return task.terms is not None and (task.terms.epsilon_milli > 0 or is_masked(task.terms))


def _fits(reader: StateReader, task: Task) -> bool:
    """Whether the summary stays below its limit: 256 clients may have about 7,600 private or masked rounds."""
    client_bytes = CLIENT_BYTES + (2 * (task.round // 8 + 1) if _records_rounds(task) else 0)
    clients = sum(1 for _ in reader.scan(PARTICIPANTS.prefix + task.id))
    return (clients + 1) * client_bytes <= MAX_SUMMARY_BYTES


def _empty_summary(reader: StateReader, task: Task) -> TaskSummary:
    participants = (entry for _, entry in PARTICIPANTS.scan(reader, task.id))
    clients = (
        ClientSummary(one.account, one.samples, one.data_commitment, one.is_leaving, one.included)
        for one in participants
    )
    return TaskSummary(archive_root(()), 0, 0, 0, 0, 0, b"", tuple(clients))


class _Summariser:
    """Adds a task's entries to a summary. Bitmaps are integers here."""

    def __init__(self, task: Task, draft: TaskSummary) -> None:
        self._task = task
        self._draft = draft
        self._entries, self._size_bytes = draft.entries, draft.size_bytes
        self._repeated = _bits(draft.repeated)
        self._revealed = {client.account: _bits(client.revealed) for client in draft.clients}
        self._committed = {client.account: _bits(client.committed) for client in draft.clients}
        self._is_unmasked_private = _records_rounds(task) and not is_masked(task.terms)

    def add(self, key: bytes, value: bytes) -> None:
        self._entries += 1
        self._size_bytes += len(key) + len(value)
        if key.startswith(SETTLED.prefix):
            self._add_settled(SettledRound.from_bytes(value, max_bytes=len(value)))
        elif key.startswith(MODELS.prefix) and self._is_unmasked_private:
            # Only copy detection remembers the void attempts of a round that was never settled.
            seen = SeenModel.from_bytes(value, max_bytes=len(value))
            if seen.owner is not None:
                _mark(self._committed, (seen.owner,), seen.number)

    def add_clients(self, learning: LearningRound | SettledRound) -> None:
        committed = [client.account for client in learning.clients if client.committed is not None]
        revealed = [client.account for client in learning.clients if client.revealed is not None]
        if self._is_unmasked_private:
            _mark(self._committed, committed, learning.slot.number)
            _mark(self._revealed, revealed, learning.slot.number)
        elif is_masked(self._task.terms) and revealed == committed:  # an incomplete sum keeps its masks
            _mark(self._revealed, revealed, learning.slot.number)

    def summary(self, root: Hash) -> TaskSummary:
        clients = tuple(
            replace(one, revealed=_bitmap(self._revealed[one.account]), committed=_bitmap(self._committed[one.account]))
            for one in self._draft.clients
        )
        return replace(
            self._draft,
            root=root,
            entries=self._entries,
            size_bytes=self._size_bytes,
            repeated=_bitmap(self._repeated),
            clients=clients,
        )

    def _add_settled(self, settled: SettledRound) -> None:
        draft, number = self._draft, settled.slot.number
        self._draft = replace(
            draft,
            last_settled=number,
            last_aggregated=draft.last_aggregated if settled.aggregation is None else number,
            last_result=draft.last_result if has_failed(settled) else number,
        )
        if self._is_unmasked_private and settled.slot.attempt:
            self._repeated |= 1 << number
        self.add_clients(settled)


def _mark(rounds: dict[AccountId, int], accounts: Iterable[AccountId], number: int) -> None:
    for account in accounts:
        rounds[account] = rounds.get(account, 0) | 1 << number


def _bits(bitmap: bytes) -> int:
    return int.from_bytes(bitmap, "little")


def _bitmap(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")
