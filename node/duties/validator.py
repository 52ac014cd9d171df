"""A validator's duties in a learning round: it fetches the revealed updates, aggregates them, and attests.

The task's `RoundScheme` says what is checked, computed and compared. This module adds fetching and deadlines.
"""

import logging
import math
from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import update_bytes
from bflnode.consensus.chain.transaction import (
    AggregateBody,
    Attest,
    Available,
    Fault,
    Probe,
    ProbeOpening,
    Slot,
    probe_commitment,
)
from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import Aggregate, AttestTo, FetchAndVote, OfferedModel, PostProbe
from bflnode.consensus.state.tables import round_of
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.node.owner.binding import choose_dataset, require_usable
from bflnode.node.owner.node_registration import registered_dataset
from bflnode.node.p2p.messages import MAX_BUNDLED_BYTES
from bflnode.node.privacy.gate import ReleasePlan
from bflnode.node.privacy.ledger import Event
from bflnode.node.support.exception_groups import unwrapped_errors
from bflnode.node.task_profile import profile_of, task_profile
from bflnode.node.workers.aggregation.job_planning import shares_by_steps
from bflnode.node.workers.aggregation.schemes import (
    INVALID_UPDATE,
    Paths,
    RoundInputs,
    RoundScheme,
    SimilarityJob,
    UpdateCheck,
    round_inputs,
    round_labels,
    round_scheme,
    with_measurements,
    wrong_measurement,
)
from bflnode.node.workers.causes import Cause
from bflnode.node.workers.handle import JobError
from bflnode.node.workers.job_files import remove_results
from bflnode.node.workers.jobs import MatrixJob, OwnProbeJob, RefusalReason
from bflnode.storage.errors import MissingError, QuotaError

from .context import DutyContext, DutyHandler, read_local_data
from .errors import DatasetUnusableError
from .precomputation import Computed, Precomputations
from .task_models import approved_recipe, fetch_method, fetch_task_model, fetch_update_check
from .waiting import Patience, fetch_in_time, last_vote_ms, sharing_of

_log = logging.getLogger(__name__)

CUT_OFF = 0.6
"""Share of the time left to the deadline after which a member waits only for downloads that can finish in time."""

HOLD_BACK_SHARE = 0.5
"""The largest share of the time left for which a replacement aggregator holds its result back."""

SHARE_FOR_BUNDLES = 0.5
"""Share of the time until `CUT_OFF` after which models are fetched one by one: silent peers may have taken it."""

PATIENCE_FLOOR_S = 2.0
"""Something is tried for at least this long, however near the deadline is."""

QUIET_S = 10.0
"""Once two thirds of the models are here, the rest is given up when no download has been on schedule for this long."""

MAX_SOUND = 1024
"""Models known to be of their architecture: a member needs those of a round in three of its phases."""

TICK_S = 0.1
"""How often it is looked whether something has come."""

MAX_SAMPLES_BYTES = 256 * 1024 * 1024
"""Largest probe set or published probe that is fetched."""


