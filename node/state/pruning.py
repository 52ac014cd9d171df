"""What goes from this disk: models and journal entries of learning rounds that are over, by age and by quota.

The chain stays whole: headers, blocks, commits and the state are never touched. What a model is worth is read from the
state, so this may run at any time, again and again, and after a crash.

    kept always    what each task starts from (initial model, probe set, validation set), and what is pinned
    kept by need   everything of the learning round that runs and of the last one settled: bases, revealed models of all
                   attempts, outputs, probes. A late joiner begins with such an output, and clients
                   look ahead from such a base. Of a contract whose models will be valued, those of all valued rounds
    kept by age    everything of the last `keep_rounds` settled learning rounds of each task
    kept by doubt  what no learning round of the chain has named, while it is younger than the rounds that are kept: it
                   may be on its way into the chain

Anybody can publish a contract, so an ended one is forgotten once as many others have ended as the chain remembers, or
if it has never learned. The task whose model this node serves is exempt. Of a forgotten task only the result stays
(`results`): always if the task is this node's own, and until the quota needs the room if the node trained for it.

All else may go: with `keep_rounds` as soon as a learning round is settled, without it when a quota asks for room, what
was needed longest ago first. Which files there are is the stores' business, when this runs is the node's.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TypeAlias

import trio

from bflnode.consensus.chain.task import Aggregation, RoundClient, SettledClient, Task
from bflnode.consensus.chain.terms import Pay, task_files
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.scheduling import ENDED, open_tasks, task_index
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.store.membership import lineage
from bflnode.consensus.store.tables import (
    MODELS,
    SETTLED,
    TASKS,
    all_tasks,
    current_attendance,
    current_round,
    model_key,
    running_rounds,
    settled_key,
)
from bflnode.consensus.store.task_tables import OPEN_TASKS
from bflnode.consensus.store.tree import StateReader
from bflnode.node.config.home import Home, HomeError
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore, StoredBlob
from bflnode.storage.chain_store import ChainStore

from .chain import Chain
from .journal import Journal, RoundEntry
from .results import KeptResult, kept_result
from .served_task import read_choice, served_task

_log = logging.getLogger(__name__)

NEEDED_ROUNDS = 1
"""Settled learning rounds whose models are needed: of the last one, what everybody trains from next, and what clients
look ahead from and remember."""

DOUBT_MS = 24 * 3600 * 1000
"""How much older than a kept learning round an unknown file must be: clocks of disks and of blocks may differ."""

MAX_REPORTED_EVICTIONS = 5
"""Evicted results that a health warning names; the log has all of them."""

EVICTION_REMEDY = (
    "raise storage.blob_quota, and keep other results with `bflnode model pin`; `bflnode task result TASK` fetches a "
    "global model again from its requester or another peer"
)

Use: TypeAlias = tuple[Task, int]
"""A task, and the number of its learning round."""

Step = Callable[[], None]
"""Called between two small steps; may raise to end early."""


def no_step() -> None:
    """For callers that nobody waits for."""


@dataclass(frozen=True, slots=True)
class Pruned:
    """What has gone, or would go.

    Attributes:
        blobs: models and sample files.
        size_bytes: of all of them.
        entries: entries of the journal.
        kept_from: first learning round of each task, by its id, of which everything is kept.
    """

    blobs: tuple[StoredBlob, ...]
    size_bytes: int
    entries: int
    kept_from: dict[str, int]


class Retention:
    """What a state, a journal and the operator's pins want kept when so many settled learning rounds are."""

    def __init__(
        self,
        reader: StateReader,
        entries: Iterable[RoundEntry],
        pins: Iterable[BlobId],
        rounds: int,
        served: Iterable[Hash] = (),
        *,
        tasks: Iterable[Task] | None = None,
    ) -> None:
        """Read what is needed.

        Args:
            reader: the state; has to stay readable while this is used.
            entries: of the journal.
            pins: ids that stay in any case.
            rounds: settled learning rounds of each task of which everything stays, at least `NEEDED_ROUNDS`.
            served: tasks that are kept however many others have ended since.
            tasks: the tasks to consider, by default all. `pins` must hold the files that are kept of the others.
        """
        assert rounds >= NEEDED_ROUNDS, rounds
        self._reader = reader
        self._tasks = all_tasks(reader) if tasks is None else tuple(tasks)
        self._forgotten = frozenset(task.id for task in self._tasks if _is_forgotten(reader, task)).difference(served)
        self.kept_from = {task.id.hex(): self._first_kept(task, rounds) for task in self._tasks}
        self._latest = _latest_task(reader, self._tasks)
        self._kept = frozenset((*pins, *self._needed(), *self._of_journal(entries)))
        self._doubtful_ms = self._settled_before_kept_ms() - DOUBT_MS

    def _first_kept(self, task: Task, rounds: int) -> int:
        last = last_settled(self._reader, task)
        return last + 1 if task.id in self._forgotten else max(1, last - rounds + 1)

    def removable(self, stored: Iterable[StoredBlob]) -> tuple[StoredBlob, ...]:
        """Those of the blobs that may go, the one that was needed longest ago first."""
        uses = {blob: self._uses(blob) for blob in stored if blob.id not in self._kept}
        archived = self._archived_uses([blob for blob, found in uses.items() if not found])
        known_uses = {blob: found or archived.get(blob.id, self._begun_with(blob)) for blob, found in uses.items()}
        ranked = ((self._rank(blob, found), blob) for blob, found in known_uses.items())
        known = [(rank, blob.written_ms, blob) for rank, blob in ranked if rank is not None]
        return tuple(blob for *_, blob in sorted(known, key=lambda entry: entry[:2]))

    def is_needed(self, blob: StoredBlob) -> bool:
        """Whether a blob is pinned, or belongs to a learning round that is kept."""
        uses = () if blob.id in self._kept else self._uses(blob)
        return blob.id in self._kept or any(number >= self.kept_from[task.id.hex()] for task, number in uses)

    def is_waiting(self, task: Task, stored: Collection[BlobId]) -> bool:
        """Whether a forgotten task still has initial files among `stored`, which stay until they are a day old."""
        return task.id in self._forgotten and any(blob in stored and blob not in self._kept for blob in _files_of(task))

    def _uses(self, blob: StoredBlob) -> tuple[Use, ...]:
        """The last learning round of each task that used a blob, as long as the chain remembers it to tell copies."""
        seen = [(task, MODELS.get(self._reader, model_key(task.id, blob.id))) for task in self._tasks]
        return tuple((task, model.number) for task, model in seen if model is not None)

    def _begun_with(self, blob: StoredBlob) -> tuple[Use, ...]:
        """The forgotten contracts that a file was for, unless it is new: who published one may do so again."""
        if not self._forgotten or blob.written_ms >= current_attendance(self._reader).time_ms - DOUBT_MS:
            return ()
        forgotten = (task for task in self._tasks if task.id in self._forgotten)
        return tuple((task, 0) for task in forgotten if blob.id in _files_of(task))

    def _archived_uses(self, forgotten: Sequence[StoredBlob]) -> dict[BlobId, tuple[Use, ...]]:
        """The last learning rounds that used what the chain has forgotten, as settled rounds name it for ever.

        Only those that were settled since a day before the oldest of these files are read: there may be thousands.
        """
        wanted = {blob.id for blob in forgotten}
        since_ms = min((blob.written_ms for blob in forgotten), default=0) - DOUBT_MS
        found: dict[BlobId, tuple[Use, ...]] = {}
        for task in self._tasks:
            for number in range(self.kept_from[task.id.hex()] - 1, 0, -1):
                settled = SETTLED.get(self._reader, settled_key(task.id, number))
                if len(found) == len(wanted) or settled is None or settled.settled_header_ms < since_ms:
                    break
                for blob in wanted.intersection((*_of_clients(settled.clients), *_of_aggregation(settled.aggregation))):
                    found.setdefault(blob, ((task, number),))
        return found

    def _rank(self, blob: StoredBlob, uses: Sequence[Use]) -> tuple[bool, int, int] | None:
        """When a blob was needed last: in which task and learning round; None if it is to be kept."""
        if any(number >= self.kept_from[task.id.hex()] for task, number in uses):
            return None
        if not uses:
            return (False, 0, 0) if blob.written_ms < self._doubtful_ms else None
        return max((task == self._latest, task.number, number) for task, number in uses)

    def _settled_before_kept_ms(self) -> int:
        """Header time at which the last learning round was settled that isn't kept; 0 where all are."""
        if self._latest is None:
            return 0
        task = self._latest
        settled = SETTLED.get(self._reader, settled_key(task.id, self.kept_from[task.id.hex()] - 1))
        return 0 if settled is None else settled.settled_header_ms

    def _needed(self) -> Iterator[BlobId]:
        """What tasks start from, and what rounds that are kept name; bases and outputs are among models seen too."""
        for task in self._tasks:
            yield from self.files_kept(task)
        for current in running_rounds(self._reader):
            yield current.state
            yield from _of_clients(current.clients)
            yield from _of_aggregation(current.aggregation)

    def files_kept(self, task: Task) -> Iterator[BlobId]:
        """The initial files of a task and the files of its kept settled rounds; none of a forgotten task."""
        if task.id in self._forgotten:
            return
        yield from _files_of(task)
        if task.best is not None:
            yield task.best.model
        kept = range(self.kept_from[task.id.hex()], task.round + 1)
        for number in sorted({*kept, *_valued_later(task)}):
            settled = SETTLED.get(self._reader, settled_key(task.id, number))
            if settled is not None:
                yield settled.state
                yield from _of_clients(settled.clients)
                yield from _of_aggregation(settled.aggregation)

    def _of_journal(self, entries: Iterable[RoundEntry]) -> Iterator[BlobId]:
        """What this node trained in a learning round that is kept: its model is on no chain before it is revealed."""
        for entry in entries:
            if not self.is_over(entry):
                yield from (BlobId(bytes.fromhex(blob)) for blob in (entry.base, entry.model) if blob)

    def is_over(self, entry: RoundEntry) -> bool:
        """Whether a journal entry is of a learning round that isn't kept; one of another chain's task stays."""
        return entry.number < self.kept_from.get(entry.task, 0)


