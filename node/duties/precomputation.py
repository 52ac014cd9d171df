"""Lets every committee member compute a round's aggregation while the aggregator does, instead of after it.

Attesting is then a comparison. A member that has all revealed models begins at once, while others still download them.
A precomputation belongs to its learning round, not to a duty or an attempt: it lasts until the round ends, or until an
attempt has other inputs. So a late result serves the next attempt, and a round has one set of outputs on disk. They
stay outside the blob store until the chain, or this node as the aggregator, names them; those of a sum are stored at
once. A restarted node computes again.
"""

import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from bflnode.consensus.chain.screen_records import ScreenedUpdate
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import AggregateBody, Slot
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.rounds.duties import Aggregate, AttestTo, expected_aggregations
from bflnode.consensus.state.tables import SETTLED, TASKS, round_of, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.sync.scheduling import DOWNLOAD_TASK
from bflnode.node.workers.aggregation.job_planning import needs_probe
from bflnode.node.workers.handle import JOB_TASK
from bflnode.storage.blob_files import StagedBlob
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError

from .failures import is_learning

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Computed:
    """An aggregation, and those of its outputs that are not in the blob store yet.

    Attributes:
        verdicts: of screening; empty if the round is not screened.
        labels: the clusters for which the outputs were computed.
    """

    body: AggregateBody
    staged: tuple[StagedBlob, ...] = ()
    verdicts: tuple[ScreenedUpdate, ...] = ()
    labels: tuple[int, ...] = ()

    def store(self, blobs: BlobStore, wanted: Collection[BlobId]) -> None:
        """Move the wanted outputs into the blob store. Blocks on the disk."""
        for output in self.staged:
            if output.id in wanted and output.path.exists():
                blobs.adopt(output)

    def discard(self) -> None:
        """Delete the outputs that were not stored."""
        for output in self.staged:
            output.path.unlink(missing_ok=True)


Compute = Callable[[Aggregate, Callable[[], None]], Awaitable[Computed]]
"""Computes an aggregation, and calls its second argument once it has all inputs."""


@dataclass(slots=True)
class _Run:
    """One precomputation.

    Attributes:
        duty: that of the attempt in which it began.
        computing_since_s: None while inputs are being fetched.
        is_elected: whether this node is the round's first aggregator and has not been replaced.
        named: the outputs on the chain, once the round is over.
        finished: set when there is a result, or there will be none.
        closed: set when its files are gone.
    """

    duty: Aggregate
    computing_since_s: float | None = None
    computed_in_s: float = 0.0
    is_elected: bool = False
    result: Computed | None = None
    error: Exception | None = None
    named: tuple[BlobId, ...] = ()
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    finished: trio.Event = field(default_factory=trio.Event)
    is_over: trio.Event = field(default_factory=trio.Event)
    closed: trio.Event = field(default_factory=trio.Event)

    def stop(self) -> None:
        """Cancel the computation, and delete its outputs."""
        self.scope.cancel()
        self.is_over.set()


