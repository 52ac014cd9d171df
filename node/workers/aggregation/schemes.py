"""Computes and verifies a round's aggregation, in the same way for validators, the audit and experiments.

A `RoundScheme` validates a revealed update, plans the aggregation jobs, and compares a claim with their results. It
neither fetches files nor runs jobs: `duties.validator` adds peers and deadlines, `audit.reexecution` fault reports, and
`experiments.aggregation` a run's folder.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Protocol

from bflnode.consensus.chain.optimiser_terms import OptimiserTerms
from bflnode.consensus.chain.screen_records import ScreenContext, ScreenedUpdate, SumMeasurement
from bflnode.consensus.chain.specification import PERMILLE, AggregationFunctionId, ProbeMode, TaskSpecification
from bflnode.consensus.chain.sum_terms import SumTerms
from bflnode.consensus.chain.task import Aggregation
from bflnode.consensus.chain.terms import NO_BLOB, Terms, compresses, has_group_models, manifest_id
from bflnode.consensus.chain.transaction import (
    AggregateBody,
    ProbeOpening,
    ScreenedSum,
    Slot,
    SumAggregate,
    SumOutcome,
    screened_body,
)
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.rounds.aggregation import round_clusters
from bflnode.consensus.rounds.clustering.base_models import allowed_clusters
from bflnode.consensus.rounds.clustering.roster import ResultSource, result_source
from bflnode.consensus.rounds.clustering.spectral import matrix_from_triangle
from bflnode.consensus.rounds.duties import Aggregate, AttestTo
from bflnode.consensus.rounds.screening.sum_bounds import judge_sums
from bflnode.consensus.rounds.screening.verdicts import screen_updates, with_sketch_hash
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.models.task_model import carries_counts, compressed_format, file_table, task_model
from bflnode.fl.sums.ring import TRAILER_WORDS, SpoiltSumError, total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.support.threads import ordered_map
from bflnode.fl.tensors.compression import UpdateFormat
from bflnode.fl.tensors.weights import InvalidWeights, TensorTable, WeightsFault, check_weights
from bflnode.fl.train.momentum import share_of_last_round
from bflnode.node.task_profile import task_profile
from bflnode.node.workers.jobs import (
    AggregateJob,
    Clip,
    LookAhead,
    MatrixJob,
    OptimiserStep,
    ProbeSamples,
    PublicProbe,
    Result,
    ScreenJob,
    ScreenResult,
    Start,
    SumJob,
    SumResult,
    SumRound,
    UnsettledJob,
    UpdateMatrixJob,
)
from bflnode.storage.blob_files import FileBytes, StagedBlob, stage

from .job_planning import (
    AggregationFiles,
    Included,
    aggregate_job,
    needs_bases,
    needs_probe,
    server_optimiser,
    triangle_among,
    without_unsettled,
)
from .sum_planning import max_state_bytes, sum_files, sum_task

INVALID_UPDATE = (InvalidWeights, SpoiltSumError)
"""The errors with which an `UpdateCheck` rejects a file."""

Paths = Mapping[BlobId, str]
"""The files of stored blobs."""

SimilarityJob = MatrixJob | UpdateMatrixJob


class BlobReader(Protocol):
    """Read access to files by their ids: a node's `BlobStore`, or the folder of an experiment's run."""

    def get(self, blob: BlobId) -> bytes:
        """The content of a file."""

    def size(self, blob: BlobId) -> int:
        """The size of a file in bytes."""

    def opened(self, blob: BlobId) -> AbstractContextManager[FileBytes | bytes]:
        """The content of a file, to be read by range."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundInputs:
    """The facts on the chain that determine an aggregation. Sequences list the included clients in key order.

    Attributes:
        updates: the revealed files.
        bases: the models that the clients started from.
        probe_seed: draws the probe from the task's probe set.
        opening: the aggregator's own probe, which replaces the probe set.
        state: the solver state that a round on sums starts from.
        has_global_model: whether a model of all clients follows the clusters' outputs.
        screen: the context for screening the updates; None if they are not screened.
        verdicts: on all measured updates, once `screened` has reduced the other sequences to the accepted ones. A
            round on sums keeps its `bases`, which are all equal. Under masks, its only verdict is on the total.
        triangle: the result of the `similarity_job`, if screening has computed it on the way.
        choose_result: the chain's rule for the last output, given the verdicts and the labels.
    """

    slot: Slot
    clients: Sequence[Included]
    updates: tuple[BlobId, ...]
    bases: tuple[BlobId, ...]
    probe_seed: Hash
    opening: ProbeOpening | None
    state: BlobId
    has_global_model: bool
    screen: ScreenContext | None = None
    verdicts: tuple[ScreenedUpdate, ...] = ()
    triangle: bytes | None = None
    choose_result: Callable[[Sequence[ScreenedUpdate], Sequence[int]], ResultSource] | None = None

    def screened(self, measured: ScreenResult) -> "RoundInputs":
        """The inputs of clustering and aggregation, given the result of the `screen_job`."""
        assert self.screen is not None, "only screened rounds are measured"
        if self.screen.is_on_sums:
            sums = [SumMeasurement(*fields) for fields in measured.sums]
            return self.with_verdicts(judge_sums(self.screen, sums)) if sums else self
        verdicts = screen_updates(
            self.screen, measured.norms, measured.agreements, measured.variance_exponents, measured.sketches
        )
        return replace(self, triangle=measured.triangle).with_verdicts(verdicts)

    def with_verdicts(self, verdicts: tuple[ScreenedUpdate, ...]) -> "RoundInputs":
        """The inputs of clustering and aggregation, given a verdict on each update."""
        assert self.screen is not None, "only screened rounds have verdicts"
        kept = [update.is_accepted for update in verdicts] * (len(self.updates) if self.screen.is_masked else 1)
        is_clipped = any(update.is_accepted and update.is_clipped for update in verdicts)
        return replace(
            self,
            clients=tuple(compress(self.clients, kept)),
            updates=tuple(compress(self.updates, kept)),
            bases=self.bases if self.screen.is_on_sums else tuple(compress(self.bases, kept)),
            screen=replace(self.screen, sites=tuple(compress(self.screen.sites, kept))),
            verdicts=verdicts,
            triangle=None if self.triangle is None or is_clipped else triangle_among(self.triangle, kept),
        )

    @property
    def previous_bases(self) -> tuple[BlobId, ...]:
        """In a screened round, the model from which each client's momentum looks ahead, or `NO_BLOB`."""
        return () if self.screen is None else tuple(site.previous_base for site in self.screen.sites)


