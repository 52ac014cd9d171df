"""Lets every committee member compute a round's aggregation while the aggregator does, instead of after it.

Attesting is then a comparison. A member that has all revealed models begins at once, while others still download them.
A precomputation belongs to no duty, so that the end of a phase does not discard it. Its outputs stay outside the blob
store until the chain, or this node as the aggregator, names them; those of a sum are stored at once.
"""

import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial

import trio

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import AggregateBody, Slot
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.rounds.duties import Aggregate, AttestTo, expected_aggregations
from bflnode.consensus.store.tables import SETTLED, round_of, settled_key
from bflnode.consensus.store.tree import StateReader
from bflnode.node.sync.scheduling import DOWNLOAD_TASK
from bflnode.storage.blob_files import StagedBlob
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Computed:
    """An aggregation, and those of its outputs that are not in the blob store yet."""

    body: AggregateBody
    staged: tuple[StagedBlob, ...] = ()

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
        computing_since_s: None while inputs are being fetched.
        is_elected: whether this node is the round's first aggregator and has not been replaced.
        named: the outputs on the chain, once the attempt is over.
        finished: set when there is a result, or there will be none.
        closed: set when its files are gone.
    """

    duty: Aggregate
    computing_since_s: float | None = None
    computed_in_s: float = 0.0
    is_elected: bool = False
    result: Computed | None = None
    named: tuple[BlobId, ...] = ()
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    finished: trio.Event = field(default_factory=trio.Event)
    is_over: trio.Event = field(default_factory=trio.Event)
    closed: trio.Event = field(default_factory=trio.Event)


class Precomputations:
    """The precomputations of one validator."""

    def __init__(self, account: AccountId, blobs: BlobStore, compute: Compute) -> None:
        self._account = account
        self._blobs = blobs
        self._compute = compute
        self._runs: dict[Slot, _Run] = {}
        self._early: dict[Slot, Callable[[], None]] = {}
        self._storing = trio.Lock()

    def follow(self, state: StateReader, nursery: trio.Nursery, *, may_start: bool) -> None:
        """Start and end precomputations after a block."""
        expected = {duty.slot: duty for duty in expected_aggregations(state, self._account)}
        for slot, run in self._runs.items():
            if not run.is_over.is_set() and not (slot in expected and _has_inputs(expected[slot], run.duty)):
                _end(run, state)
        self._early = {}
        for slot, duty in expected.items() if may_start else ():
            current = round_of(state, slot.task)
            assert current is not None, "an expected aggregation is of a running round"
            if current.phase is Phase.AVAILABLE:
                self._early[slot] = partial(self._start, duty, nursery)
            else:
                self._start(duty, nursery)
                self._runs[slot].is_elected = current.acting == 0 and current.aggregator == self._account

    def start_early(self, slot: Slot) -> None:
        """Begin in AVAILABLE, because all revealed models are here and valid."""
        if start := self._early.get(slot):
            start()

    def _start(self, duty: Aggregate, nursery: trio.Nursery) -> None:
        earlier = self._runs.get(duty.slot)
        if earlier is None or earlier.is_over.is_set():  # it began early, with a model that was then excluded
            self._runs[duty.slot] = _Run(duty)
            nursery.start_soon(self._run, self._runs[duty.slot], earlier)

    async def result(self, duty: Aggregate | AttestTo) -> tuple[Computed, float] | None:
        """Wait for the aggregation of a duty's inputs, and return it with the seconds for which to hold it back.

        A replacement takes its own computing time again. Otherwise it would overtake an aggregator that merely needs
        longer than the failover delay, and the election would mean nothing for large models.
        """
        run = self._runs.get(duty.slot)
        if run is None or not _has_inputs(duty, run.duty):
            return None
        await run.finished.wait()
        return None if run.result is None else (run.result, 0.0 if run.is_elected else run.computed_in_s)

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
        try:
            if earlier is not None:
                await earlier.closed.wait()  # both use the same scratch files
            try:
                with run.scope:
                    run.result = await self._compute(run.duty, has_inputs)
                    run.computed_in_s = trio.current_time() - (run.computing_since_s or 0.0)
            except Exception as error:  # noqa: BLE001 - the duty repeats the work, and reports its failure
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
            if self._runs.get(run.duty.slot) is run:
                del self._runs[run.duty.slot]
            run.finished.set()
            run.closed.set()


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
    """Whether a duty is about the same aggregation."""
    fields = ("slot", "specification", "models", "probe_seed", "is_contract", "state")
    return all(getattr(duty, name) == getattr(other, name) for name in fields)
