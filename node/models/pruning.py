"""What goes from this disk: models and journal entries of learning rounds that are over, by age and by quota.

The chain stays whole: headers, blocks, commits and the state are never touched. What a model is worth is read from the
state, so this may run at any time, again and again, and after a crash.

    kept always    what each task starts from (initial model, probe set, validation set), and what is pinned
    kept by need   everything of the learning round that runs and of the last one settled: bases, revealed models of all
                   attempts, outputs, probes. A late joiner begins with such an output, and clients
                   look ahead from such a base. Of a contract whose models will be valued, those of all valued rounds
    kept by age    everything of the last `keep_rounds` settled learning rounds of each task, and a bounded sample of
                   its older journal entries, for charts
    kept by doubt  what no learning round of the chain has named, while it is younger than the rounds that are kept: it
                   may be on its way into the chain

Anybody can publish a contract, so an ended one is forgotten once as many others have ended as the chain remembers, or
if it has never learned. The task whose model this node serves is exempt. Of a forgotten task only the result stays
(`chain.task_result`): always for this node's own task, and until the quota needs the room if the node trained for it.

All else may go: with `keep_rounds` as soon as a learning round is settled, without it when a quota asks for room, what
was needed longest ago first. If that is not enough, the quota also takes the rounds kept by age, and then the updates
of ended tasks, so that it stops a running round only if that round does not fit. Unfinished downloads go once their
round is over. Which files there are is the stores' business, when this runs is the node's.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass

import trio

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.archive import archived_tasks
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import TASKS, all_tasks
from bflnode.consensus.state.task_tables import OPEN_TASKS
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.live import Chain
from bflnode.node.chain.task_result import KeptResult, kept_result
from bflnode.node.config.home import Home, HomeError
from bflnode.node.journal import Journal, RoundEntry
from bflnode.node.support.clock import now_ms
from bflnode.storage.blob_store import BlobStore, StoredBlob
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import StorageError

from .retention import NEEDED_ROUNDS, Ended, Retention, round_files
from .served_task import read_choice, served_task

_log = logging.getLogger(__name__)

ABANDONED_MS = 3600 * 1000
"""An unfinished download that no round names is removed after this time without a new chunk."""

UNCACHED_MODEL_BYTES = 4 * 1024 * 1024
"""From this model size on, a task's old rounds are evicted from the page cache."""

MAX_REPORTED_EVICTIONS = 5
"""Evicted results that a health warning names; the log has all of them."""

EVICTION_REMEDY = (
    "raise storage.blob_quota, and keep other results with `bflnode model pin`; `bflnode task result TASK` fetches a "
    "global model again from its requester or another peer"
)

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