@dataclass(frozen=True, slots=True)
class UpdateCheck:
    """The check of a task's revealed files.

    Attributes:
        format_key: equal for checks that accept the same files, so a caller can cache verdicts by it.
        run: reads a stored file; raises one of `INVALID_UPDATE`, or `MissingError`.
        accepts_base: a client's base model stands for a zero update, and needs no check. Before edition 5 the chain
            excludes it earlier.
    """

    format_key: Hashable
    run: Callable[[BlobId], None]
    accepts_base: bool = False


@dataclass(frozen=True, slots=True)
class OutputPlan:
    """The job that computes a round's outputs, the files that it may write, and the similarities that it assumes."""

    job: AggregateJob | SumJob
    files: tuple[Path, ...]
    triangle: bytes = b""
    kept: tuple[BlobId, ...] = ()
    """An earlier model that follows the computed outputs as the result."""


@dataclass(frozen=True, slots=True)
class WrongOutput:
    """A claimed output that differs from the recomputed one, in words for a fault report."""

    subject: str
    computed: str
    claimed: str


@dataclass(frozen=True, slots=True)
class WrongSimilarity:
    """A claimed similarity outside the tolerance: the positions of both clients, and values in units of 1e-4."""

    first: int
    second: int
    computed: int
    claimed: int


