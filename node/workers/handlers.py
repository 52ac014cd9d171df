"""The worker's handler for each kind of job: it reads files, calls `bflnode.fl`, and writes files.

torch is imported by the first job that needs it; aggregation and initial weights do not. Invalid input raises a
`ValueError` or `OSError` that names the file. `main` has the process's loop.
"""

import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from inspect import signature
from itertools import chain
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any, TypeVar, assert_never

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.chain.task import held_classes
from bflnode.fl import torch_setup
from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.aggregate.screening import measure_fully
from bflnode.fl.aggregate.strategies import AggregationRule, Aggregator, Contribution
from bflnode.fl.data.class_counts import counts_tensor, scaled_counts, summed_counts
from bflnode.fl.data.samples import Inputs, load_shard
from bflnode.fl.models.task_model import TaskModel, file_table, task_model
from bflnode.fl.tensors.arithmetic import moved
from bflnode.fl.tensors.parts import LazyTensors, Part, parts
from bflnode.fl.tensors.weights import CLASS_COUNTS, Tensors, parse

from .job_files import (
    mapped_models,
    model_bytes,
    read_counts,
    read_models,
    read_samples,
    read_starts,
    repeat_result,
    write_models,
    write_result,
    write_trained,
)
from .jobs import (
    JOB_RESULTS,
    AggregateJob,
    AggregateResult,
    CoalitionsJob,
    CoalitionsResult,
    EvaluateJob,
    EvaluateResult,
    JobWith,
    MatrixJob,
    MatrixResult,
    OwnProbeJob,
    OwnProbeResult,
    ProbeSamples,
    PublicProbe,
    RuleSettings,
    ScreenJob,
    ScreenResult,
    SumRound,
    TrainJob,
    TrainResult,
    UnsettledJob,
    UnsettledResult,
    UpdateMatrixJob,
    WarmUpJob,
    WarmUpResult,
    has_common_model,
)
from .learners import Report, learner_for, site_counts
from .optimiser_jobs import take_step
from .shapley_jobs import run_coalitions
from .sum_jobs import run_sum_coalitions, run_sum_screen

if TYPE_CHECKING:
    from bflnode.fl.aggregate.paa_prototypes import Prototypes

_Piece = tuple[Part, Sequence[Tensors]]
_Result = TypeVar("_Result")


def run_job(job: JobWith[_Result], report: Report, threads: int) -> _Result:
    """Do a job, by calling its `handler`.

    Args:
        job: what to do.
        report: is told about progress.
        threads: that training may use. Screening, similarities of updates and aggregation use all `usable_cores`.

    Raises:
        ValueError: a parameter or the content of a file.
        OSError: a file that can't be read.
        StorageError: the result can't be written.
    """
    handler: Callable[..., _Result] = _HANDLERS[job.handler]
    offered, wanted = {"report": report, "threads": threads}, signature(handler).parameters
    return handler(job, **{name: value for name, value in offered.items() if name in wanted})


def rule_of(settings: RuleSettings) -> AggregationRule:
    """The rule that does what the settings say.

    Raises:
        ValueError: there is none.
    """
    return AggregationRule(
        name=settings.name,
        combination=RobustRule(
            name=settings.combination,
            hostile=settings.hostile_permille / PERMILLE,
            clip=settings.clip_permille / PERMILLE,
        ),
        server_step=settings.step_permille / PERMILLE,
        shared=settings.shared_permille / PERMILLE,
        has_group_models=settings.has_group_models,
    )


