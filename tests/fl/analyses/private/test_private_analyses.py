"""Private `describe` and `evaluate`: their sensitivity, their values without noise, and their noise intervals."""

import json
from collections import defaultdict
from dataclasses import replace

import numpy as np
import pytest

from benchmarks.private_analyses import description_figures, evaluation_figures, exact_metrics, private_task, simulate
from bflnode.fl.analyses.private.engine import PrivateEngine, State
from bflnode.fl.analyses.private.predictions import held_out_predictions
from bflnode.fl.analyses.report import findings
from bflnode.fl.data.samples import DatasetError, Shard, concatenated
from bflnode.fl.data.splitting import all_records, split_mark
from bflnode.fl.dp.accounting import DELTA, cost_at
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums.engine import RoundStart, UnsupportedTaskError
from bflnode.fl.sums.newton.design import linear_model
from bflnode.fl.sums.ring import Total
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse
from bflnode.node.reports.analysis_tables import result_tables, summary
from bflnode.node.reports.noisy_tables import estimate_text
from tests.fl.analyses.sites import Study

NO_NOISE = 1e9
"""Divides the noise variance."""


def sample(kind, rows=3000):
    """A study whose rows are nearly all test rows, and the model that made its outcome."""
    draw = np.random.default_rng(0)
    columns = {"u": draw.normal(size=rows), "v": draw.gamma(4, 0.5, rows)}
    slopes = np.array([[1.2, -0.5], [0.0, 0.4], [-1.0, 0.0]])[: 3 if kind == "classes" else 1]
    scores = np.column_stack(list(columns.values())) @ slopes.T
    target = {
        "binary": scores[:, 0] + draw.logistic(size=rows) > 0,
        "numeric": scores[:, 0] + draw.normal(size=rows),
        "classes": (scores + draw.gumbel(size=scores.shape)).argmax(axis=1),
    }[kind]
    study = Study(columns, target, np.arange(rows) % 3, is_scaled=True)
    return study, linear_model(np.zeros(len(slopes)), slopes, len(study.schema.class_names))


def clinic(rows=3000):
    draw = np.random.default_rng(1)
    columns = {
        "age": np.where(draw.random(rows) < 0.1, np.nan, draw.normal(70, 10, rows)),
        "rhythm": draw.choice(["af", "sinus", "paced", ""], rows, p=[0.2, 0.7, 0.002, 0.098]),
    }
    return Study(columns, draw.random(rows) < 0.3, np.arange(rows) % 3, is_scaled=True)


def table_of(study):
    return concatenated([all_records(shard) for shard in study.shards]).exact[:, :-1]


def run(study, method, model=None, epsilon=2, seed=0, honest=1):
    [found] = simulate(private_task(method, study.schema), study.shards, model or {}, epsilon, seed, honest)
    return json.loads(json.dumps(found, allow_nan=False))


def without_person(shard, person):
    train, test = (part.take(np.flatnonzero(part.units != person)) for part in (shard.train, shard.test))
    return replace(shard, train=train, test=test)


@pytest.mark.parametrize(
    ("method", "kind"), [("describe", "binary"), *(("evaluate", kind) for kind in ("binary", "numeric", "classes"))]
)
@pytest.mark.parametrize("size", [1.0, 1e37])
def test_a_person_moves_the_vector_by_at_most_its_sensitivity_whatever_the_model_and_the_state(method, kind, size):
    (study, model), draw = sample(kind, 180), np.random.default_rng(2)
    data, model = all_records(study.shards[0]), {name: np.float32(size) * part for name, part in model.items()}
    data.exact[:6, :2] = [[1e300], [-1e300], [np.nan], [np.inf], [50], [50]]
    data.inputs[4:6] = 50
    data = replace(data, units=np.append([0, 1, 2, 3, 4, 4], draw.integers(5, 12, 54)).astype(np.uint64))
    shard = Shard(data.take(np.arange(40, 60)), data.take(np.arange(40)), schema=study.schema.to_bytes())
    engine, state, changes = PrivateEngine(private_task(method, study.schema)), b"", []
    for number in range(1, engine.task.rounds + 1):
        start = RoundStart(number, model, state)
        whole = engine.statistic(start, shard)
        for person in range(12):
            other = engine.statistic(start, without_person(shard, person))
            assert np.array_equal(whole.sensitivity, other.sensitivity)
            changes.append(np.linalg.norm((whole.values - other.values) / np.maximum(whole.sensitivity, 1e-300)))
        state = engine.advance(start, Total(draw.normal(0, 30 * min(size, 1e8), engine.length), 3, 1.0)).state
    assert 0.9 < max(changes) <= 1