class RoundScheme(ABC):
    """How the rounds of one task are recomputed. Methods that read a file say so: they block on the disk.

    Attributes:
        is_exact: the inputs allow only one valid aggregation. Otherwise the outputs depend on similarities, which may
            differ between processors, and are recomputed from the claimed ones.
        opens_probe: the aggregator publishes a probe of its own.
        format_files: the files that `update_check` reads.
        method_files: the files that `sum_task` reads.
        max_file_bytes: a bound on any update, base model or solver state.
    """

    is_exact: bool
    opens_probe: bool = False
    format_files: tuple[BlobId, ...] = ()
    method_files: tuple[BlobId, ...] = ()

    def __init__(self, specification: TaskSpecification, blobs: BlobReader) -> None:
        self._specification = specification
        self._blobs = blobs
        self.max_file_bytes = specification.model_bytes

    @abstractmethod
    def update_check(self) -> UpdateCheck:
        """The check of revealed files. Reads `format_files`, and raises `UnknownArchitecture`."""

    @abstractmethod
    def input_files(self, inputs: RoundInputs) -> dict[BlobId, int]:
        """The files that all jobs need besides the updates, each with its maximum size."""

    @abstractmethod
    def plan_outputs(
        self, inputs: RoundInputs, paths: Paths, triangle: bytes, labels: tuple[int, ...], place: Callable[[str], Path]
    ) -> OutputPlan:
        """Plan the outputs for given similarities and clusters. Reads the task's files.

        Args:
            inputs: the round.
            paths: of its updates and `input_files`.
            triangle: the similarities; empty if there is no `similarity_job`.
            labels: the cluster of each client.
            place: gives the path for an output's name, which consists of letters and digits.
        """

    @abstractmethod
    def collect(
        self, inputs: RoundInputs, plan: OutputPlan, result: Result
    ) -> tuple[AggregateBody, tuple[StagedBlob, ...]]:
        """The aggregation that a finished plan has produced, and its new files. Reads these files."""

    @abstractmethod
    def wrong_output(self, computed: AggregateBody, claim: Aggregation) -> WrongOutput | None:
        """The first output of a claim that is not bit for bit the recomputed one."""

    def probe_file(self, inputs: RoundInputs) -> BlobId | None:  # noqa: ARG002 - schemes with probes read it
        """The samples that `similarity_job` needs besides the `input_files`."""
        return None

    def screen_job(self, inputs: RoundInputs, paths: Paths) -> ScreenJob | None:  # noqa: ARG002 - as above
        """The job that measures the updates, before all others; None without screening. Reads the task's files."""
        return None

    def similarity_job(self, inputs: RoundInputs, paths: Paths) -> SimilarityJob | None:  # noqa: ARG002 - as above
        """The job that compares the clients; None if they are not compared. Reads the task's files."""
        return None

    def exemption_job(self, job: SimilarityJob, computed: bytes, claim: Aggregation) -> UnsettledJob | None:
        """The job that finds the similarities which rounding decides; None if it could not change the verdict."""
        if isinstance(job, MatrixJob) and any(self.wrong_similarities(computed, claim)):
            return UnsettledJob(job, computed, self._specification.tolerance)
        return None

    def wrong_similarities(self, computed: bytes, claim: Aggregation, exempt: bytes = b"") -> Iterator[WrongSimilarity]:
        """The claimed similarities outside the tolerance, except the `exempt` entries that `exemption_job` found."""
        claimed = without_unsettled(claim.triangle, computed, exempt) if exempt else claim.triangle
        return outside_tolerance(computed, claimed, len(claim.labels), self._specification.tolerance)

    def sum_task(self) -> SumTask | None:
        """The method that turns a sum of vectors into a model; None if clients send models. Reads `method_files`."""
        return None