def _files_of(task: Task) -> Collection[BlobId]:
    """What a task starts from."""
    return task_files(task.specification, task.terms).values()


def _is_forgotten(reader: StateReader, task: Task) -> bool:
    """Whether nobody needs a contract's files any more."""
    if task.terms is None or task.status not in ENDED:
        return False
    if not profile_of(task).has_model and last_settled(reader, task):  # a table is small, and may be cited for years
        return False
    return last_settled(reader, task) == 0 or task.id not in task_index(reader).ended


def _valued_later(task: Task) -> range:
    """The learning rounds of a task whose models are still to be valued."""
    if task.terms is None or task.terms.pay is not Pay.SHAPLEY or task.status in ENDED:
        return range(0)
    return range(1, min(task.round, task.terms.valued_rounds or task.round) + 1)


def _latest_task(reader: StateReader, tasks: tuple[Task, ...]) -> Task | None:
    """The task that runs, or else the one that was started last as far as the state tells."""
    current = current_round(reader)
    running = [task for task in tasks if current is not None and task.id == current.slot.task]
    return running[0] if running else max(tasks, key=lambda task: (task.round > 1, task.number), default=None)


def _of_clients(clients: Iterable[RoundClient | SettledClient]) -> Iterator[BlobId]:
    for client in clients:
        yield client.base
        if client.revealed is not None:
            yield client.revealed.model


