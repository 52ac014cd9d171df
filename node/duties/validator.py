"""How a validator does its duties in a learning round: it fetches the models, aggregates them, judges aggregations."""

import logging
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import TypeAlias

import trio

from bflnode.consensus.chain.specification import ProbeMode, TaskSpecification
from bflnode.consensus.chain.sum_terms import SumTerms
from bflnode.consensus.chain.task import Aggregation
from bflnode.consensus.chain.terms import compresses, is_masked, sums_of, update_bytes
from bflnode.consensus.chain.transaction import (
    AggregateBody,
    Attest,
    Available,
    Fault,
    Probe,
    ProbeOpening,
    Slot,
    SumAggregate,
    probe_commitment,
)
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.aggregation import clustered
from bflnode.consensus.rounds.clustering import matrix_from_triangle
from bflnode.consensus.rounds.duties import Aggregate, AttestTo, FetchAndVote, OfferedModel, PostProbe
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, compressed_format, manifest_bytes
from bflnode.fl.sums.ring import SpoiltSumError
from bflnode.fl.tensors.compression import UpdateFormat
from bflnode.fl.tensors.weights import InvalidWeights, Sliceable, TensorTable, WeightsFault, check_weights
from bflnode.node.p2p.messages import MAX_BUNDLED_BYTES
from bflnode.node.privacy.enrolment import registered_dataset, usable_datasets
from bflnode.node.privacy.gate import Plan
from bflnode.node.workers.aggregation_jobs import (
    AggregationFiles,
    aggregate_job,
    needs_bases,
    needs_probe,
    without_unsettled,
)
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.trainer import JobError
from bflnode.node.workers.worker_protocol import (
    MatrixJob,
    OwnProbeJob,
    ProbeSamples,
    PublicProbe,
    RefusalReason,
    UnsettledJob,
    UpdateMatrixJob,
)
from bflnode.storage.blob_files import StagedBlob, stage
from bflnode.storage.errors import MissingError, QuotaError

from .context import Tools, Work
from .errors import CannotFulfilError
from .models import fetch_task_model
from .precomputation import Computed, Precomputations
from .sum_validator import aggregate_sum, check_vector

_log = logging.getLogger(__name__)

Format: TypeAlias = TensorTable | UpdateFormat | SumTerms
"""The file format of revealed updates: whole models, compressed updates or vectors."""

CUT_OFF = 0.6
"""Share of the time left to the deadline of AVAILABLE after which a member votes with what it has."""

SHARE_FOR_BUNDLES = 0.5
"""Share of that time after which models are fetched one by one: silent peers may have taken it."""

PATIENCE_FLOOR_S = 2.0
"""Something is tried for at least this long, however near the deadline is."""

QUIET_S = 10.0
"""Once two thirds of the models are here, the rest is waited for until nothing has come for so long: a quarter of a
megabyte for each of twenty members takes an uplink of 10 Mbit/s four seconds."""

MAX_SOUND = 1024
"""Models known to be of their architecture: a member needs those of a round in three of its phases."""

TICK_S = 0.1
"""How often it is looked whether something has come."""

MAX_SAMPLES_BYTES = 256 * 1024 * 1024
"""Largest probe set or published probe that is fetched."""