class ModelScheme(RoundScheme):
    """Clients reveal models or compressed updates, which are compared, clustered and aggregated by cluster."""

    is_exact = False

    def __init__(
        self,
        specification: TaskSpecification,
        blobs: BlobReader,
        manifest: BlobId,
        *,
        is_compressed: bool,
        has_group_models: bool = False,
        pools_counts: bool = False,
    ) -> None:
        super().__init__(specification, blobs)
        self.opens_probe = specification.probe_mode is ProbeMode.AGGREGATOR
        self.format_files = () if manifest == NO_BLOB else (manifest,)
        self._is_compressed = is_compressed
        self._has_group_models = has_group_models
        self._pools_counts = pools_counts

    def update_check(self) -> UpdateCheck:
        """A file must have the model's tensors, and a compressed update must change a weight."""
        model = task_model(self._specification.architecture, self._manifest())
        has_counts = carries_counts(model, self._specification.model_bytes)
        table = file_table(model, has_counts=has_counts)
        if not self._is_compressed:
            return UpdateCheck(table.layout.prefix, partial(self._check_model, table), accepts_base=has_counts)
        layout = compressed_format(model, has_counts=has_counts)
        key = table.layout.prefix, frozenset(layout.exact)
        return UpdateCheck(key, partial(self._check_compressed, layout), accepts_base=True)

    def input_files(self, inputs: RoundInputs) -> dict[BlobId, int]:
        """The manifest, and the base models if decoding, screening, comparing or aggregating needs them."""
        bases = dict.fromkeys((*self._bases(inputs), *inputs.previous_bases), self._specification.model_bytes)
        bases.pop(NO_BLOB, None)
        return dict.fromkeys(self.format_files, MAX_MANIFEST_BYTES) | bases

    def probe_file(self, inputs: RoundInputs) -> BlobId | None:
        """The task's probe set or the aggregator's samples, if clients are compared by prototypes."""
        if not needs_probe(self._specification):
            return None
        return self._specification.probe_set if inputs.opening is None else inputs.opening.samples

    def screen_job(self, inputs: RoundInputs, paths: Paths) -> ScreenJob | None:
        """Measure each model against the model that its training started from."""
        if inputs.screen is None:
            return None
        models, starts = _files(paths, inputs.updates), self._starts(inputs, paths)
        architecture, compares = self._specification.architecture, not needs_probe(self._specification)
        return ScreenJob(architecture, models, starts, self._manifest(), inputs.screen.min_sketched_weights, compares)

    def similarity_job(self, inputs: RoundInputs, paths: Paths) -> SimilarityJob:
        """Compare the models by their prototypes on the probe, or else by their updates."""
        architecture, psi = self._specification.architecture, self._specification.psi
        models, bases = _files(paths, inputs.updates), _files(paths, self._bases(inputs))
        clips = self._clips(inputs, paths)
        if (samples := self.probe_file(inputs)) is None:
            return UpdateMatrixJob(architecture, models, bases, self._manifest(), clips)
        if inputs.opening is None:
            return MatrixJob(architecture, models, PublicProbe(paths[samples], inputs.probe_seed, psi), bases, clips)
        return MatrixJob(architecture, models, ProbeSamples(paths[samples], psi), bases, clips)

    def plan_outputs(
        self, inputs: RoundInputs, paths: Paths, triangle: bytes, labels: tuple[int, ...], place: Callable[[str], Path]
    ) -> OutputPlan:
        """One output per cluster in the order of labels, then the global model."""
        source = inputs.choose_result(inputs.verdicts, labels) if inputs.choose_result else ResultSource()
        kept = () if source.kept == NO_BLOB else (source.kept,)
        outputs = tuple(place(str(label)) for label in range(max(labels) + 1 + inputs.has_global_model - len(kept)))
        models, bases = _files(paths, inputs.updates), _files(paths, self._bases(inputs))
        files = AggregationFiles(models, bases, tuple(map(str, outputs)))
        job = aggregate_job(self._specification, inputs.clients, triangle, labels, files, self._manifest())
        job = replace(job, uses_median_statistics=inputs.screen is not None and inputs.screen.uses_median_statistics)
        if self._has_group_models:
            job = replace(job, rule=replace(job.rule, has_group_models=True), triangle=None)
        job = replace(job, clips=self._clips(inputs, paths), result_clusters=source.clusters)
        job = replace(job, samples=self._counted_sizes(inputs.clients))
        return OutputPlan(job, outputs, triangle, kept)

    def collect(
        self, inputs: RoundInputs, plan: OutputPlan, _result: Result
    ) -> tuple[AggregateBody, tuple[StagedBlob, ...]]:
        """Every planned file is an output."""
        staged = stage(plan.files, ordered_map)
        body = AggregateBody(inputs.slot, plan.triangle, (*(file.id for file in staged), *plan.kept), inputs.opening)
        return with_measurements(body, inputs.verdicts), staged

    def wrong_output(self, computed: AggregateBody, claim: Aggregation) -> WrongOutput | None:
        """Names the first cluster whose output differs."""
        if len(computed.outputs) != len(claim.outputs):
            return WrongOutput("number of outputs", str(len(computed.outputs)), str(len(claim.outputs)))
        for label, (ours, theirs) in enumerate(zip(computed.outputs, claim.outputs, strict=True)):
            if ours != theirs:
                return WrongOutput(f"output of cluster {label}", ours.hex(), theirs.hex())
        return None

    def _manifest(self) -> bytes:
        return b"".join(map(self._blobs.get, self.format_files))

    def _counted_sizes(self, clients: Sequence[Included]) -> tuple[int, ...]:
        """The size to which each client's class counts are scaled; empty if the outputs get none.

        The cap on `samples` would misstate an honest large site. Robust aggregation keeps it, or else one site could
        set the rates by its registration.
        """
        specification = self._specification
        if not self._pools_counts:
            return ()
        if not carries_counts(task_model(specification.architecture, self._manifest()), specification.model_bytes):
            return ()
        is_robust = specification.combination is not AggregationFunctionId.MEAN
        return tuple(one.samples if is_robust else max(one.samples, one.registered) for one in clients)

    def _bases(self, inputs: RoundInputs) -> tuple[BlobId, ...]:
        return inputs.bases if self._is_compressed or inputs.screen or needs_bases(self._specification) else ()

    def _starts(self, inputs: RoundInputs, paths: Paths) -> tuple[Start, ...]:
        share = share_of_last_round(self._specification.momentum_permille / PERMILLE, inputs.slot.number)
        return tuple(
            Start(paths[base], None if previous == NO_BLOB else LookAhead(paths[previous], share))
            for base, previous in zip(inputs.bases, inputs.previous_bases, strict=True)
        )

    def _clips(self, inputs: RoundInputs, paths: Paths) -> tuple[Clip, ...]:
        accepted = [update for update in inputs.verdicts if update.is_accepted]
        starts = self._starts(inputs, paths) if accepted else ()
        return tuple(Clip(at, starts[at], update.factor) for at, update in enumerate(accepted) if update.is_clipped)

    def _check_model(self, table: TensorTable, blob: BlobId) -> None:
        with self._blobs.opened(blob) as data:
            check_weights(data, table)

    def _check_compressed(self, layout: UpdateFormat, blob: BlobId) -> None:
        with self._blobs.opened(blob) as data:
            layout.check(data)
            if layout.is_zero(data):  # the chain cannot tell by its id that this is a copy
                raise InvalidWeights(WeightsFault.WRONG_TENSORS, "it changes no weight of the base model")