def _of_aggregation(aggregation: Aggregation | None) -> Iterator[BlobId]:
    if aggregation is not None:
        yield from aggregation.outputs
        if aggregation.opening is not None:
            yield aggregation.opening.samples


@dataclass(frozen=True, slots=True)
class _Retired:
    """Old tasks that have been pruned for good, so that later passes do not read them again.

    Attributes:
        rounds: the `keep_rounds` that they were pruned with.
        tasks: their ids.
        files: the files that stay in any case.
        trained: the results that stay until the quota needs the room.
    """

    rounds: int = 0
    tasks: frozenset[Hash] = frozenset()
    files: frozenset[BlobId] = frozenset()
    trained: tuple[KeptResult, ...] = ()


@dataclass(frozen=True, slots=True)
class _Listing:
    """The tasks that are not retired, and the served ones; valid until `key` changes, as when a task begins or ends."""

    key: object = None
    tasks: tuple[Hash, ...] = ()
    served: tuple[Hash, ...] = ()


@dataclass(frozen=True, slots=True)
class _Pass:
    """One look at the state; it can be used while the state is readable.

    Attributes:
        retention: covers `tasks`, and keeps the node's own results.
        retired: the tasks that it omits.
        tasks: the others, each with its result if the node keeps that.
        served: the served tasks.
        trained: the results of all other members' tasks that the node trained for, oldest first.
    """

    retention: Retention
    retired: _Retired
    tasks: tuple[tuple[Task, KeptResult | None], ...]
    served: tuple[Hash, ...]
    trained: tuple[KeptResult, ...]

    def removable(self, stored: Iterable[StoredBlob]) -> tuple[StoredBlob, ...]:
        """As `Retention.removable`, without the files of results."""
        spared = {blob for result in self.trained for blob in result.files}
        return self.retention.removable(blob for blob in stored if blob.id not in spared)

    def evictable(self, stored: Iterable[StoredBlob]) -> list[tuple[KeptResult, list[StoredBlob]]]:
        """The results that the quota may take, oldest first. A shared file goes with the last result that has it."""
        last = {blob: result.number for result in self.trained for blob in result.files}
        files: dict[int, list[StoredBlob]] = {}
        for blob in stored:
            if blob.id in last and not self.retention.is_needed(blob):
                files.setdefault(last[blob.id], []).append(blob)
        return [(result, files[result.number]) for result in self.trained if result.number in files]

    def retire(self, reader: StateReader, stored: Collection[BlobId]) -> _Retired:
        """The retired tasks after a complete pruning that has left `stored`."""
        index = OPEN_TASKS.get(reader)
        if index is None:
            return self.retired
        recent = {*index.open, *index.ended, *self.served}
        stored = set(stored).difference(*(result.files for result in self.trained))
        old = [
            (task, result)
            for task, result in self.tasks
            if task.id not in recent and not self.retention.is_waiting(task, stored)
        ]
        if not old:
            return self.retired
        results = [result for _, result in old if result is not None]
        own = (result.files for result in results if result.is_own)
        return replace(
            self.retired,
            tasks=self.retired.tasks.union(task.id for task, _ in old),
            files=self.retired.files.union(*own, *(self.retention.files_kept(task) for task, _ in old)),
            trained=(*self.retired.trained, *(result for result in results if not result.is_own)),
        )