class ValidatorDuties(DutyHandler):
    """Handles an account's duties as a committee member and as an aggregator."""

    def __init__(self, tools: DutyContext) -> None:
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

        def prepare() -> ReleasePlan:
            gate = self._gate
            if task.participant is not None or gate.ledger.binding(task.key) is not None:
                name = registered_dataset(gate, context, task, self._old_salt(task.id))
                return gate.plan_probe(context, task, name, slot.number)
            # A validator that is no client keeps the dataset of its earlier probes.
            earlier = [one.dataset for one in gate.ledger.entries(task.key) if one.event is Event.PROBE]
            if earlier and earlier[-1] in gate.store.names():
                return gate.plan_probe(context, task, earlier[-1], slot.number)
            choice = require_usable(gate, context, task, choose_dataset(gate, context, task))
            plan = gate.plan_probe(context, task, choice.dataset, slot.number)
            return replace(plan, entry=replace(plan.entry, note=choice.note))

        plan = await read_local_data(specification, prepare)
        await self._tools.workers.run(OwnProbeJob(str(plan.path), seed, specification.psi, str(output)))
        return await self._release(task, plan, output)

    async def fetch_and_vote(self, duty: FetchAndVote) -> Available:
        """Fetch the revealed models and say which are here and well-formed.

        Waits while a download can finish within the phase and its extension. Other downloads get a share of the phase,
        or less once two thirds are judged. A masked sum needs every vector, so then the whole share is used.

        Raises:
            CannotFulfilError: this version doesn't know the task's models.
        """
        check = await fetch_update_check(self._tools, duty.specification, duty.terms)
        may_give_up = not task_profile(duty.specification, duty.terms).needs_all_updates
        with trio.move_on_after(SHARE_FOR_BUNDLES * self._share_of_time_left_s(duty.deadline_ms)):
            await self._gather(duty, check)
        good: set[int] = set()

        async def fetch(position: int) -> None:
            offered = duty.models[position]
            if not await self._fetch_model(offered, check):
                return
            if offered.model == offered.base or await self._tools.may_use(
                offered.account, offered.model, duty.slot.task
            ):
                good.add(offered.index)
            else:
                _log.warning(
                    "the model of %s is another task's file, which it does not have", offered.account.hex()[:12]
                )

        enough = math.ceil(2 * len(duty.models) / 3) if may_give_up else len(duty.models)
        patience = self._patience(duty, duty.specification.deadlines.available_ms, enough)
        await fetch_in_time(self._tools.exchange, [offered.model for offered in duty.models], fetch, patience)
        if len(good) == len(duty.models):
            self.precomputations.start_early(duty.slot)
        return Available(duty.slot, bitmap(good, duty.clients))

    def _patience(self, duty: FetchAndVote | AttestTo, phase_ms: int, enough: int) -> Patience:
        tools = self._tools

        def left_s() -> float:
            current = round_of(tools.state(), duty.slot.task)
            return (last_vote_ms(current, duty.deadline_ms, phase_ms) - tools.time_ms()) / 1000

        return Patience(left_s, PATIENCE_FLOOR_S, QUIET_S, self._share_of_time_left_s(duty.deadline_ms), enough, TICK_S)

    async def _fetch_model(self, offered: OfferedModel, check: UpdateCheck) -> bool:
        """Have a model in the store; whether it is a model of the task at all."""
        first = self._tools.peers.id_of(offered.account)
        sharing = sharing_of(self._tools, offered.account, offered.size_bytes)
        while True:
            try:
                # Whose it is has it on disk: nobody waits for ours.
                await self._tools.exchange.fetch(
                    offered.model, max_bytes=offered.size_bytes, first=first, is_durable=False, sharing=sharing
                )
                is_base = check.accepts_base and offered.model == offered.base
                if not is_base and (offered.model, check.format_key) not in self._sound:
                    await trio.to_thread.run_sync(self._check, offered.model, check)
            except MissingError as error:
                _log.warning("fetching the model of %s again: %s", offered.account.hex()[:12], error)
            except QuotaError as error:
                _log.error("the model of %s is not fetched: %s", offered.account.hex()[:12], error)
                return False
            except (*INVALID_UPDATE, Rejection) as fault:
                _log.warning("the model of %s is not valid for this task: %s", offered.account.hex()[:12], fault)
                return False
            else:
                return True

    def _check(self, blob: BlobId, check: UpdateCheck) -> None:
        """Check a stored update and remember that it is valid. Blocks on the disk, and raises as the check does."""
        check.run(blob)
        self._sound[blob, check.format_key] = None
        for known in tuple(self._sound)[:-MAX_SOUND]:  # a copy: other threads add to it
            self._sound.pop(known, None)

    async def _gather(self, duty: FetchAndVote, check: UpdateCheck) -> None:
        """Have most of many small models at once; what is wrong with one is found when it is fetched by itself."""
        if update_bytes(duty.specification, duty.terms) > MAX_BUNDLED_BYTES:
            return
        makers = {offered.model: self._tools.peers.of_account(offered.account) for offered in duty.models}
        came = await self._tools.exchange.gather({blob: peer.id for blob, peer in makers.items() if peer})

        def check_all() -> None:
            for blob in came:
                with suppress(MissingError, *INVALID_UPDATE):
                    self._check(blob, check)

        if came:
            await trio.to_thread.run_sync(check_all)

    async def _fetch_inputs(self, duty: Aggregate | AttestTo, scheme: RoundScheme, inputs: RoundInputs) -> None:
        """Have the included updates and the scheme's `input_files` in the blob store."""
        tools = self._tools
        check = await fetch_update_check(tools, duty.specification, duty.terms)
        async with trio.open_nursery() as nursery:
            for offered in duty.models:
                if (offered.model, check.format_key) not in self._sound or not tools.blobs.has(offered.model):
                    nursery.start_soon(self._fetch_model, offered, check)
        await fetch_method(tools, duty.specification, duty.terms)  # refuses a method that cannot run
        for blob, max_bytes in scheme.input_files(inputs).items():
            await tools.exchange.fetch(blob, max_bytes=max_bytes)

    async def aggregate(self, duty: Aggregate) -> AggregateBody:
        """Compare the included models, cluster them, and make of them what the task's rule says."""
        start_s = trio.current_time()
        longest_delay_s = HOLD_BACK_SHARE * (duty.deadline_ms - self._tools.time_ms()) / 1000
        if found := await self.precomputations.result(duty):
            computed, delay_s = found
            await trio.sleep_until(start_s + min(delay_s, longest_delay_s))
            await self.precomputations.store(computed, computed.body.outputs)
            return computed.body
        computed = await self._compute(duty, lambda: None, "output")
        try:
            await self.precomputations.store(computed, computed.body.outputs)
        finally:
            computed.discard()
        self._aggregated, self._aggregated_in_s = computed.body, trio.current_time() - start_s
        return computed.body

    async def _compute(
        self, duty: Aggregate | AttestTo, has_inputs: Callable[[], None], purpose: str = "expected"
    ) -> Computed:
        """This node's own aggregation of a round; `purpose` names its scratch files."""
        scheme, opening = round_scheme(duty.specification, duty.terms, self._tools.blobs), None
        if scheme.opens_probe:
            samples = await self._own_samples(duty.slot, duty.specification)
            opening = ProbeOpening(samples, await self.derive_salt("probe", duty.slot))
        inputs = round_inputs(duty, opening)
        await self._fetch_inputs(duty, scheme, inputs)
        await self._fetch_probe(scheme, inputs)
        has_inputs()
        inputs = await self._screen(scheme, inputs)
        job = await self._similarity_job(duty, scheme, inputs)
        triangle, labels = b"", (0,) * len(duty.models)
        if job is not None:
            triangle = await self._similarities(job, inputs)
            labels = round_labels(duty, inputs, triangle)
        computed = await self._outputs(scheme, inputs, triangle, labels, purpose)
        if not scheme.is_exact:
            return replace(computed, verdicts=inputs.verdicts, labels=labels)
        try:  # the chain can name no other outputs
            await self.precomputations.store(computed, computed.body.outputs)
        finally:
            computed.discard()
        return Computed(computed.body, verdicts=inputs.verdicts)

    async def attest(self, duty: AttestTo) -> Attest:
        """Recompute an aggregation: the outputs must be the same bytes, the similarities within the tolerance.

        Usually it has been precomputed. Where that is impossible, the aggregator alone has the result already, and
        waits as long as others need for it: one vote alone would take a block of its own.
        """
        fault, misjudged = await self._judge(duty)
        return Attest(duty.slot, duty.aggregation.transaction, fault, bitmap(misjudged, len(duty.aggregation.labels)))

    async def _judge(self, duty: AttestTo) -> tuple[Fault, set[int]]:
        """What is wrong with an aggregation, and the positions of clients whose similarities are."""
        aggregation, known = duty.aggregation, None
        with suppress(DatasetUnusableError):  # outputs can be verified without the approval that prototypes need
            if found := await self.precomputations.result(duty):
                known = found[0]
        scheme = round_scheme(duty.specification, duty.terms, self._tools.blobs)
        if scheme.is_exact:
            ours = known or await self._compute(duty, lambda: None, "output")
            measured = replace(round_inputs(duty, None), verdicts=ours.verdicts)
            wrong = wrong_measurement(measured, aggregation) or scheme.wrong_output(ours.body, aggregation)
            return Fault.OUTPUT_MISMATCH if wrong else Fault.NONE, set()
        claimed = AggregateBody(duty.slot, aggregation.triangle, aggregation.outputs, aggregation.opening)
        claimed = with_measurements(claimed, aggregation.screened)
        if known is not None and known.body == claimed:
            await self.precomputations.store(known, aggregation.outputs)
            return Fault.NONE, set()
        if self._aggregated == claimed:
            if not duty.decides_alone:
                await trio.sleep(min(self._aggregated_in_s, self._share_of_time_left_s(duty.deadline_ms)))
            return Fault.NONE, set()
        inputs = round_inputs(duty, aggregation.opening)
        await self._fetch_inputs(duty, scheme, inputs)
        if known is None:
            inputs = await self._screen(scheme, inputs)
        elif known.verdicts:
            inputs = inputs.with_verdicts(known.verdicts)
        if wrong_measurement(inputs, aggregation) or not await self._verify_outputs(duty, scheme, inputs, known):
            return Fault.OUTPUT_MISMATCH, set()
        try:
            if aggregation.opening is not None:
                await self._fetch_samples(duty)
            misjudged = await self._misjudged(duty, scheme, inputs, None if known is None else known.body.triangle)
        except trio.TooSlowError, Rejection:
            return Fault.PROBE_UNAVAILABLE, set()
        except JobError as error:
            # A probe cannot feign a lack of resources: its size is checked first, and no message decides the cause.
            is_own_failure = error.reason is not RefusalReason.BAD_INPUT or error.cause is Cause.RESOURCES
            if is_own_failure or aggregation.opening is None:
                raise
            _log.warning("the aggregator's probe cannot be used: %s", error.explanation)
            return Fault.PROBE_UNAVAILABLE, set()
        return Fault.MATRIX_MISMATCH if misjudged else Fault.NONE, misjudged

    async def _verify_outputs(
        self, duty: AttestTo, scheme: RoundScheme, inputs: RoundInputs, known: Computed | None
    ) -> bool:
        """Whether the claimed outputs follow from the claimed similarities; if so, they are stored."""
        claim = duty.aggregation
        if known is not None and known.labels == claim.labels and not shares_by_steps(duty.specification, duty.terms):
            computed = known  # the similarities enter the outputs only through the clusters
        else:
            computed = await self._outputs(scheme, inputs, claim.triangle, claim.labels, "output")
        try:
            if scheme.wrong_output(computed.body, claim):
                return False
            await self.precomputations.store(computed, claim.outputs)
            return True
        finally:
            if computed is not known:
                computed.discard()

    async def _misjudged(
        self, duty: AttestTo, scheme: RoundScheme, inputs: RoundInputs, ours: bytes | None
    ) -> set[int]:
        """Positions of both clients of each wrong similarity: one number cannot tell which of them was misjudged."""
        job = await self._similarity_job(duty, scheme, inputs)
        if job is None:
            return set()
        if ours is None:
            ours = await self._similarities(job, inputs)
        claim = duty.aggregation
        exemption = scheme.exemption_job(job, ours, claim)
        exempt = b"" if exemption is None else (await self._tools.workers.run(exemption)).entries
        return {at for wrong in scheme.wrong_similarities(ours, claim, exempt) for at in (wrong.first, wrong.second)}

    async def _fetch_samples(self, duty: AttestTo) -> None:
        """Fetch the aggregator's own probe; raises `trio.TooSlowError` if it cannot arrive within the phase."""
        tools, aggregation = self._tools, duty.aggregation
        assert aggregation.opening is not None, "only an opened probe has samples"
        samples, peer = aggregation.opening.samples, tools.peers.of_account(aggregation.aggregator)

        async def fetch(_: int) -> None:
            first, sharing = peer.id if peer else None, sharing_of(tools, aggregation.aggregator)
            await tools.exchange.fetch(samples, max_bytes=MAX_SAMPLES_BYTES, first=first, sharing=sharing)

        patience = self._patience(duty, duty.specification.deadlines.attest_ms, enough=1)
        with unwrapped_errors():
            await fetch_in_time(tools.exchange, [samples], fetch, patience)
        if not tools.blobs.has(samples):
            raise trio.TooSlowError

    def _share_of_time_left_s(self, deadline_ms: int) -> float:
        """How long to try until a deadline in header time."""
        return max(PATIENCE_FLOOR_S, (deadline_ms - self._tools.time_ms()) / 1000 * CUT_OFF)

    async def _screen(self, scheme: RoundScheme, inputs: RoundInputs) -> RoundInputs:
        """Measure the updates of a screened round, and keep the accepted ones."""
        job = await trio.to_thread.run_sync(lambda: scheme.screen_job(inputs, self._paths(scheme, inputs)))
        return inputs if job is None else inputs.screened(await self._tools.workers.run(job))

    async def _similarities(self, job: SimilarityJob, inputs: RoundInputs) -> bytes:
        return (await self._tools.workers.run(job)).triangle if inputs.triangle is None else inputs.triangle

    async def _fetch_probe(self, scheme: RoundScheme, inputs: RoundInputs) -> list[BlobId]:
        """Fetch the probe, if there is one."""
        probes = [] if (probe := scheme.probe_file(inputs)) is None else [probe]
        for blob in probes:
            await self._tools.exchange.fetch(blob, max_bytes=MAX_SAMPLES_BYTES)
        return probes

    async def _similarity_job(
        self, duty: Aggregate | AttestTo, scheme: RoundScheme, inputs: RoundInputs
    ) -> SimilarityJob | None:
        """Fetch the probe, if there is one, and plan the comparison of the clients.

        Raises:
            DatasetUnusableError: prototypes need a recipe that the owner has not approved, so this node abstains.
        """
        probes = await self._fetch_probe(scheme, inputs)
        job = await trio.to_thread.run_sync(lambda: scheme.similarity_job(inputs, self._paths(scheme, inputs, *probes)))
        if not isinstance(job, MatrixJob) or not profile_of(duty).aggregation_needs_approval:
            return job
        model = await fetch_task_model(self._tools, duty.specification, duty.terms)
        approved = await approved_recipe(self._tools, duty.slot.task, model)
        return replace(job, manifest=manifest_bytes(model), recipe=approved)

    async def _outputs(
        self, scheme: RoundScheme, inputs: RoundInputs, triangle: bytes, labels: tuple[int, ...], purpose: str
    ) -> Computed:
        """Compute the outputs for these similarities and clusters into scratch files."""

        def place(name: str) -> Path:
            return self._tools.scratch_file(purpose + name, inputs.slot)

        plan = await trio.to_thread.run_sync(
            lambda: scheme.plan_outputs(inputs, self._paths(scheme, inputs), triangle, labels, place)
        )
        try:
            result = await self._tools.workers.run(plan.job)
            return Computed(*await trio.to_thread.run_sync(scheme.collect, inputs, plan, result))
        except BaseException:  # a validator that is always too slow is cancelled here in every round
            remove_results(plan.files)
            raise

    def _paths(self, scheme: RoundScheme, inputs: RoundInputs, *probes: BlobId) -> Paths:
        """The files of a round. Blocks on the disk: a blob is read and checked on its first use."""
        needed = (*inputs.updates, *scheme.input_files(inputs), *probes)
        return {blob: str(self._tools.blobs.path(blob)) for blob in needed}
