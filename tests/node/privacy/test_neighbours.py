"""Whatever a requester chooses, a private job succeeds on neighbouring tables, and differs by at most its sensitivity.

Each seed draws a schema and weights with extreme values. The tables grow by one person at a time, from an empty view.
"""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.analyses.private.engine import State
from bflnode.fl.analyses.private.predictions import held_out_predictions
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.dp.accounting import CLIP, noisy_count
from bflnode.fl.engines import engine_for
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.linkage.row_matching import without_rows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.forest import BLOCK_ROWS
from bflnode.fl.scoring.site_metric import metric_bound
from bflnode.fl.sums.class_means.engine import MAX_STATE_VALUE, ClassMeansEngine
from bflnode.fl.sums.engine import RoundStart, UnsupportedTaskError
from bflnode.fl.sums.gam.budget import MIN_ROUNDS
from bflnode.fl.sums.newton.state import MAX_MAGNITUDE
from bflnode.fl.sums.newton.step import initial_state
from bflnode.fl.sums.ring import Total
from bflnode.fl.sums.site_vector import parse_statistic, serialize_statistic
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import derivation
from bflnode.fl.tables.views.rows import view_of
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.ingest.datasets import summary
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.ledger import RELEASES, Event
from bflnode.node.privacy.output_classes import OUTPUT_CLASSES, OutputClass
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.workers.jobs import Noise, ScoreJob, TrainJob
from bflnode.node.workers.learners import learner_for, run_score
from tests.consensus.economy.contract_harness import ORDER, TERMS

from .consortium import Site

SEEDS = range(18)
FILTERING_SEEDS = SEEDS[12:]
NUMBERS = tuple(f"x{index}" for index in range(8))
DICTIONARY = Schema.from_document(
    {"version": 2, "columns": {name: {} for name in (*NUMBERS, "stay")} | {"ward": {"levels": list("abcd")}}}
)


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    """Registered tables that differ from the previous one by one person. No view has a row of the first one."""
    rng, rows = np.random.default_rng(0), []
    for person in range(14):
        for _ in range(rng.choice([1, 1, 5])):
            values = rng.choice(["", "0", "5", "83.5", "-7", "1e15", "-1e15"], 5).tolist()
            numbers = dict(zip(NUMBERS, values[:4] * 2, strict=True))
            rows.append({"id": f"p{person}", **numbers, "stay": values[4], "ward": rng.choice(list("abc"))})
    rows += [{**rows[0], "id": f"q{person}", "stay": "", "ward": "d"} for person in range(4)]
    site = Site(None, 0, tmp_path_factory.mktemp("home"), rows)
    site.add(DICTIONARY, unit="id")
    table = site.gate.store.load("trial")
    units = np.concatenate([table.train.units, table.test.units])
    wards = np.concatenate([table.train.exact, table.test.exact])[:, len(NUMBERS) + 1]
    people = list(dict.fromkeys(units[wards != 3]))
    assert len(set(people) & set(table.test.units)) > 1
    return [without_rows(table, np.isin(units, people[count:])) for count in range(len(people) + 1)]


def extreme_schema(rng, classes):
    def number():
        return {"centre": rng.choice([0, 0, 83.45, -1e308]), "scale": rng.choice([5e-324, 1e-45, 1e-3, 1, 1e30])}

    columns = [number() | {"transform": str(rng.choice(["", "", "asinh"]))} for _ in range(4)]
    roles = {"target": "ward", "classes": {name: [name] for name in "abc"[:classes]}}
    if classes == 1:
        roles = {"target": "stay", "numeric_target": {"scale": rng.choice([1e-45, 1, 1e30])}}
    inputs = {"clip": rng.choice([5, 9e3, 1e38, 1e300, 1e300]), "columns": dict(zip(NUMBERS, columns * 2, strict=True))}
    return Schema.from_document({"version": 2, **roles, **inputs})


def filtering_schema(rng, classes):
    """Bounds, missing value codes, merged levels and narrow classes, which select single people."""
    filters = [{"low": 83.4, "high": 83.6}, {"missing": [0, 5, -7, 1e15]}, {"high": -1e14}]
    columns = {
        name: {**chosen, "indicator": True, "scale": rng.choice([1e-45, 1, 1e30])}
        for name, chosen in zip(NUMBERS, rng.permutation(filters), strict=False)
    }
    columns["ward"] = {"levels": ["a", str(rng.choice(["b", "other"]))], "indicator": True}
    ranges = {"low": {"below": 1}, "narrow": {"at_least": 83, "below": 84}, "huge": {"at_least": 1e14}}
    roles = {"classes": dict(list(ranges.items())[:classes])} if classes > 1 else {"numeric_target": {"low": 1}}
    return Schema.from_document({"version": 2, "target": "stay", **roles, "clip": 1e300, "columns": columns})