class Precomputations:
    """The precomputations of one validator."""

    def __init__(self, account: AccountId, blobs: BlobStore, compute: Compute) -> None:
        self._account = account
        self._blobs = blobs
        self._compute = compute
        self._runs: dict[tuple[Hash, int], _Run] = {}
        self._early: dict[Slot, Callable[[], _Run]] = {}
        self._nursery: trio.Nursery | None = None
        self._storing = trio.Lock()

    def follow(self, state: StateReader, nursery: trio.Nursery, *, may_start: bool) -> None:
        """Start and end precomputations after a block."""
        self._nursery, self._early = nursery, {}
        for started in self._runs.values():
            if not started.is_over.is_set() and _is_round_over(state, started.duty.slot):
                _end(started, state)
        for duty in expected_aggregations(state, self._account):
            current, run = round_of(state, duty.slot.task), self._live_run(duty.slot)
            assert current is not None, "an expected aggregation is of a running round"
            if current.phase is Phase.AVAILABLE:  # the included models are not known yet, so nothing is discarded
                if may_start:
                    self._early[duty.slot] = partial(self._start, duty)
                continue
            if run is not None and not _has_inputs(duty, run.duty):
                run.stop()
            if may_start:
                run = self._live_run(duty.slot) or self._start(duty)
                run.is_elected = current.acting == 0 and current.aggregator == self._account

    def start_early(self, slot: Slot) -> None:
        """Begin in AVAILABLE, because all revealed models are here and valid."""
        if (start := self._early.get(slot)) and self._live_run(slot) is None:
            start()

    def _live_run(self, slot: Slot) -> _Run | None:
        run = self._runs.get(_round_key(slot))
        return None if run is None or run.is_over.is_set() else run

    def _start(self, duty: Aggregate) -> _Run:
        assert self._nursery is not None, "every precomputation begins after `follow`"
        key = _round_key(duty.slot)
        earlier, self._runs[key] = self._runs.get(key), _Run(duty)
        self._nursery.start_soon(self._run, self._runs[key], earlier)
        return self._runs[key]

    async def result(self, duty: Aggregate | AttestTo) -> tuple[Computed, float] | None:
        """Wait for the aggregation of a duty's inputs, and return it with the seconds for which to hold it back.

        A replacement takes its own computing time again. Otherwise it would overtake an aggregator that merely needs
        longer than the failover delay, and the election would mean nothing for large models. It does not wait with a
        computation from an earlier attempt, for which the aggregator has had the same time.

        A precomputation that has failed is started again, and a failure during the wait is raised. The result is None
        if these inputs are not precomputed.
        """
        run = self._live_run(duty.slot)
        if run is None or not _has_inputs(duty, run.duty):
            return None
        if run.error is not None:
            run.stop()
            failed, run = run, self._start(run.duty)
            run.is_elected = failed.is_elected
        await run.finished.wait()
        if run.error is not None:
            raise run.error
        if run.result is None:
            return None
        is_held_back = not run.is_elected and run.duty.slot == duty.slot
        computed = replace(run.result, body=replace(run.result.body, slot=duty.slot))
        return computed, run.computed_in_s if is_held_back else 0.0

    async def store(self, computed: Computed, wanted: Collection[BlobId]) -> None:
        """Move the wanted outputs into the blob store."""
        if computed.staged:
            async with self._storing:
                await trio.to_thread.run_sync(computed.store, self._blobs, wanted)

    async def wait_for_outputs(self, task: Hash) -> None:
        """Wait for a task's last round, whose outputs are about to be here without a download."""
        for run in list(self._runs.values()):
            if run.duty.slot.task == task and run.named:
                await run.closed.wait()

    async def _run(self, run: _Run, earlier: _Run | None) -> None:
        def has_inputs() -> None:
            run.computing_since_s = trio.current_time()

        DOWNLOAD_TASK.set(run.duty.slot.task)
        JOB_TASK.set(run.duty.slot.task)
        try:
            if earlier is not None:
                await earlier.closed.wait()  # both use the same scratch files
            try:
                with run.scope:
                    run.result = await self._compute(run.duty, has_inputs)
                    run.computed_in_s = trio.current_time() - (run.computing_since_s or 0.0)
            except Exception as error:  # noqa: BLE001 - a duty reports it, or starts the work again
                run.error = error
                _log.info("learning round %d is not aggregated in advance: %s", run.duty.slot.number, error)
            run.finished.set()
            await run.is_over.wait()
            if run.result is not None:
                await self.store(run.result, run.named)
        except StorageError as error:  # they can be downloaded; a failing disk stops the node at the next block
            _log.error("the outputs of learning round %d are not stored: %s", run.duty.slot.number, error)
        finally:
            if run.result is not None:
                with trio.CancelScope(shield=True):
                    async with self._storing:
                        run.result.discard()
            if self._runs.get(key := _round_key(run.duty.slot)) is run:
                del self._runs[key]
            run.finished.set()
            run.closed.set()


def _round_key(slot: Slot) -> tuple[Hash, int]:
    return slot.task, slot.number


def _is_round_over(state: StateReader, slot: Slot) -> bool:
    """Whether no further attempt can follow. Between two attempts, a task may wait for its turn or for clients."""
    task = TASKS.get(state, slot.task)
    return task is None or not is_learning(task) or task.round != slot.number


def _end(run: _Run, state: StateReader) -> None:
    """End a run. If the others were merely faster, it gets as long again as it has had."""
    slot = run.duty.slot
    settled = SETTLED.get(state, settled_key(slot.task, slot.number))
    run.named = settled.aggregation.outputs if settled and settled.aggregation else ()
    if run.named and run.computing_since_s is not None:
        run.scope.deadline = 2 * trio.current_time() - run.computing_since_s
    else:
        run.scope.cancel()
    run.is_over.set()


def _has_inputs(duty: Aggregate | AttestTo, other: Aggregate) -> bool:
    """Whether a duty of the same round, in any attempt, is about the same aggregation.

    An attempt that begins at COMMIT has a new probe seed, which only prototypes use.
    """
    fields = ["specification", "models", "has_terms", "state", "screen", "cluster_history", "roster"]
    if needs_probe(duty.specification):
        fields.append("probe_seed")
    return all(getattr(duty, name) == getattr(other, name) for name in fields)
