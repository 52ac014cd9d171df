"""The models and journal entries that a state wants kept. `pruning` describes the rules, and applies them."""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import groupby
from typing import TypeAlias

from bflnode.consensus.chain.task import Aggregation, RoundClient, SettledClient, Task
from bflnode.consensus.chain.terms import Pay, task_files
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.economy.scheduling import ENDED, task_index
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.tables import (
    MODELS,
    PARTICIPANTS,
    SETTLED,
    all_tasks,
    current_attendance,
    current_round,
    model_key,
    running_rounds,
    settled_key,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.task_result import best_outputs, final_outputs
from bflnode.node.journal import RoundEntry, thinned
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import StoredBlob

NEEDED_ROUNDS = 1
"""Settled learning rounds whose models are needed: of the last one, what everybody trains from next, and what clients
look ahead from and remember."""

DOUBT_MS = 24 * 3600 * 1000
"""How much older than a kept learning round an unknown file must be: clocks of disks and of blocks may differ."""

MAX_SEARCHED_IDS = 256
"""Searching an encoded round for more ids than this would take longer than decoding it."""

KEPT_REPETITIONS = 3
"""A repeating task is forgotten once so many tasks have ended after it: a testnet ends one every minute."""

Use: TypeAlias = tuple[Task, int]
"""A task, and the number of its learning round."""


class Ended(Enum):
    """What stays of a recently ended task. A quota falls back from each level to the next."""

    ROUNDS = auto()
    """As much as of a running task."""
    OUTPUTS = auto()
    """Its initial files and its final outputs, which its requester may still have to download."""
    NOTHING = auto()
    """As little as of a forgotten task."""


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
        ended: Ended = Ended.ROUNDS,
    ) -> None:
        """Read what is needed.

        Args:
            reader: the state; has to stay readable while this is used.
            entries: of the journal.
            pins: ids that stay in any case.
            rounds: settled learning rounds of each task of which everything stays, at least `NEEDED_ROUNDS`.
            served: tasks that are kept however many others have ended since.
            tasks: the tasks to consider, by default all. `pins` must hold the files that are kept of the others.
            ended: what stays of the ended tasks that are neither forgotten nor served.
        """
        assert rounds >= NEEDED_ROUNDS, rounds
        self._reader = reader
        self._tasks = all_tasks(reader) if tasks is None else tuple(tasks)
        served = frozenset(served)
        over = [task for task in self._tasks if task.status in ENDED and task.id not in served]
        self._forgotten = frozenset(task.id for task in over if _is_forgotten(reader, task, ended))
        self._reduced = frozenset(task.id for task in over if ended is not Ended.ROUNDS)
        self._models: dict[bytes, list[Task]] | None = None
        self.kept_from = {task.id.hex(): self._first_kept(task, rounds) for task in self._tasks}
        self._latest = _latest_task(reader, self._tasks)
        self._kept = frozenset((*pins, *self._needed(), *self._of_journal(entries)))
        self._doubtful_ms = self._settled_before_kept_ms() - DOUBT_MS

    def _first_kept(self, task: Task, rounds: int) -> int:
        last = last_settled(self._reader, task)
        return last + 1 if task.id in self._forgotten or task.id in self._reduced else max(1, last - rounds + 1)

    def removable(self, stored: Iterable[StoredBlob]) -> tuple[StoredBlob, ...]:
        """Those of the blobs that may go, the one that was needed longest ago first."""
        ranked = ((self._rank(blob, found), blob) for blob, found in self._known_uses(stored).items())
        known = [(rank, blob.written_ms, blob) for rank, blob in ranked if rank is not None]
        return tuple(blob for *_, blob in sorted(known, key=lambda entry: entry[:2]))

    def users(self, stored: Iterable[StoredBlob]) -> set[Hash]:
        """The tasks that have used any of the blobs that are not kept."""
        return {task.id for uses in self._known_uses(stored).values() for task, _ in uses}

    def _known_uses(self, stored: Iterable[StoredBlob]) -> dict[StoredBlob, tuple[Use, ...]]:
        uses = {blob: self._uses(blob) for blob in stored if blob.id not in self._kept}
        archived = self._archived_uses([blob for blob, found in uses.items() if not found])
        return {blob: found or archived.get(blob.id) or self._begun_with(blob) for blob, found in uses.items()}

    def is_needed(self, blob: StoredBlob) -> bool:
        """Whether a blob is pinned, or belongs to a learning round that is kept."""
        uses = () if blob.id in self._kept else self._uses(blob)
        return blob.id in self._kept or any(number >= self.kept_from[task.id.hex()] for task, number in uses)

    def is_waiting(self, task: Task, stored: Collection[BlobId]) -> bool:
        """Whether a forgotten task still has initial files among `stored`, which stay until they are a day old."""
        return task.id in self._forgotten and any(blob in stored and blob not in self._kept for blob in _files_of(task))

    def _uses(self, blob: StoredBlob) -> tuple[Use, ...]:
        """The last learning round of each task that used a blob, as long as the chain remembers it to tell copies."""
        if self._models is None:
            self._models = {}
            for task in self._tasks:
                prefix = MODELS.prefix + task.id
                for key, _ in self._reader.scan(prefix):
                    self._models.setdefault(key[len(prefix) :], []).append(task)
        tasks = self._models.get(blob.id, ())
        seen = [(task, MODELS.get(self._reader, model_key(task.id, blob.id))) for task in tasks]
        # The bases of an evaluation round are recorded under a number after the ended task's last round.
        return tuple((task, min(model.number, task.round)) for task, model in seen if model is not None)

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
            for number in reversed(self._pruned_rounds(task, since_ms) if wanted else ()):
                # Decoding every round for one unknown file would fill the cache of decoded records.
                key = settled_key(task.id, number)
                encoded = self._reader.get(SETTLED.prefix + key) or b""
                may_match = len(wanted) > MAX_SEARCHED_IDS or any(bytes(blob) in encoded for blob in wanted)
                if may_match and (settled := SETTLED.get(self._reader, key)) is not None:
                    used = wanted.intersection((*_of_clients(settled.clients), *_of_aggregation(settled.aggregation)))
                    found |= dict.fromkeys(used, ((task, number),))
                    wanted -= used
                if not wanted:
                    break
        return found

    def _pruned_rounds(self, task: Task, since_ms: int) -> range:
        """The numbers of the rounds that are not kept, and were settled at or after a time."""

        def is_recent(number: int) -> bool:
            settled = SETTLED.get(self._reader, settled_key(task.id, number))
            return settled is not None and settled.settled_header_ms >= since_ms

        numbers = range(1, self.kept_from[task.id.hex()])
        if not numbers or not is_recent(numbers[-1]):
            return range(0)
        return numbers[bisect_left(numbers, True, key=is_recent) :]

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
        yield from best_outputs(self._reader, task)
        if task.keeps_bases:  # a group that has been absent for long still has its model
            yield from (participant.base for _, participant in PARTICIPANTS.scan(self._reader, task.id))
        if task.id in self._reduced:
            yield from _outputs(self._reader, task)
            return
        kept = range(self.kept_from[task.id.hex()], task.round + 1)
        for number in sorted({*kept, *_valued_later(task)}):
            settled = SETTLED.get(self._reader, settled_key(task.id, number))
            if settled is not None:
                yield settled.state
                yield from _of_clients(settled.clients)
                yield from () if settled.screen is None else (site.previous_base for site in settled.screen.sites)
                yield from _of_aggregation(settled.aggregation)

    def _of_journal(self, entries: Iterable[RoundEntry]) -> Iterator[BlobId]:
        """What this node trained in a learning round that is kept: its model is on no chain before it is revealed."""
        for entry in entries:
            if not self.is_over(entry):
                yield from (BlobId(bytes.fromhex(blob)) for blob in (entry.base, entry.model) if blob)

    def curve_entries(self, pruned: Iterable[RoundEntry]) -> list[RoundEntry]:
        """Of pruned entries in order, the learning curves of the tasks that are not forgotten."""
        kept = []
        for task, entries in groupby(pruned, key=lambda entry: entry.task):
            if bytes.fromhex(task) not in self._forgotten:
                kept += thinned(list(entries))
        return kept

    def is_over(self, entry: RoundEntry) -> bool:
        """Whether a journal entry is of a learning round that isn't kept; one of another chain's task stays."""
        return entry.number < self.kept_from.get(entry.task, 0)