def drawn_schema(seed, rng, classes):
    return (filtering_schema if seed in FILTERING_SEEDS else extreme_schema)(rng, classes)


def extreme_model(rng, name, classes):
    """The second half of the inputs repeats the first, and its weights cancel those of the first."""
    network = architecture(f"{name}/1x1x{len(NUMBERS)}/{classes}" + "/2x2" * (name == "trees"))
    tensors, size = {}, rng.choice([1, 1e6, 3e38])
    for key, like in parse(network.initial_weights(0), network.table).items():
        drawn = rng.uniform(-size, size, like.shape) if like.dtype == np.float32 else rng.integers(-9, 9, like.shape)
        if like.shape[-1] == len(NUMBERS):
            drawn[..., 4:] = -drawn[..., :4]
        tensors[key] = drawn.astype(like.dtype)
    return network, tensors


def private_task(method, architecture_id, **settings):
    return SumTask(method=method, architecture_id=architecture_id, is_private=True, **settings)


def views(tables, schema):
    return [view_of(table, derivation(DICTIONARY, schema)) for table in tables]


def largest_step(vectors):
    return np.linalg.norm(np.diff(vectors, axis=0), axis=1).max()


def scaled_sums(engine, start, view):
    statistic = parse_statistic(serialize_statistic(engine.statistic(start, view)))
    is_used = statistic.sensitivity > 0
    return statistic.values[is_used] / statistic.sensitivity[is_used]


def job_files(folder, tensors, shard):
    (folder / "model").write_bytes(serialize(tensors))
    save_shard(folder / "data.npz", shard)
    return str(folder / "model"), str(folder / "data.npz")


def report_sums(folder, network, tensors, shard, metric="accuracy"):
    score = run_score(ScoreJob(network.id, *job_files(folder, tensors, shard), metric, is_private=True), 1)
    assert not score.obstacle
    share = score.value / metric_bound(metric, network.classes)
    return score.samples * np.array([share, 1 - share])


@pytest.mark.parametrize("name", ["linear", "splines"])
def test_newtons_method(tables, name):
    for seed in SEEDS:
        rng, classes = np.random.default_rng(seed), 1 + seed % 3
        schema = drawn_schema(seed, rng, classes)
        task = private_task("newton", f"{name}/1x1x8/{classes}", schema=schema.to_bytes(), rounds=2)
        engine = engine_for(replace(task, version=2 - seed % 2))
        state = initial_state(engine.design)
        point = rng.uniform(-1, 1, state.point.shape) * rng.choice([0, 1, MAX_MAGNITUDE])
        start = RoundStart(2, {}, replace(state, point=point).to_bytes())
        assert largest_step([scaled_sums(engine, start, view) for view in views(tables, schema)]) <= 1, seed


def test_gam(tables):
    """The states follow from one table's sums, as if many sites had sent them. Its own tests also forge states."""
    for seed in SEEDS[:3]:
        classes = 1 + seed % 3
        schema = drawn_schema(seed, np.random.default_rng(seed), classes)
        task = private_task("gam", f"gam/1x1x8/{classes}", schema=schema.to_bytes(), rounds=MIN_ROUNDS, version=2)
        engine = engine_for(task)
        neighbours, state = views(tables, schema), b""
        for number in range(1, MIN_ROUNDS + 1):
            start = RoundStart(number, {}, state)
            assert largest_step([scaled_sums(engine, start, view) for view in neighbours]) <= 1, (seed, number)
            state = engine.advance(start, Total(100 * engine.statistic(start, neighbours[-1]).values, 3, 1.0)).state


@pytest.mark.parametrize("name", ["linear", "splines", "mlp", "trees", "gam"])
def test_evaluate(tables, name):
    for seed in SEEDS:
        rng, classes = np.random.default_rng(seed), max(1 + seed % 3, 2 * (name == "mlp"))
        schema, (network, tensors) = drawn_schema(seed, rng, classes), extreme_model(rng, name, classes)
        task = private_task("evaluate", network.id, schema=schema.to_bytes(), rounds=2, version=2)
        engine = engine_for(task)
        state = State((3,), ((rng.normal(0, 100, engine.length), 1.0),))
        start = RoundStart(2, tensors, state.to_bytes()) if seed % 2 else RoundStart(1, tensors, b"")
        assert largest_step([scaled_sums(engine, start, view) for view in views(tables, schema)]) <= 1, seed


