"""The jobs of a task on sums: a site's vector, the next model and solver state, and the losses of coalitions."""

from functools import partial
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, cast

from bflnode.consensus.chain.sum_terms import MAX_COHORT
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.fl.data.samples import load_shard
from bflnode.fl.engines import engine_for, reducer_for
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums.disagreement import ComparedEngine, agreements
from bflnode.fl.sums.engine import BoundedEngine, RoundStart, Statistic
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.ring import OutOfRangeError, SpoiltSumError, check_total, partial_total, total
from bflnode.fl.sums.screening import measure, measure_all
from bflnode.fl.sums.secure_fedavg import MeanOfUpdates
from bflnode.fl.sums.site_vector import parse_statistic, serialize_statistic, serialize_update
from bflnode.fl.sums.task import ANALYSES, MEAN, SumTask
from bflnode.fl.tensors.parts import parts
from bflnode.fl.tensors.weights import parse, serialize

from .job_files import mapped_models, read_samples, write_models, write_pieces, write_result
from .jobs import (
    AgreementJob,
    AgreementResult,
    CoalitionsJob,
    CoalitionsResult,
    Noise,
    ScreenJob,
    ScreenResult,
    StatisticJob,
    StatisticResult,
    SumJob,
    SumResult,
    SumRound,
)
from .optimiser_jobs import take_step

if TYPE_CHECKING:
    from bflnode.fl.analyses.staged.engine import StagedEngine
    from bflnode.fl.sums.trees.engine import TreesEngine


def round_start(current: SumRound) -> RoundStart:
    """Read the model and the solver state that a round starts from."""
    model = task_model(current.task.architecture_id, current.task.manifest)
    has_state = current.state_path and current.task.method != MEAN  # only a server optimiser reads its moments
    state = Path(current.state_path).read_bytes() if has_state else b""
    with mapped_models([current.base_path], model) as (base,):
        return RoundStart(current.number, parse(base, model.table), state)


def run_statistic(job: StatisticJob) -> StatisticResult:
    """Do a `StatisticJob`."""
    task, start, started_s = job.round.task, round_start(job.round), monotonic()
    objections: tuple[str, ...] = ()
    contradicted: tuple[str, ...] = ()
    measurement: tuple[int, ...] = ()
    if task.method == MEAN:
        model = task_model(task.architecture_id, task.manifest)
        with mapped_models([job.input_path], model) as (trained,):
            mean, tensors = MeanOfUpdates(model), parse(trained, model.table)
        mean.check_statistics(start.model, tensors, max_weight=MAX_COHORT)
        update = mean.update(start.model, tensors)
        write_pieces(Path(job.output_path), serialize_update(update, max_weight=MAX_COHORT))
    elif task.method == TREES:
        statistic = cast("TreesEngine", engine_for(task)).stored_statistic(start, Path(job.input_path))
        write_result(Path(job.output_path), serialize_statistic(statistic))
    else:
        shard = load_shard(Path(job.input_path), exact=task.method in ANALYSES)
        if job.rules is None:
            statistic = engine_for(task).statistic(start, shard)
        else:
            statistic = cast("StagedEngine", engine_for(task)).statistic(start, shard, job.rules)
        if job.update_scale != 1 and statistic.sensitivity is not None:  # the noise grows alike, so privacy holds
            statistic = Statistic(job.update_scale * statistic.values, abs(job.update_scale) * statistic.sensitivity)
        write_result(Path(job.output_path), content := serialize_statistic(statistic))
        objections, contradicted = statistic.objections, statistic.contradicted
        if job.noise is not None:
            measurement = _measure_own(task, start, parse_statistic(content), job.noise)
    return StatisticResult(monotonic() - started_s, objections, measurement, contradicted)