def round_files(reader: StateReader, task: Hash, number: int) -> frozenset[BlobId]:
    """The base models, updates and outputs of a learning round; none unless it is settled."""
    settled = SETTLED.get(reader, settled_key(task, number)) if number > 0 else None
    return frozenset(() if settled is None else (*_of_clients(settled.clients), *_of_aggregation(settled.aggregation)))


def _files_of(task: Task) -> Collection[BlobId]:
    """What a task starts from."""
    return task_files(task.specification, task.terms).values()


def _outputs(reader: StateReader, task: Task) -> Iterator[BlobId]:
    """What an ended task has produced: its final models, or the state that holds an analysis' result."""
    yield from final_outputs(reader, task)
    settled = SETTLED.get(reader, settled_key(task.id, last_settled(reader, task)))
    if settled is not None:
        yield settled.state
        yield from () if settled.aggregation is None else settled.aggregation.outputs


def _is_forgotten(reader: StateReader, task: Task, ended: Ended) -> bool:
    """Whether the files of an ended task may go."""
    if task.terms is None:
        return False
    if not profile_of(task).has_model and last_settled(reader, task):  # a table is small, and may be cited for years
        return False
    return ended is Ended.NOTHING or last_settled(reader, task) == 0 or not _has_ended_recently(reader, task)


def _has_ended_recently(reader: StateReader, task: Task) -> bool:
    """Whether an ended task with terms is recent enough for its rounds to be kept."""
    ended = task_index(reader).ended
    return task.id in (ended[-KEPT_REPETITIONS:] if task.repeats else ended)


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