def test_a_network_scores_a_row_the_same_among_any_number_of_rows():
    study, _ = sample("binary", 600)
    network, shard = task_model("mlp/1x1x2/2").network, study.shards[0]
    model = parse(network.initial_weights(0), network.table)
    whole, test = held_out_predictions(network, model, shard)
    for rows in (0, 1, 7):
        split = split_mark(shard.split, has_test_rows=rows > 0)
        fewer = replace(shard, test=test.take(np.arange(max(rows, 1))), split=split)
        assert np.array_equal(held_out_predictions(network, model, fewer)[0], whole[:rows])


def test_without_noise_a_description_has_the_pooled_values():
    study = clinic()
    found, table = run(study, "describe", honest=NO_NOISE), table_of(study)
    figures = list(description_figures(found, table))
    assert [kind for kind, *_ in figures] == ["persons", "mean", "sd", *["share"] * 5]
    assert [value for _, value, *_ in figures] == pytest.approx([exact for *_, exact, _ in figures], abs=1e-3)
    age, ages = found["variables"][0], table[~np.isnan(table[:, 0]), 0]
    edges = [-np.inf, *(one["high"] for one in age["histogram"][:-1]), np.inf]
    assert [one["rows"] for one in age["histogram"]] == np.histogram(ages, edges)[0].tolist()
    assert (age["rows"], age["missing"], len(edges)) == (len(ages), len(table) - len(ages), 13)


@pytest.mark.parametrize(("kind", "metrics"), [("binary", 5), ("numeric", 4), ("classes", 2)])
def test_without_noise_an_evaluation_has_the_metrics_of_scikit_learn_on_the_test_rows(kind, metrics):
    study, model = sample(kind)
    found, test = run(study, "evaluate", model, honest=NO_NOISE), concatenated([one.test for one in study.shards])
    assert found["metrics"] == pytest.approx(exact_metrics(model, test), abs=1e-3)
    assert (found["rows_used"], len(found["metrics"])) == (len(test), metrics)


def test_each_person_counts_once():
    study = clinic(300)
    expected = run(study, "describe", honest=NO_NOISE)
    for index, shard in enumerate(study.shards):
        data = replace(all_records(shard), units=np.arange(100, dtype=np.uint64))
        study.shards[index] = replace(shard, train=data, test=data.take(np.repeat(np.arange(10), 7)))
    assert run(study, "describe", honest=NO_NOISE)["variables"][1]["levels"][0]["share"] == pytest.approx(
        expected["variables"][1]["levels"][0]["share"]
    )
    assert run(study, "describe", honest=NO_NOISE)["rows_used"] == expected["rows_used"] == 300


@pytest.mark.parametrize("kind", ["describe", "binary", "numeric", "classes"])
def test_noise_intervals_cover_the_exact_values_and_are_not_needlessly_wide(kind):
    covered, trials = defaultdict(list), 100
    study, model = (clinic(), {}) if kind == "describe" else sample(kind)
    exact = (
        table_of(study) if kind == "describe" else exact_metrics(model, concatenated([s.test for s in study.shards]))
    )
    for seed in range(trials):
        found = run(study, "describe" if kind == "describe" else "evaluate", model, seed=seed)
        for name, value, (low, high), true, _ in (evaluation_figures if model else description_figures)(found, exact):
            covered[name].append((low <= true <= high, abs(value - true) < (high - low) / 8))
    assert len(covered) > 1
    for name, results in covered.items():
        inside, in_middle_quarter = np.mean(results, axis=0)
        assert (len(results) >= trials, inside >= 0.9, in_middle_quarter < 0.6) == (True, True, True), name