def _screen(job: ScreenJob, report: Report) -> ScreenResult:
    from bflnode.fl.aggregate.paa_prototypes import upper_triangle
    from bflnode.fl.aggregate.update_similarity import UpdateSums

    match job:
        case ScreenJob(sums=SumRound() as current):
            return run_sum_screen(job, current)
    if not 2 <= len(job.model_paths) == len(job.starts):
        raise ValueError(f"{len(job.model_paths)} models with {len(job.starts)} starts: give one each, for two or more")
    chosen = task_model(job.architecture_id, job.manifest)
    sent, received = read_models(job.model_paths, chosen, [start.base_path for start in job.starts])
    starts, statistics = read_starts(job.starts, chosen), chosen.roles.statistics
    comparison = UpdateSums(received, chosen.roles) if job.compares else None
    total = chosen.table.elements
    measured = measure_fully(
        sent,
        starts,
        statistics,
        min_sketched_weights=job.min_sketched_weights,
        comparison=comparison,
        on_progress=lambda done: report(done / total, f"weight {done} of {total}"),
    )
    triangle = None if comparison is None else upper_triangle(comparison.correlations())
    return ScreenResult(*measured, triangle=triangle)


def _aggregate(job: AggregateJob, report: Report) -> AggregateResult:
    chosen, count = task_model(job.architecture_id, job.manifest), len(job.input_paths)
    rule = replace(rule_of(job.rule), roles=chosen.roles, uses_median_statistics=job.uses_median_statistics)
    _check_aggregate(job, chosen, rule)
    if job.triangle is not None:
        from bflnode.fl.aggregate.paa_prototypes import matrix_of_triangle
        from bflnode.fl.aggregate.update_similarity import sharing_by_evidence

        rule = sharing_by_evidence(rule, matrix_of_triangle(job.triangle, count), job.labels)
    sent, received = read_models(
        job.input_paths, chosen, job.base_paths if len(job.base_paths) == count else (), job.clips
    )
    contributions = [
        Contribution(
            sent=sent[index],
            received=received[index] if rule.needs_received else {},
            holds=_holds(job.classes[index], chosen) if job.classes else (),
            weight=job.weights[index],
        )
        for index in range(count)
    ]
    aggregator = Aggregator(
        rule, contributions, job.labels, has_global=has_common_model(job), result_clusters=job.result_clusters
    )
    paths, pieces = [Path(path) for path in job.output_paths], list(parts(chosen.table))

    def reported(computed: Iterable[_Piece]) -> Iterator[_Piece]:
        for index, piece in enumerate(computed):
            report(index / len(pieces), f"part {index + 1} of {len(pieces)}")
            yield piece

    table = file_table(chosen, has_counts=bool(job.samples))
    counts = [_pooled_counts(job, chosen, aggregator.sources)] if job.samples else []
    with closing(aggregator.outputs_by_part(pieces)) as computed:
        write_models(paths[: aggregator.distinct], table, chain(reported(computed), counts))
    if job.step is not None:
        take_step(job.step, chosen, job.output_paths[0])
    for path in paths[aggregator.distinct :]:
        repeat_result(paths[aggregator.repeated], path)
    return AggregateResult((table.layout.size_bytes,) * len(paths))


def _pooled_counts(job: AggregateJob, chosen: TaskModel, sources: Sequence[Sequence[int]]) -> _Piece:
    """The class counts of each output: an exact sum of integers, whatever the aggregation function and its weights."""
    claims = [read_counts(path, chosen.classes) for path in job.input_paths]
    sites = [
        scaled_counts(claimed, _holds(held, chosen), samples)
        for claimed, held, samples in zip(claims, job.classes, job.samples, strict=True)
    ]

    def pooled(members: Sequence[int]) -> tuple[int, ...]:
        # Sites share a file only if it is their base model. Its counts are pooled already, and would drift if rescaled.
        if len(members) > 1 and len({job.input_paths[at] for at in members}) == 1:
            return claims[members[0]]
        return summed_counts(sites[at] for at in members)

    return {CLASS_COUNTS: None}, [counts_tensor(pooled(members)) for members in sources]