class OptimisedScheme(ModelScheme):
    """A `ModelScheme` with one cluster, whose aggregate a server optimiser turns into the next model and moments."""

    def __init__(self, specification: TaskSpecification, blobs: BlobReader, terms: Terms) -> None:
        super().__init__(specification, blobs, terms.manifest, is_compressed=compresses(terms))
        assert terms.optimiser is not None, "the task has a server optimiser"
        self._optimiser = terms.optimiser
        self.max_file_bytes = terms.optimiser.max_state_bytes(specification.model_bytes)

    def input_files(self, inputs: RoundInputs) -> dict[BlobId, int]:
        """Also the base model and the moments."""
        limits = {inputs.bases[0]: self._specification.model_bytes, inputs.state: self.max_file_bytes}
        limits.pop(NO_BLOB, None)
        return super().input_files(inputs) | limits

    def plan_outputs(
        self, inputs: RoundInputs, paths: Paths, triangle: bytes, labels: tuple[int, ...], place: Callable[[str], Path]
    ) -> OutputPlan:
        """The next model and moments."""
        plan = super().plan_outputs(replace(inputs, has_global_model=False), paths, triangle, labels, place)
        step = _optimiser_step(self._optimiser, inputs, paths, moments := place("state"))
        return OutputPlan(replace(plan.job, step=step), (*plan.files, moments), triangle)

    def collect(
        self, inputs: RoundInputs, plan: OutputPlan, result: Result
    ) -> tuple[AggregateBody, tuple[StagedBlob, ...]]:
        """The outputs are arranged as those of a sum."""
        body, staged = super().collect(inputs, plan, result)
        return replace(body, outputs=sum_outputs(*body.outputs)), staged

    def wrong_output(self, computed: AggregateBody, claim: Aggregation) -> WrongOutput | None:
        """Compares the model and the moments together."""
        ours, theirs = (" ".join(output.hex() for output in one.outputs) for one in (computed, claim))
        return None if ours == theirs else WrongOutput("result of the server optimiser", ours, theirs)


