"""The jobs that compare a site's models on its test data, and that check its labels. Their results stay at the site."""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Literal, cast

from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.aggregate.leave_one_out import lazy_leave_one_out
from bflnode.fl.data.class_counts import pooled_rates
from bflnode.fl.data.class_rates import EQUAL, POOLED, SITE, ClassRates
from bflnode.fl.data.samples import Shard, load_shard
from bflnode.fl.models.task_model import TaskModel, task_model
from bflnode.fl.recipes.label_check import request_label_check, request_training_loss
from bflnode.fl.recipes.learner import recipe_learner, stop_processes
from bflnode.fl.recipes.own_loop import assess_loop, with_baseline_state
from bflnode.fl.recipes.own_model import class_counts
from bflnode.fl.scoring.comparison import Outputs, Scored, compare_scored
from bflnode.fl.scoring.evaluation import evaluation_of
from bflnode.fl.scoring.label_check import LabelCheck, checked_classes, reversal_text
from bflnode.fl.scoring.label_significance import check_final_model
from bflnode.fl.scoring.served_model_choice import choose_between
from bflnode.fl.scoring.site_scores import Assessment, ModelMetrics, SiteScores, absent_labels, have_same_outcomes
from bflnode.fl.scoring.verdict import Measured, Verdict, compare_with_alone
from bflnode.fl.serving.baseline import Baseline, ScoredBaseline, baseline_network, fit_baseline, on_all_rows
from bflnode.fl.serving.own_model import OwnModel, RecipeRun
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.sums.trees.histograms import MAX_REMEMBERED
from bflnode.fl.sums.trees.incremental import IncrementalOutputs
from bflnode.fl.sums.trees.local import with_site_intercept
from bflnode.fl.tensors.weights import Tensors, parse
from bflnode.node.api.site_model_types import BEST_MODEL, BEST_ROUND, GLOBAL, LOCAL_ONLY, PERSONALISED, PREVIOUS
from bflnode.node.task_profile import Personalisation, defines_inputs

from .job_files import combined_model, read_models, write_result
from .jobs import Candidate, Clip, CompareJob, CompareResult, JointModel, LabelJob, Memory, SiteScoreJob
from .learners import site_model_for

_Tested = tuple[Candidate, str, Assessment, tuple[int, ...]]
"""A model with the class rates that were applied, its content id, its test, and the site's training samples per
class."""


def run_site_scores(job: SiteScoreJob, threads: int) -> SiteScores:
    """Do a `SiteScoreJob`: choose the site's federated model, which the local-only one then has to beat."""
    model = task_model(job.architecture_id, job.manifest)
    rows: list[ModelMetrics] = []
    servable: dict[str, Assessment] = {}
    tested = _test_built_in(job, model) if defines_inputs(model.id) else _test_recipe(job, model, threads)
    absent: tuple[int, ...] = ()
    untested: tuple[int, ...] = ()
    earlier: list[Assessment] = []
    for one, identifier, found, counts in tested:
        if one.kind == PREVIOUS:
            earlier.append(found)
            continue
        if found.test_classes:
            absent = absent_labels(counts)
            untested = tuple(label for label in absent if label not in found.test_classes)
        if metrics := tuple(found.metrics.items()):
            row = ModelMetrics(one.kind, identifier, one.round, one.class_rates, metrics, found.samples)
            rows.append(replace(row, class_counts=found.class_counts))
        if one.kind != BEST_ROUND:
            servable.setdefault(one.kind, found)  # of the global model, the form with the site's class rates
    measured = {kind: found.measured for kind, found in servable.items()}
    best, verdict, global_verdict = job.default, None, None
    if best in measured and model.manifest.can_predict:
        if GLOBAL in measured:
            best = choose_between((best, measured[best]), (GLOBAL, measured[GLOBAL]), is_table=job.is_table)
        if LOCAL_ONLY in measured:
            verdict = _verdict(job, model, best, (measured[best], measured[LOCAL_ONLY]))
            if best != GLOBAL and GLOBAL in measured:
                global_verdict = _verdict(job, model, GLOBAL, (measured[GLOBAL], measured[LOCAL_ONLY]))
    scores = SiteScores(
        tuple(rows),
        LOCAL_ONLY if verdict is not None and verdict.favours_local else best,
        is_uninformative=GLOBAL in servable and servable[GLOBAL].is_uninformative,
        absent_classes=absent,
        untested_classes=untested,
        label_finding=_label_finding(job, model),
        verdict=verdict,
        is_boosted=LOCAL_ONLY in measured and bool(job.baseline_path) and _fitted_baseline(job).name == "boosting",
        global_verdict=global_verdict,
        has_informative_own_model=_has_informative_own_model(servable),
        mean_check=servable[GLOBAL].mean_check if GLOBAL in servable else None,
    )
    if job.previous is None or GLOBAL not in measured:
        return scores
    previous = _test_previous(job, job.previous) if defines_inputs(model.id) else earlier
    if isinstance(previous, str):
        return replace(scores, previous_obstacle=previous)
    compare = partial(compare_with_alone, round_number=_candidate(job, GLOBAL).round, is_table=job.is_table)
    scores = replace(scores, previous_verdict=compare(measured[GLOBAL], previous[0].measured, model=GLOBAL))
    if scores.best not in measured or (scores.best == GLOBAL and len(previous) == 1):
        return scores
    served = compare(measured[scores.best], previous[-1].measured, model=BEST_MODEL)
    return replace(scores, previous_served_verdict=served)