def test_calibration_intervals_cover_the_groups_rates_without_noise():
    (study, model), covered = sample("binary"), []
    engine, draw = PrivateEngine(private_task("evaluate", study.schema)), np.random.default_rng(0)

    def summed(number, state):
        statistics = [engine.statistic(RoundStart(number, model, state), shard) for shard in study.shards]
        return sum(one.values for one in statistics), statistics[0].sensitivity

    def groups(second):
        found = {"metrics": {}, "intervals": {}, "notes": [], "calibration": []}
        engine.analyses[0].report(found, engine.measurements(State((3, 3), (first, (second, 16.0))))[0])
        return found["calibration"]

    first = (summed(1, b"")[0], 32.0)
    values, sensitivity = summed(2, State((3,), (first,)).to_bytes())
    exact = groups(values)
    for _ in range(100):
        for noisy, true in zip(groups(values + 4 * sensitivity * draw.normal(size=len(values))), exact, strict=True):
            covered.append([low <= true[key] <= high for key, (low, high) in noisy["intervals"].items()])
    assert len(exact) > 4
    assert np.mean(covered, axis=0) == pytest.approx([0.96] * 3, abs=0.03)


@pytest.mark.parametrize("kind", ["describe", "binary", "numeric"])
@pytest.mark.parametrize("rows", [6, 300])
def test_figures_that_are_all_noise_are_withheld_and_none_is_impossible(kind, rows):
    study, model = (clinic(rows), {}) if kind == "describe" else sample(kind, rows)
    for seed in range(20):
        found = run(study, "evaluate" if model else "describe", model, epsilon=0.5, seed=seed)
        text = str([summary(found), result_tables(found)])
        assert found["status"] == "finished"
        assert 0 <= found["intervals"]["rows_used"][0] <= found["rows_used"] <= found["intervals"]["rows_used"][1]
        assert "too noisy" in text or rows > 6
        assert not (rows == 6 and (found["metrics"] or found["calibration"]))
        for variable in found["variables"]:
            assert variable["mean"] is None or rows > 6
            for part in (variable, *variable["levels"], *variable["histogram"]):
                assert 0 <= part["rows"] <= found["rows_used"]
                assert 0 <= (part.get("share") or 0) <= 1


def test_a_column_far_from_its_schemas_centre_has_no_mean_and_the_note_says_why():
    study = clinic()
    study.schema = replace(study.schema, columns=(NumberColumn(name="age"), *study.schema.columns[1:]))
    study.shards = [replace(shard, schema=study.schema.to_bytes()) for shard in study.shards]
    found = run(study, "describe")
    assert (found["variables"][0]["mean"], found["variables"][0]["is_withheld"]) == (None, True)
    assert "values of age lie outside -4 to 4, so its mean and SD are withheld" in found["notes"][1]


@pytest.mark.parametrize(
    ("value", "interval", "text"),
    [
        (0.79312, [0.7712, 0.8151], "0.79 (0.77 to 0.82)"),
        (71.4321, [71.401, 71.463], "71.43 (71.40 to 71.47)"),
        (206_855.8, [201_000, 212_700], "207,000 (201,000 to 213,000)"),
        (-0.0001, [-0.3, 0.3], "0.0 (-0.3 to 0.3)"),
    ],
)
def test_a_figure_has_no_more_digits_than_its_interval_supports(value, interval, text):
    assert estimate_text(value, interval) == text


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"method": "logistic"}, "noise would invalidate the standard errors of logistic"),
        ({"rounds": 4}, "in exactly 1 round: leave out rounds"),
        ({"report_times": (30.0,)}, "no survival curves"),
    ],
)
def test_settings_that_noise_rules_out_are_refused(changes, reason):
    with pytest.raises(UnsupportedTaskError, match=reason):
        PrivateEngine(replace(private_task("describe", clinic(30).schema), **changes))