class Pruner:
    """Removes from one home what its retention doesn't keep.

    Attributes:
        keep_rounds: settled learning rounds of each task whose models stay; 0 for all of them.
        evicted: the latest results that the quota has removed since the node started.
    """

    def __init__(
        self, store: ChainStore, blobs: BlobStore, journal: Journal, keep_rounds: int, home: Home | None = None
    ) -> None:
        self.keep_rounds = keep_rounds
        self._store = store
        self._blobs = blobs
        self._journal = journal
        self._home = home
        self.evicted: tuple[KeptResult, ...] = ()
        # Any thread may read these two, so they are immutable and replaced whole.
        self._retired = _Retired()
        self._listing = _Listing()

    def _list(self, reader: StateReader, retired: _Retired) -> tuple[tuple[AccountId, ...], _Listing]:
        """The account's keys and the tasks to consider. If the home is unreadable, all tasks count as served."""
        index, listing = OPEN_TASKS.get(reader), self._listing
        try:
            account = None if self._home is None else self._home.load_account()
            choice = "" if self._home is None else read_choice(self._home)
            key = index and (index.open, index.published, choice, retired.rounds, len(retired.tasks))
            if key is None or key != listing.key:
                task = None if account is None else served_task(self._store.genesis, reader, account, self._home)
                served = () if task is None else (task.id,)
                omitted = retired.tasks.difference(served)
                tasks = tuple(one.id for one in all_tasks(reader) if one.id not in omitted)
                listing = self._listing = _Listing(key, tasks, served)
        except HomeError:  # a deletion is final
            tasks = tuple(one.id for one in all_tasks(reader))
            return (), _Listing(None, tasks, tasks)
        return () if account is None else lineage(reader, account), listing

    def _look(self, reader: StateReader, entries: Iterable[RoundEntry], rounds: int) -> _Pass:
        retired = self._retired
        if retired.rounds != rounds:
            retired = _Retired(rounds)
        keys, listing = self._list(reader, retired)
        if not retired.tasks.isdisjoint(listing.tasks):  # a retired task is served now
            retired = self._retired = _Retired(rounds)
            keys, listing = self._list(reader, retired)
        tasks = [task for task in (TASKS.get(reader, one) for one in listing.tasks) if task is not None]
        found = tuple((task, kept_result(self._store.genesis, reader, task, keys)) for task in tasks)
        results = [result for _, result in found if result is not None]
        pins = retired.files.union(self._blobs.pins.all(), *(result.files for result in results if result.is_own))
        trained = sorted((*retired.trained, *(one for one in results if not one.is_own)), key=lambda one: one.number)
        retention = Retention(reader, entries, pins, rounds, listing.served, tasks=tasks)
        return _Pass(retention, retired, found, listing.served, tuple(trained))

    async def run(self, chain: Chain) -> None:
        """Prune whenever a learning round is settled, in a thread, until cancelled."""
        done: tuple[object, ...] | None = None
        while True:
            changed = chain.changed
            where = tuple((task.id, task.round, task.status) for task in open_tasks(chain.tree))
            if where != done and self.keep_rounds > 0:
                done = where
                pruned = await trio.to_thread.run_sync(lambda: self.prune(step=trio.from_thread.check_cancelled))
                if pruned.blobs or pruned.entries:
                    _log.info("pruned %d models of old rounds, %d bytes", len(pruned.blobs), pruned.size_bytes)
            await changed.wait()

    def prune(self, *, is_dry_run: bool = False, step: Step = no_step) -> Pruned:
        """Remove what is older than `keep_rounds`.

        Args:
            is_dry_run: only say what would go.
            step: called before each removal.

        Raises:
            StorageError: the disk is at fault.
        """
        if self.keep_rounds == 0 or self._store.tip().height == 0:
            return Pruned((), 0, 0, {})
        entries = self._journal.entries()
        with self._store.freeze() as reader:
            look, stored = self._look(reader, entries, self.keep_rounds), tuple(self._blobs.stored())
            retention, removable = look.retention, look.removable(stored)
            retired = look.retire(reader, {blob.id for blob in stored} - {blob.id for blob in removable})
        over = [entry for entry in entries if retention.is_over(entry)]
        if not is_dry_run:
            for blob in removable:
                step()
                self._blobs.delete(blob.id)
            for entry in over:
                step()
                self._journal.delete(entry)
            self._retired = retired
        size_bytes = sum(blob.size_bytes for blob in removable)
        return Pruned(removable, size_bytes, len(over), retention.kept_from)

    def make_room(self, wanted_bytes: int) -> None:
        """Remove what isn't needed until so many bytes are free, or nothing is left to remove; any thread may call it.

        Results that this node trained for go last, and only if that makes enough room.

        Raises:
            StorageError: the disk is at fault.
        """
        if self._store.tip().height == 0:
            return
        with self._store.freeze() as reader:
            look = self._look(reader, self._journal.entries(), max(NEEDED_ROUNDS, self.keep_rounds))
            stored = tuple(self._blobs.stored())
            removable = look.removable(stored)
            lacking_bytes = wanted_bytes - sum(blob.size_bytes for blob in removable)
            evictable = look.evictable(stored) if lacking_bytes > 0 else []
        freed_bytes = 0
        for blob in removable:
            if freed_bytes >= wanted_bytes:
                break
            self._blobs.delete(blob.id)
            freed_bytes += blob.size_bytes
        _log.info("removed models of old rounds to make room: %d of %d bytes", freed_bytes, wanted_bytes)
        if sum(blob.size_bytes for _, files in evictable for blob in files) >= lacking_bytes:
            self._evict(evictable, lacking_bytes)

    def _evict(self, evictable: Iterable[tuple[KeptResult, list[StoredBlob]]], wanted_bytes: int) -> None:
        for result, files in evictable:
            if wanted_bytes <= 0:
                return
            _log.warning("%s: %s", eviction_text([result]), EVICTION_REMEDY)
            self.evicted = (*self.evicted, result)[-MAX_REPORTED_EVICTIONS:]
            for blob in files:
                self._blobs.delete(blob.id)
                wanted_bytes -= blob.size_bytes


def eviction_text(results: Sequence[KeptResult]) -> str:
    """The warning that the quota has removed results."""
    tasks = ", ".join(f"task {result.number} ({result.name!r})" for result in results)
    return f"storage.blob_quota was reached, so this node deleted the result that it trained for in {tasks}"