def _train(job: TrainJob, report: Report, threads: int) -> TrainResult:
    if job.counts_secret:
        job = replace(job, class_counts=site_counts(job, threads))
    result = learner_for(job).train(job, report, threads)
    if job.update_scale != 1:
        model = task_model(job.architecture_id, job.manifest)
        (trained,), (base,) = read_models([job.output_path], model, [job.base_path])
        write_trained(job, model, moved(base, trained, job.update_scale))
    return result


def _evaluate(job: EvaluateJob) -> EvaluateResult:
    from bflnode.fl.train.local import evaluate

    chosen, test = task_model(job.architecture_id), load_shard(Path(job.data_path), exact=False).test
    with mapped_models([job.model_path], chosen) as (weights,):
        found = evaluate(chosen.network, weights, test)
    return EvaluateResult(found.accuracy, found.loss, found.samples)


def _warm_up(_job: WarmUpJob, threads: int) -> WarmUpResult:
    torch_setup.preload()
    torch_setup.set_threads(threads)
    return WarmUpResult()


def _coalitions(job: CoalitionsJob, report: Report) -> CoalitionsResult:
    match job:
        case CoalitionsJob(sums=SumRound() as current):
            return run_sum_coalitions(job, current)
    return run_coalitions(job, report)


def _check_aggregate(job: AggregateJob, chosen: TaskModel, rule: AggregationRule) -> None:
    count = len(job.input_paths)
    if not 1 <= count == len(job.weights) == len(job.labels):
        raise ValueError(
            f"{count} models with {len(job.weights)} weights and {len(job.labels)} labels: there must be one each, "
            "for at least one model"
        )
    if set(job.labels) != set(range(len(job.output_paths) - has_common_model(job))):
        raise ValueError(
            f"labels {job.labels} with {len(job.output_paths)} outputs: there must be one output per label"
        )
    if rule.needs_received and len(job.base_paths) != count:
        raise ValueError(f"{count} models with {len(job.base_paths)} bases: this rule needs one each")
    sizes = {len(bitmap) for bitmap in job.classes}
    if rule.strategy.needs_class_rows and (len(job.classes) != count or sizes != {(chosen.classes + 7) // 8}):
        raise ValueError(
            f"{count} models with {len(job.classes)} bitmaps of {sorted(sizes)} bytes: this rule needs one each, "
            f"with a bit for each of {chosen.classes} classes"
        )


def _holds(bitmap: bytes, chosen: TaskModel) -> list[bool]:
    """For each class of the architecture whether it is held."""
    held = set(held_classes(bitmap))
    return [category in held for category in range(chosen.classes)]


def _matrix(job: MatrixJob) -> MatrixResult:
    from bflnode.fl.aggregate.paa_prototypes import correlation_matrix, prototypes, stacked, upper_triangle

    chosen = task_model(job.architecture_id, job.manifest)
    models = _ModelFiles(job, chosen)
    if chosen.manifest.module is None:
        values = prototypes(chosen.network, models, _probe_inputs(job.probe, chosen))
    else:
        values = stacked(map(_recipe_prototype(job, chosen), models))
    return MatrixResult(upper_triangle(correlation_matrix(values)))


def _unsettled(job: UnsettledJob) -> UnsettledResult:
    from bflnode.fl.aggregate.paa_prototypes import matrix_of_triangle, moved_pairs, unsettled_pairs

    chosen = task_model(job.matrix.architecture_id, job.matrix.manifest)
    matrix, seed = matrix_of_triangle(job.triangle, len(job.matrix.model_paths)), secrets.randbits(128)
    models = _ModelFiles(job.matrix, chosen)
    if chosen.manifest.module is None:
        inputs = _probe_inputs(job.matrix.probe, chosen)
        pairs = unsettled_pairs(chosen.network, models, inputs, matrix=matrix, tolerance=job.tolerance, seed=seed)
    else:
        prototype_of = _recipe_prototype(job.matrix, chosen)
        pairs = moved_pairs(chosen.table, models, prototype_of, matrix=matrix, tolerance=job.tolerance, seed=seed)
    return UnsettledResult(pairs.tobytes())


def _recipe_prototype(job: MatrixJob, chosen: TaskModel) -> "Callable[[bytes | memoryview], Prototypes]":
    """The function that computes one model's prototype on the job's probe, in the recipe's process."""
    from bflnode.fl.aggregate.paa_prototypes import choose_probe
    from bflnode.fl.recipes.learner import RecipeConfig, recipe_learner
    from bflnode.fl.recipes.module_samples import module_samples
    from bflnode.fl.recipes.own_model import prototype

    run, spec, probe = job.recipe, chosen.manifest.recipe, job.probe
    if run is None or spec is None or spec.module is None or not isinstance(probe, PublicProbe):
        raise ValueError(f"prototypes of {chosen.label} need its approved code and a public probe set")
    inputs, labels = module_samples(Path(probe.probe_set_path).read_bytes(), spec.module)
    drawn = inputs[choose_probe(probe.seed, labels, probe.psi).indices]
    learner, config = recipe_learner(run.installation, spec), RecipeConfig(device="cpu", timeout_s=run.timeout_s)
    return lambda model: prototype(learner, parse(model, chosen.table), drawn, config)


def _probe_inputs(probe: PublicProbe | ProbeSamples, chosen: TaskModel) -> Inputs:
    """The samples that models are compared on."""
    from bflnode.fl.aggregate.paa_prototypes import choose_probe

    match probe:
        case ProbeSamples(samples_path, psi):
            samples = read_samples(Path(samples_path), chosen, max_samples=psi)
            if len(set(samples.labels.tolist())) != 1:
                raise ValueError(f"{samples_path}: the samples of a probe must all be of one category")
            return samples.inputs
        case PublicProbe(probe_set_path, seed, psi):
            probe_set = read_samples(Path(probe_set_path), chosen)
            return probe_set.take(choose_probe(seed, probe_set.labels, psi).indices).inputs
        case unknown:
            assert_never(unknown)


def _update_matrix(job: UpdateMatrixJob) -> MatrixResult:
    from bflnode.fl.aggregate.paa_prototypes import upper_triangle
    from bflnode.fl.aggregate.update_similarity import update_correlations

    if not 1 <= len(job.model_paths) == len(job.base_paths):
        raise ValueError(
            f"{len(job.model_paths)} models with {len(job.base_paths)} bases: there must be one each, "
            "for at least one model"
        )
    chosen = task_model(job.architecture_id, job.manifest)
    sent, received = read_models(job.model_paths, chosen, job.base_paths, job.clips)
    return MatrixResult(upper_triangle(update_correlations(sent, received, chosen.roles)))


class _ModelFiles(Sequence[memoryview]):
    """The canonical bytes of a job's models, each computed or mapped into memory when it is read."""

    def __init__(self, job: MatrixJob, chosen: TaskModel) -> None:
        self._models, self._chosen = read_models(job.model_paths, chosen, job.base_paths, job.clips)[0], chosen
        self._paths = job.model_paths

    def __len__(self) -> int:
        return len(self._models)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(model := self._models[index], LazyTensors):
            return model_bytes(model, self._chosen)
        with mapped_models([self._paths[index]], self._chosen) as (mapped,):
            return mapped if len(mapped) == self._chosen.size_bytes else model_bytes(model, self._chosen)


def _own_probe(job: OwnProbeJob) -> OwnProbeResult:
    from bflnode.fl.aggregate.paa_prototypes import own_probe, serialize_samples

    probe = own_probe(load_shard(Path(job.shard_path), exact=False), job.seed, job.psi)
    return OwnProbeResult(write_result(Path(job.output_path), serialize_samples(probe.inputs, probe.labels)))


_HANDLERS = {kind.handler: resolve_name(f"{__package__}.{kind.handler}") for kind in JOB_RESULTS}
"""Imported with this module, which the launcher preloads, so that no job with a deadline waits for an import."""