@dataclass(frozen=True, slots=True)
class _Retired:
    """Old tasks that have been pruned for good, so that later passes do not read them again.

    Attributes:
        rounds: the `keep_rounds` that they were pruned with.
        tasks: their ids.
        files: the files that stay in any case.
        trained: the results that stay until the quota needs the room, oldest first.
        trained_files: the files of those results.
        updates: the files of analyses and genesis tasks that stay until the quota needs the room, and are no results.
        untouched: all these files, which pruning need not look at.
    """

    rounds: int = 0
    tasks: frozenset[Hash] = frozenset()
    files: frozenset[BlobId] = frozenset()
    trained: tuple[KeptResult, ...] = ()
    trained_files: frozenset[BlobId] = frozenset()
    updates: frozenset[BlobId] = frozenset()
    untouched: frozenset[BlobId] = frozenset()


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
        reader: the state.
        entries: the journal's entries.
        pins: the operator's pins, and the node's own results among `tasks`.
        retired: the tasks that it omits.
        tasks: the others, each with its result if the node keeps that.
        served: the served tasks.
        trained: the results among `tasks` of other members' tasks that the node trained for.
    """

    reader: StateReader
    entries: Sequence[RoundEntry]
    pins: frozenset[BlobId]
    retired: _Retired
    tasks: tuple[tuple[Task, KeptResult | None], ...]
    served: tuple[Hash, ...]
    trained: tuple[KeptResult, ...]

    def retention(self, rounds: int, ended: Ended = Ended.ROUNDS) -> Retention:
        """What is kept of `tasks`."""
        tasks = (task for task, _ in self.tasks)
        entries = self.entries
        if ended is not Ended.ROUNDS:  # the journal would keep this node's updates of retired analyses
            entries = [entry for entry in entries if bytes.fromhex(entry.task) not in self.retired.tasks]
        return Retention(self.reader, entries, self.pins, rounds, self.served, tasks=tasks, ended=ended)

    def without_results(self, stored: Iterable[StoredBlob]) -> list[StoredBlob]:
        """The blobs that are neither part of a kept result nor an initial file of a retired task."""
        spared, retired = {blob for result in self.trained for blob in result.files}, self.retired
        kept = (spared, retired.files, retired.trained_files)
        return [blob for blob in stored if not any(blob.id in files for files in kept)]

    def evictable(
        self, retention: Retention, stored: Iterable[StoredBlob]
    ) -> list[tuple[KeptResult, list[StoredBlob]]]:
        """The results that the quota may take, oldest first. A shared file goes with the last result that has it."""
        trained = sorted((*self.retired.trained, *self.trained), key=lambda one: one.number)
        last = {blob: result.number for result in trained for blob in result.files}
        files: dict[int, list[StoredBlob]] = {}
        for blob in stored:
            if blob.id in last and blob.id not in self.retired.files and not retention.is_needed(blob):
                files.setdefault(last[blob.id], []).append(blob)
        return [(result, files[result.number]) for result in trained if result.number in files]

    def retire(self, retention: Retention, left: Iterable[StoredBlob], unpruned: Collection[Hash] = ()) -> _Retired:
        """The retired tasks after a pruning that has left these blobs, and has not finished the tasks in `unpruned`."""
        index, before = OPEN_TASKS.get(self.reader), self.retired
        if index is None:
            return before
        recent = {*index.open, *index.ended, *self.served, *unpruned}
        stored = {blob.id for blob in self.without_results(left)}
        old = [
            (task, result)
            for task, result in self.tasks
            if task.id not in recent and not retention.is_waiting(task, stored)
        ]
        if not old:
            return before
        results = [result for _, result in old if result is not None]
        trained = [result for result in results if not result.is_own]
        tasks = [task for task, _ in old]
        least = Retention(self.reader, (), (), NEEDED_ROUNDS, tasks=tasks, ended=Ended.OUTPUTS)
        files = {blob for result in results if result.is_own for blob in result.files}
        files.update(*map(least.files_kept, tasks))
        trained_files = {blob for result in trained for blob in result.files}
        updates = {blob for task in tasks for blob in retention.files_kept(task)} - files
        return _Retired(
            before.rounds,
            before.tasks.union(task.id for task in tasks),
            before.files | files,
            (*before.trained, *trained),
            before.trained_files | trained_files,
            before.updates | updates,
            before.untouched.union(files, trained_files, updates),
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

    def _look(self, reader: StateReader) -> _Pass:
        missing: frozenset[Hash] = frozenset()
        if any(archived_tasks(reader)):
            reader, missing = self._store.history(reader), frozenset(self._store.archives.missing())
        retired, rounds = self._retired, max(NEEDED_ROUNDS, self.keep_rounds)
        if retired.rounds != rounds:
            retired = _Retired(rounds)
        keys, listing = self._list(reader, retired)
        if not retired.tasks.isdisjoint(listing.tasks):  # a retired task is served now
            retired = self._retired = _Retired(rounds)
            keys, listing = self._list(reader, retired)
        tasks = [task for task in (TASKS.get(reader, one) for one in listing.tasks) if task and task.id not in missing]
        found = tuple((task, kept_result(self._store.genesis, reader, task, keys)) for task in tasks)
        results = [result for _, result in found if result is not None]
        pins = self._blobs.pins.all().union(*(result.files for result in results if result.is_own))
        if missing:  # a file from before the snapshot may be the result of a task whose archive has not arrived
            base_ms = self._store.header(self._store.base).time_ms
            pins = pins.union(blob.id for blob in self._blobs.stored() if blob.written_ms <= base_ms)
        trained = tuple(result for result in results if not result.is_own)
        return _Pass(reader, self._journal.entries(), pins, retired, found, listing.served, trained)

    async def run(self, chain: Chain) -> None:
        """Prune in a thread whenever a task begins or ends, or a round gets too old, until cancelled."""
        done: tuple[object, ...] | None = None
        pruned_at: tuple[object, ...] | None = None
        while True:
            changed, tasks = chain.changed, open_tasks(chain.tree)
            where = tuple(map(_stage, tasks))
            due = tuple((task.id, max(task.round - 1, self.keep_rounds), task.status) for task in tasks)
            if where != done:
                await self._age_page_cache(chain.tree, [task for task in tasks if _stage(task) not in (done or ())])
            if due != pruned_at and self.keep_rounds > 0:
                done, pruned_at = where, due
                pruned = await trio.to_thread.run_sync(lambda: self.prune(step=trio.from_thread.check_cancelled))
                if pruned.blobs or pruned.entries:
                    _log.info("pruned %d models of old rounds, %d bytes", len(pruned.blobs), pruned.size_bytes)
            elif where != done:
                done = where
                await trio.to_thread.run_sync(self._discard_downloads)
            await changed.wait()

    async def _age_page_cache(self, reader: StateReader, tasks: Iterable[Task]) -> None:
        """Only a task's last settled round stays cached. Each task ages by its own rounds, however slow they are."""
        large = [task for task in tasks if task.specification.model_bytes >= UNCACHED_MODEL_BYTES]
        recent, old = (
            {blob for task in large for blob in round_files(reader, task.id, task.round - age)} for age in (1, 2)
        )
        if recent:
            await trio.to_thread.run_sync(self._blobs.age_page_cache, recent, old)

    def prune(self, *, is_dry_run: bool = False, step: Step = no_step) -> Pruned:
        """Remove what is older than `keep_rounds`, and the unfinished downloads of rounds that are over.

        Args:
            is_dry_run: only say what would go.
            step: called before each removal.

        Raises:
            StorageError: the disk is at fault.
        """
        if not is_dry_run:
            self._discard_downloads()
        if self.keep_rounds == 0 or self._store.tip().height == 0:
            return Pruned((), 0, 0, {})
        with self._store.freeze() as reader:
            look = self._look(reader)
            stored = look.without_results(self._blobs.stored(without=look.retired.untouched))
            retention = look.retention(self.keep_rounds)
            removable = retention.removable(stored)
            retired = look.retire(retention, set(stored).difference(removable))
        over = [entry for entry in look.entries if retention.is_over(entry)]
        if not is_dry_run:
            for blob in removable:
                step()
                self._blobs.delete(blob.id)
            try:
                self._journal.set_curves(retention.curve_entries(self._journal.with_curves(over)))
            except StorageError as error:  # charts must not keep a full disk from being pruned
                _log.warning("the pruned rounds will be missing from charts: %s", error)
            for entry in over:
                step()
                self._journal.delete(entry)
            self._retired = retired
        size_bytes = sum(blob.size_bytes for blob in removable)
        return Pruned(removable, size_bytes, len(over), retention.kept_from)

    def _discard_downloads(self, *, is_urgent: bool = False) -> int:
        """Remove the abandoned downloads of rounds that are over, and return their bytes.

        One that no round names may be of a model that is about to be revealed: it gets some time, unless `is_urgent`.
        """
        downloads = self._blobs.abandoned_downloads()
        if not downloads or self._store.tip().height == 0:
            return 0
        with self._store.freeze() as reader:
            look = self._look(reader)
            retention = look.retention(NEEDED_ROUNDS, Ended.OUTPUTS)
            unneeded = [one for one in downloads if not retention.is_needed(one)]
            over = set(unneeded if is_urgent else retention.removable(look.without_results(unneeded)))
        over.update(one for one in unneeded if one.written_ms < now_ms() - ABANDONED_MS)
        return sum(one.size_bytes for one in over if self._blobs.discard_download(one.id))

    def make_room(self, wanted_bytes: int) -> None:
        """Remove what isn't needed until so many bytes are free, or nothing is left to remove; any thread may call it.

        Abandoned downloads go first, then rounds beyond `keep_rounds`, other old rounds, the updates of ended
        tasks, and other members' results. Those that this node trained for go last, and only if that makes enough room.

        Raises:
            StorageError: the disk is at fault.
        """
        lacking_bytes = wanted_bytes - self._discard_downloads(is_urgent=True)
        if lacking_bytes <= 0 or self._store.tip().height == 0:
            return
        with self._store.freeze() as reader:
            look = self._look(reader)
            stored = set(look.without_results(self._blobs.stored(without=look.retired.untouched)))
            retention = look.retention(look.retired.rounds)
            removable = retention.removable(stored)
            lacking_bytes -= self._delete(removable, lacking_bytes, stored)
            if self.keep_rounds == 0:  # `prune` retires nothing then
                self._retired = look.retire(retention, stored, retention.users(stored.intersection(removable)))
            for ended in Ended:
                if lacking_bytes > 0:
                    retention = look.retention(NEEDED_ROUNDS, ended)
                    lacking_bytes -= self._delete(retention.removable(stored), lacking_bytes, stored)
            evictable = []
            if lacking_bytes > 0:
                everything = self._blobs.stored()
                old = (one for one in look.without_results(everything) if one.id in look.retired.updates)
                unneeded = [one for one in old if not retention.is_needed(one)]
                lacking_bytes -= self._delete(unneeded, lacking_bytes, stored)
                evictable = look.evictable(retention, everything)
        freed_bytes = wanted_bytes - lacking_bytes
        _log.info("removed models of old rounds to make room: %d of %d bytes", freed_bytes, wanted_bytes)
        if sum(blob.size_bytes for _, files in evictable for blob in files) >= lacking_bytes:
            self._evict(evictable, lacking_bytes)

    def _delete(self, blobs: Iterable[StoredBlob], wanted_bytes: int, stored: set[StoredBlob]) -> int:
        """Delete blobs in order, also from `stored`, until enough is free; returns the bytes freed."""
        freed_bytes = 0
        for blob in blobs:
            if freed_bytes >= wanted_bytes:
                break
            self._blobs.delete(blob.id)
            stored.discard(blob)
            freed_bytes += blob.size_bytes
        return freed_bytes

    def _evict(self, evictable: Iterable[tuple[KeptResult, list[StoredBlob]]], wanted_bytes: int) -> None:
        for result, files in evictable:
            if wanted_bytes <= 0:
                return
            _log.warning("%s: %s", eviction_text([result]), EVICTION_REMEDY)
            self.evicted = (*self.evicted, result)[-MAX_REPORTED_EVICTIONS:]
            for blob in files:
                self._blobs.delete(blob.id)
                wanted_bytes -= blob.size_bytes


def _stage(task: Task) -> object:
    return task.id, task.round, task.status


def eviction_text(results: Sequence[KeptResult]) -> str:
    """The warning that the quota has removed results."""
    tasks = ", ".join(f"task {result.number} ({result.name!r})" for result in results)
    return f"storage.blob_quota was reached, so this node deleted the result that it trained for in {tasks}"