class SumScheme(RoundScheme):
    """Clients reveal vectors, whose sum gives the next model and solver state. Masks cancel, so no secret is needed."""

    is_exact = True

    def __init__(self, specification: TaskSpecification, blobs: BlobReader, terms: Terms) -> None:
        super().__init__(specification, blobs)
        assert terms.sums is not None, "the task sums vectors"
        self._terms, self._sums = terms, terms.sums
        self.method_files = sum_files(specification, terms)
        self.max_file_bytes += max_state_bytes(terms.sums)

    def update_check(self) -> UpdateCheck:
        """See `check_vector`."""
        return UpdateCheck(self._sums.to_bytes(), partial(check_vector, self._blobs, sums=self._sums))

    def input_files(self, inputs: RoundInputs) -> dict[BlobId, int]:
        """The global model and the solver state that the round starts from, and the method's files."""
        limits = {inputs.bases[0]: self._specification.model_bytes, inputs.state: max_state_bytes(self._sums)}
        limits.pop(NO_BLOB, None)
        return limits | dict.fromkeys(self.method_files, MAX_MANIFEST_BYTES)

    def sum_task(self) -> SumTask:
        """The method, with the content of its files."""
        return sum_task(self._specification, self._terms, self._blobs.get)

    def screen_job(self, inputs: RoundInputs, paths: Paths) -> ScreenJob | None:
        """Measure each vector, or under masks their total, in units of the round's sensitivity."""
        if inputs.screen is None:
            return None
        architecture, vectors = self._specification.architecture, _files(paths, inputs.updates)
        return ScreenJob(architecture, vectors, (), sums=self._round(inputs, paths), is_masked=self._sums.is_masked)

    def plan_outputs(
        self,
        inputs: RoundInputs,
        paths: Paths,
        _triangle: bytes,
        _labels: tuple[int, ...],
        place: Callable[[str], Path],
    ) -> OutputPlan:
        """The next model and solver state."""
        current, model, state = self._round(inputs, paths), place(""), place("state")
        optimiser = self._terms.optimiser
        step = None if optimiser is None else _optimiser_step(optimiser, inputs, paths, state)
        return OutputPlan(SumJob(current, _files(paths, inputs.updates), str(model), str(state), step), (model, state))

    def collect(
        self, inputs: RoundInputs, plan: OutputPlan, result: Result
    ) -> tuple[SumAggregate, tuple[StagedBlob, ...]]:
        """A spoilt sum writes no file, and leaves the model and the solver state as they were."""
        assert isinstance(result, SumResult), result
        staged: tuple[StagedBlob, ...] = ()
        if (outcome := SumOutcome(result.outcome)) is SumOutcome.SPOILT:
            outputs = sum_outputs(inputs.bases[0], inputs.state)
        else:
            staged = stage(plan.files if result.has_state else plan.files[:1], ordered_map)
            outputs = sum_outputs(staged[0].id, staged[1].id if result.has_state else NO_BLOB)
        if measurements := tuple(verdict.sums for verdict in inputs.verdicts if verdict.sums is not None):
            return ScreenedSum(inputs.slot, b"", outputs, None, outcome, measurements), staged
        return SumAggregate(inputs.slot, b"", outputs, None, outcome), staged

    def wrong_output(self, computed: AggregateBody, claim: Aggregation) -> WrongOutput | None:
        """Compares the outcome, the model and the solver state together."""
        assert isinstance(computed, SumAggregate), computed
        if (computed.outcome, computed.outputs) == (claim.outcome, claim.outputs):
            return None
        return WrongOutput("result of the sum", _sum_text(computed), _sum_text(claim))

    def _round(self, inputs: RoundInputs, paths: Paths) -> SumRound:
        start = ("" if blob == NO_BLOB else paths[blob] for blob in (inputs.bases[0], inputs.state))
        return SumRound(self.sum_task(), inputs.slot.number, *start)