def _has_informative_own_model(tested: dict[str, Assessment]) -> bool | None:
    """A personalised model starts from the global one, so only the local-only model can show that nothing is learnt."""
    if any(not tested[kind].is_uninformative for kind in (LOCAL_ONLY, PERSONALISED) if kind in tested):
        return True
    return False if LOCAL_ONLY in tested else None


def _test_previous(job: SiteScoreJob, previous: SiteScoreJob) -> list[Assessment] | str:
    """Earlier built-in models on their own view of the job's test rows; or the obstacle, which fails no other score."""
    try:
        rows = (load_shard(Path(one.data_path), exact=False).test for one in (job, previous))
        if not have_same_outcomes(*rows):
            return "it uses other rows of the dataset"
        return [one[2] for one in _test_built_in(previous, task_model(previous.architecture_id, previous.manifest))]
    except (ImportError, OSError, ValueError) as error:
        return f"its model cannot be applied here ({error})"


def _verdict(job: SiteScoreJob, model: TaskModel, kind: str, tested: tuple[Measured, Measured]) -> Verdict | None:
    """A table's linear or spline model is also cross-validated.

    Other models are not: they can fit the training rows so closely that those would hide a loss on the test rows.
    """
    one, all_rows = _candidate(job, kind), None
    is_linear = one.personalisation == Personalisation.NEWTON_STEPS and not model.network._is_stepwise
    if job.is_table and job.baseline_path and is_linear:
        dataset, weights = load_shard(Path(job.data_path), exact=False), _weights(one, model)
        site = _site_model(one, model, dataset)
        all_rows = on_all_rows(
            _fitted_baseline(job),
            dataset.train,
            lambda rows: site.function(weights, rows if one.is_personalised else None),
            tested,
        )
    return compare_with_alone(*tested, model=kind, round_number=one.round, is_table=job.is_table, all_rows=all_rows)


def _candidate(job: SiteScoreJob, kind: str) -> Candidate:
    """The form of a model that would be served."""
    return next(one for one in job.candidates if one.kind == kind)


def _label_finding(job: SiteScoreJob, model: TaskModel) -> str:
    result = next((one for one in job.candidates if one.kind == GLOBAL), None)
    if result is None or not (job.checks_labels and model.classes > 1 and defines_inputs(model.id)):
        return ""
    dataset = load_shard(Path(job.data_path), exact=False)
    predict = _site_model(result, model, dataset).function(_weights(result, model))
    return reversal_text(check_final_model(predict, dataset), dataset.train.class_names)


def _fitted_baseline(job: SiteScoreJob) -> Baseline:
    path, local = Path(job.data_path), _candidate(job, LOCAL_ONLY)
    stored, is_blended = path.stat(), local.personalisation == Personalisation.BLEND
    return _baseline(path, (stored.st_ino, stored.st_mtime_ns), is_blended, job.boosts_small_sites)


def _site_model(one: Candidate, model: TaskModel, dataset: Shard) -> SiteModel:
    return SiteModel(
        model.network,
        is_newton=one.personalisation == Personalisation.NEWTON_STEPS,
        is_fitted=one.personalisation == Personalisation.FINE_TUNING,
        is_blended=one.personalisation == Personalisation.BLEND,
        rates=ClassRates.of_counts(dataset.train.histogram()) if one.class_rates == SITE else None,
        smooths_rates=one.smooths_rates,
    )