class ValidatorWork(Work):
    """Does what an account owes as a member of the committee, and as an aggregator."""

    def __init__(self, tools: Tools) -> None:
        super().__init__(tools)
        self._aggregated: AggregateBody | None = None
        self._aggregated_in_s = 0.0
        self.precomputations = Precomputations(tools.key.account, tools.blobs, self._compute)
        self._sound: dict[tuple[BlobId, Hashable], None] = {}

    async def post_probe(self, duty: PostProbe) -> Probe:
        """Choose samples of the own data to compare models with, and promise them."""
        samples = await self._own_samples(duty.slot, duty.specification)
        salt = await self.derive_salt("probe", duty.slot)
        return Probe(
            duty.slot, probe_commitment(self._tools.chain_id, duty.slot, self._tools.key.account, samples, salt)
        )

    async def _own_samples(self, slot: Slot, specification: TaskSpecification) -> BlobId:
        """The own probe of a slot: derived from the key, so the same after a restart."""
        output = self._tools.scratch_file("probe", slot)
        seed = await self.derive_salt("probe-samples", slot)
        context, task = self._task(slot.task, specification, None)

        def prepare() -> Plan:
            if task.participant is None and self._gate.ledger.binding(task.key) is None:
                name = usable_datasets(self._gate, context, task)[0]  # a validator that is no client
            else:
                name = registered_dataset(self._gate, context, task, self._old_salt(task.id))
            return self._gate.plan_probe(context, task, name, slot.number)

        plan = await self._look_at_data(specification, prepare)
        await self._tools.trainer.run(OwnProbeJob(str(plan.path), seed, specification.psi, str(output)))
        return await self._release(task, plan, output)

    async def fetch_and_vote(self, duty: FetchAndVote) -> Available:
        """Fetch the revealed models and say which are here and well-formed.

        Waits for all of them, but no longer than a share of the phase; and once two thirds are judged, only while
        something comes. A masked sum needs every vector, so then the whole share is used.

        Raises:
            CannotFulfilError: this version doesn't know the task's models.
        """
        model = await self._format(duty)
        left_s = self._share_of_time_left_s(duty.deadline_ms)
        judged: set[int] = set()
        good: set[int] = set()
        all_judged = trio.Event()
        with trio.move_on_after(left_s):
            with trio.move_on_after(SHARE_FOR_BUNDLES * left_s):
                await self._gather(duty, model)
            async with trio.open_nursery() as nursery:

                async def fetch(offered: OfferedModel) -> None:
                    if await self._fetch_model(offered, model):
                        good.add(offered.index)
                    judged.add(offered.index)
                    if len(judged) == len(duty.models):
                        all_judged.set()

                for offered in duty.models:
                    nursery.start_soon(fetch, offered)
                # Ticks are counted, not seconds: who was suspended or starved first hears what came meanwhile.
                quiet_s, heard_s = 0.0, self._tools.exchange.heard_s
                while len(judged) < len(duty.models):
                    if 3 * len(judged) >= 2 * len(duty.models) and quiet_s > QUIET_S and not is_masked(duty.terms):
                        nursery.cancel_scope.cancel()
                    with trio.move_on_after(TICK_S):
                        await all_judged.wait()
                    is_quiet = heard_s == self._tools.exchange.heard_s
                    quiet_s, heard_s = quiet_s + TICK_S if is_quiet else 0.0, self._tools.exchange.heard_s
        if len(good) == len(duty.models):
            self.precomputations.start_early(duty.slot)
        return Available(duty.slot, bitmap(good, duty.clients))

    async def _format(self, duty: FetchAndVote | Aggregate | AttestTo) -> Format:
        """The format of the files that a duty's clients reveal."""
        if (sums := sums_of(duty.terms)) is not None:
            return sums
        model = await self._model(duty)
        return compressed_format(model) if compresses(duty.terms) else model.table

    async def _model(self, duty: FetchAndVote | Aggregate | AttestTo) -> TaskModel:
        """The model of a duty's task; refuses the work if this version does not know it."""
        try:
            return await fetch_task_model(self._tools, duty.specification, duty.terms)
        except UnknownArchitecture as error:
            raise CannotFulfilError(f"cannot validate models of task {duty.specification.name!r}: {error}") from error

    async def _fetch_model(self, offered: OfferedModel, model: Format) -> bool:
        """Have a model in the store; whether it is a model of the task at all."""
        first = self._tools.peers.id_of(offered.account)

        while True:
            try:
                # Whose it is has it on disk: nobody waits for ours.
                await self._tools.exchange.fetch(
                    offered.model, max_bytes=offered.size_bytes, first=first, is_durable=False
                )
                if (offered.model, _format_of(model)) not in self._sound:
                    await trio.to_thread.run_sync(self._check, offered.model, model)
            except MissingError as error:
                _log.warning("fetching the model of %s again: %s", offered.account.hex()[:12], error)
            except QuotaError as error:
                _log.error("the model of %s is not fetched: %s", offered.account.hex()[:12], error)
                return False
            except (InvalidWeights, SpoiltSumError, Rejection) as fault:
                _log.warning("the model of %s is not valid for this task: %s", offered.account.hex()[:12], fault)
                return False
            else:
                return True

    def _check(self, blob: BlobId, model: Format) -> None:
        """Read a model and see whether it has the tensors of the task, in a thread.

        Raises:
            InvalidWeights: it isn't.
            SpoiltSumError: the task takes vectors, and it is not one.
            MissingError: it isn't here.
        """
        if isinstance(model, SumTerms):
            check_vector(self._tools.blobs, blob, model)
        else:
            with self._tools.blobs.opened(blob) as data:
                _check_update(data, model)
        self._sound[blob, _format_of(model)] = None
        for known in tuple(self._sound)[:-MAX_SOUND]:  # a copy: other threads add to it
            self._sound.pop(known, None)

    async def _gather(self, duty: FetchAndVote, model: Format) -> None:
        """Have most of many small models at once; what is wrong with one is found when it is fetched by itself."""
        if update_bytes(duty.specification, duty.terms) > MAX_BUNDLED_BYTES:
            return
        makers = {offered.model: self._tools.peers.of_account(offered.account) for offered in duty.models}
        came = await self._tools.exchange.gather({blob: peer.id for blob, peer in makers.items() if peer})

        def check() -> None:
            for blob in came:
                with suppress(MissingError, InvalidWeights, SpoiltSumError):
                    self._check(blob, model)

        if came:
            await trio.to_thread.run_sync(check)

    async def _fetch_all(self, duty: Aggregate | AttestTo) -> None:
        model = await self._format(duty)
        expected, blobs = _format_of(model), self._tools.blobs
        async with trio.open_nursery() as nursery:
            for offered in duty.models:
                if (offered.model, expected) not in self._sound or not blobs.has(offered.model):
                    nursery.start_soon(self._fetch_model, offered, model)

    async def aggregate(self, duty: Aggregate) -> AggregateBody:
        """Compare the included models, cluster them, and make of them what the task's rule says."""
        start_s = trio.current_time()
        if found := await self.precomputations.result(duty):
            computed, delay_s = found
            await trio.sleep_until(start_s + delay_s)
            await self.precomputations.store(computed, computed.body.outputs)
            return computed.body
        computed = await self._compute(duty, lambda: None, "output")
        try:
            await self.precomputations.store(computed, computed.body.outputs)
        finally:
            computed.discard()
        self._aggregated, self._aggregated_in_s = computed.body, trio.current_time() - start_s
        return computed.body

    async def _compute(self, duty: Aggregate, has_inputs: Callable[[], None], purpose: str = "expected") -> Computed:
        """The aggregation of a round; `purpose` names its scratch files."""
        if sums_of(duty.terms) is not None:
            return Computed(await self._sum(duty, has_inputs, purpose))
        opening = None
        if duty.specification.probe_mode is ProbeMode.AGGREGATOR:
            samples = await self._own_samples(duty.slot, duty.specification)
            opening = ProbeOpening(samples, await self.derive_salt("probe", duty.slot))
        model = await self._model(duty)
        await self._fetch_all(duty)
        job = await self._matrix_job(duty, model, opening)
        has_inputs()
        triangle = (await self._tools.trainer.run(job)).triangle
        labels, _ = clustered(triangle, len(duty.models), duty.specification.clusters)  # the ledger reuses it
        staged = await self._combine(duty, model, triangle, labels, purpose)
        return Computed(AggregateBody(duty.slot, triangle, tuple(output.id for output in staged), opening), staged)

    async def _sum(
        self, duty: Aggregate | AttestTo, has_inputs: Callable[[], None] = lambda: None, purpose: str = "output"
    ) -> SumAggregate:
        await self._fetch_all(duty)
        has_inputs()
        return await aggregate_sum(self._tools, duty, await self._paths(duty.models), purpose)

    async def attest(self, duty: AttestTo) -> Attest:
        """Recompute an aggregation: the outputs must be the same bytes, the similarities within the tolerance.

        Usually it has been precomputed. Where that is impossible, the aggregator alone has the result already, and
        waits as long as others need for it: one vote alone would take a block of its own.
        """
        fault, misjudged = await self._judge(duty)
        return Attest(duty.slot, duty.aggregation.transaction, fault, bitmap(misjudged, len(duty.models)))

    async def _judge(self, duty: AttestTo) -> tuple[Fault, set[int]]:
        """What is wrong with an aggregation, and the positions of clients whose similarities are."""
        aggregation, found = duty.aggregation, await self.precomputations.result(duty)
        known = None if found is None else found[0]
        if sums_of(duty.terms) is not None:
            ours = known.body if known and isinstance(known.body, SumAggregate) else await self._sum(duty)
            is_same = (ours.outputs, ours.outcome) == (aggregation.outputs, aggregation.outcome)
            return Fault.NONE if is_same else Fault.OUTPUT_MISMATCH, set()
        claimed = AggregateBody(duty.slot, aggregation.triangle, aggregation.outputs, aggregation.opening)
        if known is not None and known.body == claimed:
            await self.precomputations.store(known, aggregation.outputs)
            return Fault.NONE, set()
        if self._aggregated == claimed:
            if not duty.decides_alone:
                await trio.sleep(min(self._aggregated_in_s, self._share_of_time_left_s(duty.deadline_ms)))
            return Fault.NONE, set()
        model = await self._model(duty)
        await self._fetch_all(duty)
        computed = Computed(claimed, await self._combine(duty, model, aggregation.triangle, aggregation.labels))
        try:
            if tuple(output.id for output in computed.staged) != aggregation.outputs:
                return Fault.OUTPUT_MISMATCH, set()
            await self.precomputations.store(computed, aggregation.outputs)
        finally:
            computed.discard()
        try:
            if aggregation.opening is not None:
                await self._fetch_samples(aggregation, duty.deadline_ms)
            misjudged = await self._misjudged(duty, model, None if known is None else known.body.triangle)
        except (trio.TooSlowError, Rejection):
            return Fault.PROBE_UNAVAILABLE, set()
        except JobError as error:
            if error.reason is not RefusalReason.BAD_INPUT or aggregation.opening is None:
                raise
            _log.warning("the aggregator's probe cannot be used: %s", error.explanation)
            return Fault.PROBE_UNAVAILABLE, set()
        return Fault.MATRIX_MISMATCH if misjudged else Fault.NONE, misjudged

    async def _misjudged(self, duty: AttestTo, model: TaskModel, ours: bytes | None = None) -> set[int]:
        """Positions of clients with a similarity that is out of tolerance, and that rounding doesn't decide."""
        specification, theirs = duty.specification, duty.aggregation.triangle
        job = await self._matrix_job(duty, model, duty.aggregation.opening)
        if ours is None:
            ours = (await self._tools.trainer.run(job)).triangle
        flags = differing(ours, theirs, len(duty.models), specification.tolerance)
        if flags and isinstance(job, MatrixJob):
            unsettled = await self._tools.trainer.run(UnsettledJob(job, ours, specification.tolerance))
            theirs = without_unsettled(theirs, ours, unsettled.entries)
            flags = differing(ours, theirs, len(duty.models), specification.tolerance)
        return flags

    async def _fetch_samples(self, aggregation: Aggregation, deadline_ms: int) -> None:
        assert aggregation.opening is not None, "only an opened probe has samples"
        peer = self._tools.peers.of_account(aggregation.aggregator)
        with trio.fail_after(self._share_of_time_left_s(deadline_ms)):
            await self._tools.exchange.fetch(
                aggregation.opening.samples, max_bytes=MAX_SAMPLES_BYTES, first=peer.id if peer else None
            )

    def _share_of_time_left_s(self, deadline_ms: int) -> float:
        """How long to try until a deadline in header time."""
        return max(PATIENCE_FLOOR_S, (deadline_ms - self._tools.time_ms()) / 1000 * CUT_OFF)

    async def _matrix_job(
        self, duty: Aggregate | AttestTo, model: TaskModel, opening: ProbeOpening | None
    ) -> MatrixJob | UpdateMatrixJob:
        """What computes the similarity matrix of the models: on the task's probe, or of what was learned."""
        specification, models, seed = duty.specification, duty.models, duty.probe_seed
        paths, bases = await self._paths(models), await self._bases(duty)
        if not needs_probe(specification):
            return UpdateMatrixJob(specification.architecture, paths, bases, manifest_bytes(model))
        probe: PublicProbe | ProbeSamples
        if opening is None:
            await self._tools.exchange.fetch(specification.probe_set, max_bytes=MAX_SAMPLES_BYTES)
            probe = PublicProbe(str(await self._path(specification.probe_set)), seed, specification.psi)
        else:
            probe = ProbeSamples(str(await self._path(opening.samples)), specification.psi)
        return MatrixJob(specification.architecture, paths, probe, bases)

    async def _combine(
        self,
        duty: Aggregate | AttestTo,
        model: TaskModel,
        triangle: bytes,
        labels: tuple[int, ...],
        purpose: str = "output",
    ) -> tuple[StagedBlob, ...]:
        """The output for each cluster in the order of labels, the global model last."""
        tools, slot, specification, models = self._tools, duty.slot, duty.specification, duty.models
        outputs = [tools.scratch_file(f"{purpose}{label}", slot) for label in range(max(labels) + 1 + duty.is_contract)]
        files = AggregationFiles(
            models=await self._paths(models),
            bases=await self._bases(duty),
            outputs=tuple(map(str, outputs)),
        )
        manifest = manifest_bytes(model)
        try:
            await tools.trainer.run(aggregate_job(specification, models, triangle, labels, files, manifest))
            return await trio.to_thread.run_sync(stage, outputs)
        except BaseException:  # a validator that is always too slow is cancelled here in every round
            remove_results(outputs)
            raise

    async def _paths(self, models: tuple[OfferedModel, ...]) -> tuple[str, ...]:
        """Files of many models, found in one thread at most."""
        blobs = self._tools.blobs
        if all(paths := [blobs.checked_path(offered.model) for offered in models]):
            return tuple(map(str, paths))
        return await trio.to_thread.run_sync(lambda: tuple([str(blobs.path(offered.model)) for offered in models]))

    async def _bases(self, duty: Aggregate | AttestTo) -> tuple[str, ...]:
        """Files of what the models were trained from, where they are needed: mostly one and the same."""
        specification, models = duty.specification, duty.models
        if not needs_bases(specification, duty.terms):
            return ()
        paths: dict[BlobId, str] = {}
        for base in dict.fromkeys(offered.base for offered in models):
            await self._tools.exchange.fetch(base, max_bytes=specification.model_bytes)
            paths[base] = str(await self._path(base))
        return tuple(paths[offered.base] for offered in models)


def _check_update(data: Sliceable, expected: TensorTable | UpdateFormat) -> None:
    if isinstance(expected, TensorTable):
        check_weights(data, expected)
        return
    expected.check(data)
    if expected.is_zero(data):  # the chain cannot tell by its id that this is a copy
        raise InvalidWeights(WeightsFault.WRONG_TENSORS, "it changes no weight of the base model")


def _format_of(model: Format) -> Hashable:
    """Identifies what a client's file is checked against."""
    if isinstance(model, UpdateFormat):
        return model.table.layout.prefix, frozenset(model.exact)
    return model.to_bytes() if isinstance(model, SumTerms) else model.layout.prefix


def differing(ours: bytes, theirs: bytes, clients: int, tolerance: int) -> set[int]:
    """Positions of clients with a similarity that is further from ours than the tolerance.

    Both clients of a pair are named: which of the two was misjudged can't be told from one number.
    """
    distance = abs(matrix_from_triangle(ours, clients) - matrix_from_triangle(theirs, clients))
    return {index for index in range(clients) if (distance[index] > tolerance).any()}