@pytest.mark.parametrize("state", [b"[", b"[]", b'{"rounds":[{"sums":[1],"variance":1}],"sites":[3]}'])
def test_a_site_sends_nothing_for_a_malformed_state(state):
    study, model = sample("binary", 30)
    with pytest.raises(DatasetError, match="chain verify"):
        PrivateEngine(private_task("evaluate", study.schema)).statistic(RoundStart(2, model, state), study.shards[0])


def test_an_evaluation_whose_rounds_have_different_cohorts_has_no_result():
    task = private_task("evaluate", sample("binary", 30)[0].schema)
    state = State((4, 3), ((np.zeros(PrivateEngine(task).length), 1.0),) * 2)
    assert findings(task, state.to_bytes())["failure"] == "cohort_changed"


def planned(study, *analyses, **common):
    """The study as a registered table without a target, and a private task with this plan."""
    schema = Schema(target="", classes=(), columns=study.schema.columns)
    plan = build_plan([{"analysis": "describe", **common, **one} for one in analyses], schema)
    shards = [replace(shard, schema=schema.to_bytes()) for shard in study.shards]
    return replace(private_task("describe", schema), plan=plan.to_bytes()), shards


def test_a_feasibility_count_spends_the_whole_budget_on_one_number():
    study = clinic()
    task, shards = planned(study, {"subset": "age > 80 and rhythm == af", "columns": []})
    exact = np.count_nonzero((table_of(study)[:, 0] > 80) & (table_of(study)[:, 1] == 0))
    counts = [simulate(task, shards, {}, 1, seed)[0] for seed in range(100)]
    deviation = (3 / cost_at(1, DELTA)) ** 0.5
    assert (PrivateEngine(task).length, counts[0]["variables"]) == (1, [])
    assert np.std([found["rows_used"] - exact for found in counts]) == pytest.approx(deviation, rel=0.2)
    assert np.mean([found["rows_used"] for found in counts]) == pytest.approx(exact, abs=2)
    assert np.ptp(counts[0]["intervals"]["rows_used"]) == pytest.approx(2 * 1.96 * deviation, abs=2)


def test_the_analyses_of_a_plan_and_their_levels_divide_the_budget():
    study = clinic()
    task, shards = planned(study, {"name": "all"}, {"name": "each", "by": "rhythm"}, columns=[])
    statistic = PrivateEngine(task).statistic(RoundStart(1, {}), shards[0])
    assert statistic.sensitivity == pytest.approx([2] * 4, rel=1e-5)
    found = simulate(task, shards, {}, 1, 0, NO_NOISE)
    levels = [("each", name, np.sum(table_of(study)[:, 1] == at)) for at, name in enumerate(["af", "paced", "sinus"])]
    assert [(one["name"], one["level"], one["rows_used"]) for one in found] == [("all", None, 3000), *levels]


def test_a_subset_without_rows_gives_a_result_like_any_other():
    task, shards = planned(clinic(), {"subset": "age > 500", "columns": ["age"], "outcome": "rhythm", "event": ["af"]})
    [found] = simulate(task, shards, {}, 1, 0)
    assert (found["status"], found["intervals"]["rows_used"][0]) == ("finished", 0)
    assert "The number of persons is within the noise: there may be none." in found["notes"]


def test_a_plan_with_a_regression_takes_no_epsilon():
    task, _ = planned(clinic(30), {}, {"analysis": "linear", "outcome": "age", "formula": "rhythm"})
    with pytest.raises(UnsupportedTaskError, match="standard errors of linear: remove epsilon, or that analysis"):
        PrivateEngine(task)