def round_scheme(specification: TaskSpecification, terms: Terms | None, blobs: BlobReader) -> RoundScheme:
    """The scheme of a task whose files are, or are going to be, in `blobs`."""
    if terms is not None and terms.sums is not None:
        return SumScheme(specification, blobs, terms)
    if terms is not None and terms.optimiser is not None:
        return OptimisedScheme(specification, blobs, terms)
    return ModelScheme(
        specification,
        blobs,
        manifest_id(terms),
        is_compressed=compresses(terms),
        has_group_models=has_group_models(terms),
        pools_counts=task_profile(specification, terms).trains_with_prior,
    )


def round_inputs(duty: Aggregate | AttestTo, opening: ProbeOpening | None) -> RoundInputs:
    """The inputs of a duty's round, with the aggregator's own probe if the task has one."""
    accounts, bases = [one.account for one in duty.models], tuple(one.base for one in duty.models)
    return RoundInputs(
        slot=duty.slot,
        clients=duty.models,
        updates=tuple(offered.model for offered in duty.models),
        bases=bases,
        probe_seed=duty.probe_seed,
        opening=opening,
        state=duty.state,
        has_global_model=duty.has_terms,
        screen=duty.screen,
        choose_result=None if duty.roster is None else partial(result_source, duty.roster, accounts, bases),
    )


def round_labels(duty: Aggregate | AttestTo, inputs: RoundInputs, triangle: bytes) -> tuple[int, ...]:
    """The cluster that the chain will assign to each accepted update, given the screened inputs' similarities."""
    accounts = [offered.account for offered in duty.models]
    bases = [offered.base for offered in duty.models]
    clusters = allowed_clusters(duty.specification, duty.terms, duty.slot.number)
    labels, _ = round_clusters(triangle, accounts, inputs.verdicts, clusters, duty.cluster_history, bases, duty.roster)
    return labels