def test_describe(tables):
    steps = []
    for seed in SEEDS:
        classes = 1 + seed % 3
        schema = drawn_schema(seed, np.random.default_rng(seed), classes)
        task = private_task("describe", f"linear/1x1x8/{classes}", schema=schema.to_bytes(), version=2)
        try:
            engine = engine_for(replace(task, columns=(0,)))
        except UnsupportedTaskError:  # follows from the schema alone
            continue
        start = RoundStart(1, {}, b"")
        steps.append(largest_step([scaled_sums(engine, start, view) for view in views(tables, schema)]))
    assert 0 < max(steps) <= 1


def test_a_plan_with_subsets_and_groups(tables):
    subsets = ["x0 > 83 and x0 < 84", "stay > 1e14", "x1 < -1e15", "ward == a and x2 <= 0"]
    options = [{}, {"by": "ward"}, {"outcome": "ward", "event": ["a"]}, {"outcome": "stay"}]
    for seed in SEEDS[:6]:
        rng = np.random.default_rng(seed)
        analyses = [
            {"analysis": "describe", "name": name, "subset": str(rng.choice(subsets)), **rng.choice(options)}
            | {"columns": list(NUMBERS[: rng.integers(3)])}
            for name in ("one", "two", "three")
        ]
        settings = {"schema": DICTIONARY.to_bytes(), "plan": build_plan(analyses, DICTIONARY).to_bytes()}
        engine = engine_for(private_task("describe", f"linear/1x1x{DICTIONARY.features}/1", version=2, **settings))
        sums = [scaled_sums(engine, RoundStart(1, {}, b""), view) for view in views(tables, DICTIONARY)]
        assert 0 < largest_step(sums) <= 1, seed


@pytest.mark.parametrize("number", [1, 2, 3])
def test_class_means(tables, number):
    """The views stand for embeddings, which the engine must bound whatever their length."""
    for seed in SEEDS:
        rng, classes = np.random.default_rng(seed), 2 + seed % 2
        schema, engine = drawn_schema(seed, rng, classes), ClassMeansEngine(classes, len(NUMBERS))
        state = rng.uniform(-1, 1, ((0, 1, 1 + classes)[number - 1], len(NUMBERS)))
        state *= rng.choice([0, 1e-300, 1, MAX_STATE_VALUE], (len(state), 1))
        start = RoundStart(number, {}, state.astype("<f8").tobytes())
        assert largest_step([scaled_sums(engine, start, view) for view in views(tables, schema)]) <= 1, seed


def test_the_registered_count(tables, tmp_path):
    """The count is cut off below, so the noise of one of the secrets has to lift it above that floor."""
    for seed in SEEDS[::4]:
        schema, counts = drawn_schema(seed, np.random.default_rng(seed), 1 + seed % 3), []
        for number, view in enumerate(views(tables, schema)):
            save_shard(path := tmp_path / f"{seed}-{number}.npz", view)
            counts.append([noisy_count(summary(path).units, 1e-6, bytes([secret])) for secret in range(8)])
        assert np.abs(np.diff(counts, axis=0)).max() == 1, seed


@pytest.mark.slow
@pytest.mark.parametrize("name", ["linear", "splines", "mlp"])
def test_select(tables, tmp_path, name):
    for seed in SEEDS:
        rng, classes = np.random.default_rng(seed), 2 + seed % 2
        schema, model = drawn_schema(seed, rng, classes), extreme_model(rng, name, classes)
        metric = rng.choice(["accuracy", "loss"])
        reports = [report_sums(tmp_path, *model, view, metric) for view in views(tables, schema)]
        assert not reports[0].any()
        assert largest_step(reports) <= 1 + 1e-9, seed


@pytest.mark.slow
@pytest.mark.parametrize("name", ["linear", "mlp"])
def test_dp_sgd(tables, tmp_path, name):
    rate = 1e9  # a step dwarfs the rounding of the weights
    for seed in SEEDS[::2]:
        rng, classes = np.random.default_rng(seed), 2 + seed % 4 // 2
        schema, (network, tensors) = drawn_schema(seed, rng, classes), extreme_model(rng, name, classes)
        models = []
        for view in views(tables, schema):
            files = (*job_files(tmp_path, tensors, view), str(tmp_path / "trained"))
            job = TrainJob(network.id, *files, epochs=1, batch_size=1, learning_rate=rate, seed=0, device="cpu")
            learner_for(job).train(replace(job, noise=Noise(0.0, b"", count=1)), lambda *_: None, 1)
            trained = parse(Path(job.output_path).read_bytes(), network.table)
            models.append(np.concatenate([one.ravel() for one in trained.values()], dtype=np.float64))
        assert largest_step(models) <= 1.001 * rate * CLIP, seed