def _test_built_in(job: SiteScoreJob, model: TaskModel) -> Iterator[_Tested]:
    dataset = load_shard(Path(job.data_path), exact=False)
    for one in job.candidates if len(dataset.train) and len(dataset.test) else ():
        site = _site_model(one, model, dataset)
        if one.kind == LOCAL_ONLY and (job.baseline_path or not one.is_personalised):  # fitted, now or earlier
            if job.baseline_path:
                write_result(Path(job.baseline_path), weights := _fitted_baseline(job).weights)
            else:
                weights = Path(one.path).read_bytes()
            site = SiteModel(baseline_network(model.network, weights), is_newton=True, is_fitted=False)
        else:
            weights = _weights(one, model)
        if pooled := _file_rates(one, weights):
            one, site = replace(one, class_rates=POOLED), replace(site, rates=pooled)  # noqa: PLW2901 - as it is tested
        weights, function = site.applied(weights, dataset.train if one.is_personalised else None)
        has_site_rates = model.classes > 1 and (one.is_personalised or one.kind == LOCAL_ONLY)
        tested = replace(one, class_rates=SITE) if has_site_rates else one
        found = Assessment.of(function(dataset.test.inputs), dataset)
        yield tested, manifest_of([weights]).id.hex(), found, dataset.train.histogram()


def _test_recipe(job: SiteScoreJob, model: TaskModel, threads: int) -> Iterator[_Tested]:
    """The task has ended, so the recipe's process ends with this job."""
    recipe, spec, data = job.recipe, model.manifest.recipe, Path(job.data_path)
    assert recipe is not None and spec is not None, "the job is for a recipe"  # noqa: PT018
    config = recipe.site_config(job.device, threads)
    run = RecipeRun(recipe_learner(recipe.installation, spec), config, "", data)
    try:
        counts = run.class_counts()
        identifiers: dict[tuple[str, Memory | None], str] = {}  # a model is tested with several class rates
        for one in (*job.candidates, *(job.previous.candidates if job.previous else ())):
            with combined_model(one.path, one.memory, model) as weights:
                tensors = parse(weights, model.table)
            if (one.path, one.memory) not in identifiers:
                identifiers[one.path, one.memory] = manifest_of([weights]).id.hex()
            identifier = identifiers[one.path, one.memory]
            if spec.loop is not None:
                learner = with_baseline_state(run.learner) if one.kind == LOCAL_ONLY else run.learner
                yield one, identifier, assess_loop(learner, tensors, data, config, is_compared=True), counts
            elif spec.module is None:
                yield one, identifier, Assessment(run.learner.measure(tensors, data, config)), counts
            elif one.is_personalised and counts:
                own = OwnModel(run, tensors, counts, smooths_rates=one.smooths_rates)
                yield replace(one, class_rates=SITE), identifier, own.assess(), counts
            elif pooled := _file_rates(one, weights):
                yield (
                    replace(one, class_rates=POOLED),
                    identifier,
                    OwnModel(run, tensors, rates=pooled).assess(),
                    counts,
                )
            else:
                rates = ClassRates.of_counts(counts) if one.class_rates == SITE else None
                yield one, identifier, OwnModel(run, tensors, rates=rates).assess(), counts
    finally:
        stop_processes(recipe.installation.log)


def _file_rates(candidate: Candidate, weights: bytes | memoryview) -> ClassRates | None:
    """The pooled rates of a candidate that is scored as its file predicts; None if the file has none."""
    return pooled_rates(weights) if candidate.class_rates == EQUAL else None


def _weights(candidate: Candidate, model: TaskModel) -> bytes:
    with combined_model(candidate.path, candidate.memory, model) as weights:
        return bytes(weights)


def run_label_check(job: LabelJob, threads: int) -> LabelCheck:
    """Do a `LabelJob`. A recipe's model runs in the process that trains it."""
    model, data, known = task_model(job.architecture_id, job.manifest), Path(job.data_path), job.joint.known_classes
    run, spec = job.recipe, model.manifest.recipe
    if run is not None and spec is not None:
        call = run.site_config(job.device, threads)
        if job.measures_loss:
            learner = recipe_learner(run.installation, spec)
            return LabelCheck(loss=request_training_loss(learner, joint_tensors(job.joint, model), data, call))
        if not checked_classes(class_counts(run.installation, data, call), known):
            return LabelCheck()
        learner, joint = recipe_learner(run.installation, spec), joint_tensors(job.joint, model)
        return request_label_check(learner, joint, data, call, known)
    from bflnode.fl.train.fitting import TrainingConfig
    from bflnode.fl.train.label_check import check_labels, training_loss

    config = TrainingConfig(device=cast(Literal["auto", "cpu", "cuda"], job.device), threads=threads)
    train = load_shard(data, exact=False).train
    if job.measures_loss:
        return LabelCheck(loss=training_loss(model.network, joint_tensors(job.joint, model), train, config))
    if not checked_classes(train.histogram(), known):
        return LabelCheck()
    joint = joint_tensors(job.joint, model)
    return check_labels(model.network, joint, train, known, config)