def with_measurements(body: AggregateBody, verdicts: Sequence[ScreenedUpdate]) -> AggregateBody:
    """The aggregation as it is sent: with the measurements behind these verdicts, if there are any."""
    if not verdicts:
        return body
    norms, agreements = tuple(one.norm for one in verdicts), tuple(one.agreement for one in verdicts)
    exponents = tuple(one.variance_exponent for one in verdicts)
    further = exponents if any(exponents) else (), tuple(one.sketch for one in verdicts if one.sketch)
    return screened_body(body, norms, agreements, *further)


def wrong_measurement(inputs: RoundInputs, claim: Aggregation) -> WrongOutput | None:
    """The first update that a claim measures wrongly. It may omit all measurements if screening finds nothing."""
    computed = {update.position: update for update in inputs.verdicts}
    claimed = {update.position: update for update in (claim.screened if claim.total is None else (claim.total,))}
    is_masked = inputs.screen is not None and inputs.screen.is_masked
    for position in computed or claimed:
        ours, theirs = computed.get(position), claimed.get(position)
        is_needed = ours is None or bool(claimed) or ours.norm > ours.limit or ours.is_suspect
        if is_needed and _measurements(ours) != _measurements(theirs):
            subject = "screening of the total" if is_masked else f"screening of client {position}"
            return WrongOutput(subject, _measurement_text(ours), _measurement_text(theirs))
    return None


def _measurements(update: ScreenedUpdate | None) -> tuple[object, ...]:
    """The same for a running round and a settled one, which may have only the sketch's hash."""
    if update is None:
        return ()
    return update.norm, update.agreement, update.variance_exponent, with_sketch_hash(update).sketch_hash, update.sums


def _measurement_text(update: ScreenedUpdate | None) -> str:
    if update is None:
        return "no measurement"
    if (sums := update.sums) is not None:
        return (
            f"norm {sums.norm}e-3, noise {sums.noise}e-3, deficit {sums.deficit}e-3, {sums.dimensions} dimensions, "
            f"noise factor {sums.noise_factor}e-3"
        )
    variance = f", variance ratio 2^{update.variance_exponent}" if update.variance_exponent else ""
    digest = with_sketch_hash(update).sketch_hash
    sketch = "" if digest is None else f", sketch with the hash {digest.hex()}"
    return f"norm {update.norm}e-9, agreement {update.agreement}e-4{variance}{sketch}"


def check_vector(blobs: BlobReader, blob: BlobId, sums: SumTerms) -> None:
    """Check a client's vector; of a masked one only the size can be checked.

    Raises:
        SpoiltSumError: it would spoil the sum.
        MissingError: it is not here.
    """
    if blobs.size(blob) != sums.update_bytes:
        raise SpoiltSumError(f"it has {blobs.size(blob)} bytes instead of {sums.update_bytes}")
    if not sums.is_masked:
        total([blobs.get(blob)], max(0, sums.update_bytes // 8 - TRAILER_WORDS))


def outside_tolerance(computed: bytes, claimed: bytes, clients: int, tolerance: int) -> Iterator[WrongSimilarity]:
    """The entries in which two triangles of similarities differ by more than the tolerance, row by row."""
    ours, theirs = matrix_from_triangle(computed, clients), matrix_from_triangle(claimed, clients)
    for first, second in zip(*(abs(ours - theirs) > tolerance).nonzero(), strict=True):
        if first < second:
            yield WrongSimilarity(int(first), int(second), int(ours[first, second]), int(theirs[first, second]))


def _optimiser_step(optimiser: OptimiserTerms, inputs: RoundInputs, paths: Paths, moments: Path) -> OptimiserStep:
    previous = "" if inputs.state == NO_BLOB else paths[inputs.state]
    return OptimiserStep(server_optimiser(optimiser), paths[inputs.bases[0]], previous, str(moments))


def _files(paths: Paths, blobs: Sequence[BlobId]) -> tuple[str, ...]:
    return tuple(paths[blob] for blob in blobs)


def _sum_text(result: SumAggregate | Aggregation) -> str:
    return " ".join([result.outcome.name.lower(), *(output.hex() for output in result.outputs[:-1])])