def _measure_own(task: SumTask, start: RoundStart, statistic: Statistic, noise: Noise) -> tuple[int, ...]:
    """The measurement of a site's vector with its full noise. Without masks, these are the bytes that it will send."""
    engine = cast("BoundedEngine", engine_for(task))
    try:
        vector = noisy_words(statistic, noise.size**2, noise.secret).tobytes()
    except OutOfRangeError:  # the step that adds the noise reports this
        return ()
    return measure(engine, start, total([vector], engine.length))


def run_sum_screen(job: ScreenJob, current: SumRound) -> ScreenResult:
    """Do a `ScreenJob` of a round on sums, with at most one vector in memory at a time."""
    engine, start = cast("BoundedEngine", engine_for(current.task)), round_start(current)
    groups = [job.model_paths] if job.is_masked else [(path,) for path in job.model_paths]
    totals = (total((Path(path).read_bytes() for path in paths), engine.length) for paths in groups)
    try:
        return ScreenResult((), (), sums=measure_all(engine, start, totals))
    except SpoiltSumError:
        return ScreenResult((), ())


def run_agreement(job: AgreementJob) -> AgreementResult:
    """Do an `AgreementJob`. Both methods keep their coefficients in the solver state, so it needs no model."""
    engine = cast("ComparedEngine", engine_for(job.task))
    if not job.input_paths:
        return AgreementResult(())
    start = RoundStart(job.number, {}, Path(job.state_path).read_bytes() if job.state_path else b"")
    vectors = [total([Path(path).read_bytes()], engine.length) for path in job.input_paths]
    found = agreements(engine, start, vectors, job.counts)
    return AgreementResult(tuple(found.tolist()), tuple(one.noise_variance for one in vectors))


def run_sum(job: SumJob) -> SumResult:
    """Do a `SumJob`, with at most one vector in memory at a time."""
    if not job.input_paths:
        return SumResult(int(SumOutcome.SPOILT), has_state=False)
    reducer, start = reducer_for(job.round.task), round_start(job.round)
    try:
        if isinstance(reducer, MeanOfUpdates):
            _write_mean(job, reducer, start)
            if job.step is not None:
                take_step(job.step, reducer.model, job.model_path)
            return SumResult(int(SumOutcome.CONTINUES), has_state=job.step is not None)
        result = reducer.advance(start, total((Path(path).read_bytes() for path in job.input_paths), reducer.length))
    except SpoiltSumError:
        return SumResult(int(SumOutcome.SPOILT), has_state=False)
    write_result(Path(job.model_path), serialize(result.model))
    if result.state:
        write_result(Path(job.state_path), result.state)
    return SumResult(int(SumOutcome.FINISHED if result.is_final else SumOutcome.CONTINUES), bool(result.state))


def _write_mean(job: SumJob, reducer: MeanOfUpdates, start: RoundStart) -> None:
    """Secure FedAvg, part by part: its vectors have twice the size of the model."""
    table = reducer.model.table
    with mapped_models(job.input_paths, reducer.model) as vectors:
        check_total(vectors, reducer.length)
        summed = partial(partial_total, vectors, reducer.length)
        pieces = ((part, [reducer.advance_part(start.model, part, summed, len(vectors))]) for part in parts(table))
        write_models([Path(job.model_path)], table, pieces)


def run_sum_coalitions(job: CoalitionsJob, current: SumRound) -> CoalitionsResult:
    """Do a `CoalitionsJob` whose clients sent the vectors of Newton's method or of `gam`."""
    from bflnode.fl.sums.contribution import newton_coalitions, validation_loss

    data = read_samples(Path(job.data_path), task_model(job.architecture_id))
    vectors = [Path(client.model_path).read_bytes() for client in job.clients]
    coalitions, end_s = newton_coalitions(current.task, round_start(current), vectors), monotonic() + job.time_s
    kind, losses = job.architecture_id.partition("/")[0], []
    for members in job.coalitions:
        losses.append(validation_loss(coalitions.model(int.from_bytes(members, "little")), data, kind))
        if monotonic() >= end_s:
            break
    return CoalitionsResult(tuple(losses))