def joint_tensors(joint: JointModel, model: TaskModel) -> Tensors:
    """The weights of the other sites' joint model, which may be computed whenever they are read."""
    (common,), _ = read_models([joint.global_path], model)
    if (own := joint.own) is None:
        return common
    (sent,), (base,) = read_models([own.path], model, [own.start.base_path], [Clip(0, own.start, own.factor)])
    return lazy_leave_one_out(common, sent, base, own.influence, model.roles)


def run_comparison(job: CompareJob) -> CompareResult:
    """Do a `CompareJob`."""
    path = Path(job.shard_path)
    stored = path.stat()
    version = stored.st_ino, stored.st_mtime_ns
    baseline = _scored_baseline(path, version, job.is_blended, job.boosts_small_sites) if job.has_baseline else None
    shard, weights = load_shard(path, exact=False), Path(job.model_path).read_bytes()
    if (now := path.stat()).st_ino != stored.st_ino or now.st_mtime_ns != stored.st_mtime_ns:
        return run_comparison(job)  # the dataset was replaced, so the remembered results are for other rows
    outputs, personalised = _test_outputs(job, weights, shard, version)
    test = shard.test
    shared, tuned = Scored.of(outputs, test), None if personalised is None else Scored.of(personalised, test)
    comparison = (
        compare_scored(test, shared, tuned, None) if baseline is None else baseline.compare(test, shared, tuned)
    )
    if test.targets is not None:
        return CompareResult(comparison)
    post, control = tuned.evaluation if tuned else None, baseline.linear.evaluation if baseline else None
    if job.test_set_path is None:
        return CompareResult(comparison, post, control)
    test = load_shard(Path(job.test_set_path), exact=False).test
    outputs = site_model_for(job).function(weights)(test.inputs)
    return CompareResult(comparison, post, control, evaluation_of(outputs, test.labels).accuracy)


def _test_outputs(
    job: CompareJob, weights: bytes, shard: Shard, version: tuple[int, int]
) -> tuple[Outputs, Outputs | None]:
    """The outputs of the global model and of any personalised model on the site's test rows."""
    model, own, inputs = site_model_for(job), weights, shard.test.inputs
    if job.memory is not None:
        with combined_model(job.model_path, job.memory, task_model(job.architecture_id)) as combined:
            own = bytes(combined)
    if not model.network.trees:
        train = shard.train if job.is_personalised else None
        tuned = model.function(own, train)(inputs) if job.is_personalised or job.memory else None
        return model.function(weights)(inputs), tuned
    on_train, on_test = _tree_outputs(job.shard_path, version, job.architecture_id)
    shared = on_test(parse(weights, model.network.table), inputs)
    if not job.is_personalised:
        return shared, None
    return shared, on_test(with_site_intercept(parse(own, model.network.table), shard.train, on_train), inputs)


@lru_cache(maxsize=MAX_REMEMBERED)
def _tree_outputs(_path: str, _version: tuple[int, int], _model: str) -> tuple[IncrementalOutputs, IncrementalOutputs]:
    """For a dataset's training rows and its test rows."""
    return IncrementalOutputs(), IncrementalOutputs()


@lru_cache(maxsize=8)
def _scored_baseline(
    path: Path, version: tuple[int, int], is_blended: bool, boosts_small_sites: bool
) -> ScoredBaseline:
    return _baseline(path, version, is_blended, boosts_small_sites).scored(load_shard(path, exact=False).test)


@lru_cache(maxsize=8)
def _baseline(path: Path, _version: tuple[int, int], is_blended: bool, boosts_small_sites: bool) -> Baseline:
    """The local-only baseline, which is the same in every round."""
    train = load_shard(path, exact=False).train
    return fit_baseline(train, is_blended=is_blended, boosts_small_sites=boosts_small_sites)