@pytest.mark.slow
@pytest.mark.parametrize("name", ["linear", "mlp"])
def test_dp_sgd_gives_a_finite_model_with_any_settings(tables, tmp_path, name):
    for seed in SEEDS[::3]:
        rng = np.random.default_rng(seed)
        schema, (network, tensors) = drawn_schema(seed, rng, 2), extreme_model(rng, name, 2)
        rate, noise = rng.choice([1e-6, 1e13]), Noise(rng.choice([1e-9, 1e9]), b"secret", count=10)
        for view in views(tables[::4], schema):
            files = (*job_files(tmp_path, tensors, view), str(tmp_path / "trained"))
            job = TrainJob(network.id, *files, epochs=4, batch_size=1, learning_rate=rate, seed=0, device="cpu")
            learner_for(job).train(replace(job, noise=noise), lambda *_: None, 1)
            trained = parse(Path(job.output_path).read_bytes(), network.table)
            assert all(np.isfinite(tensor).all() for tensor in trained.values()), seed


def test_a_private_task_gets_no_label_report(tmp_path):
    """The report has no noise, so the gate refuses it whatever the data is."""
    gate = Site(None, 0, tmp_path, []).gate
    store_dataset(gate.store, GateContext(), "trial", equal_rows(20, 2))
    task = TaskView(bytes([1]) * 32, ORDER, replace(TERMS, epsilon_milli=1000))
    with pytest.raises(PolicyError, match="no report of the label check"):
        gate.release(GateContext(tasks=(task,)), task, gate.store.describe(Event.LABEL_CHECK, "trial"))


CASES = {
    "gradient": test_dp_sgd,
    "newton": test_newtons_method,
    "gam": test_gam,
    "class-means": test_class_means,
    "describe": test_describe,
    "evaluate": test_evaluate,
    Event.COUNT: test_the_registered_count,
    Event.REGISTRATION: test_the_registered_count,
    Event.METRIC: test_select,
    Event.LABEL_CHECK: test_a_private_task_gets_no_label_report,
}
"""The update of each kind of private task, and the outputs that the kinds share."""


def test_every_private_output_has_a_case():
    updates = {kind for (kind, _), declared in OUTPUT_CLASSES.items() if declared is OutputClass.PRIVATE}
    shared = RELEASES - {Event.MODEL, Event.MASKED, Event.PROBE}  # the updates, and raw samples, which are open
    assert updates | shared == CASES.keys()


def equal_rows(count, inputs):
    data = LabelledData(np.full((count, 1, 1, inputs), 5, np.float32), np.zeros(count, np.int64), ("no", "yes"))
    return Shard(data, data)


@pytest.mark.parametrize("name", ["linear", "mlp"])
def test_the_number_of_rows_does_not_change_how_a_prediction_is_rounded(tmp_path, name):
    network, rng = architecture(f"{name}/1x1x24/2"), np.random.default_rng(0)
    tensors = dict(parse(network.initial_weights(0), network.table))
    [first] = (key for key, tensor in tensors.items() if tensor.shape[1:] == (24,))
    half = rng.normal(0, 1e6, (len(tensors[first]), 12)).astype(np.float32)
    tensors[first] = np.hstack([half, -half])
    counts = (*range(1, 20), 255, 256, 257)
    means = [report_sums(tmp_path, network, tensors, equal_rows(count, 24), "loss")[0] / count for count in counts]
    assert means == pytest.approx([means[0]] * len(counts))


def test_the_number_of_rows_does_not_decide_where_trees_send_an_overflow():
    network = architecture("trees/1x1x2/2/1x1")
    tensors = {key: np.zeros_like(like) for key, like in parse(network.initial_weights(0), network.table).items()}
    tensors["inputs.weight"][:] = 3e38, -3e38
    tensors["splits.right"][..., 1] = -1
    tensors["leaves"][0, :, 0] = tensors["decision.weight"][:, 0] = -1, 1
    engine = engine_for(private_task("evaluate", network.id, rounds=2, version=2))
    shards = (equal_rows(count, 2) for count in (BLOCK_ROWS - 1, BLOCK_ROWS))
    assert largest_step([scaled_sums(engine, RoundStart(1, tensors, b""), shard) for shard in shards]) <= 1


def test_a_single_wide_row_is_rounded_as_it_is_among_others():
    network, rng = architecture("splines/1x1x2000/1"), np.random.default_rng(0)
    shapes = parse(network.initial_weights(0), network.table)
    tensors = {key: rng.normal(size=like.shape).astype(np.float32) for key, like in shapes.items()}
    data = LabelledData(rng.random((5, 1, 1, 2000), np.float32), np.zeros(5, np.int64), ("stay",))
    alone = [held_out_predictions(network, tensors, Shard(data, data.take([row])))[0] for row in range(5)]
    assert np.array_equal(np.concatenate(alone), held_out_predictions(network, tensors, Shard(data, data))[0])
