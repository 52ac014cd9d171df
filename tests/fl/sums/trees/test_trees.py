"""Boosted trees from the sites' rows to the exported model, without a network."""

import hashlib
import json
import math
import subprocess
import sys
from dataclasses import replace
from functools import cache
from unittest.mock import Mock

import numpy as np
import pytest

from benchmarks.trees import engine_of, mean_score, pooled_boosting, run_task, trees_score
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.forest import DEFAULT_LEARNING_RATE, Forest, forest_outputs, importances
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.trees import grid, histograms
from bflnode.fl.sums.trees.layout import Layout
from bflnode.fl.sums.trees.splits import RIDGE
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, export_program, load_model, with_description

COLUMNS = (
    NumberColumn(name="age", centre=50, scale=10),
    NumberColumn(name="dose", centre=0.3, scale=0.2, has_indicator=True),
    NumberColumn(name="cost", centre=100, scale=50, transform="asinh"),
    CategoryColumn(name="sex", levels=("f", "m"), has_indicator=True),
    CategoryColumn(name="ward", levels=tuple("abcdefg")),
    NumberColumn(name="noise"),
)


def schema_of(classes, columns=COLUMNS):
    if classes == 1:
        target = NumberColumn(name="y", centre=100, scale=20)
        return Schema(target="y", classes=(), columns=columns, numeric_target=target)
    named = tuple(TargetClass(name=str(label), values=(str(label),)) for label in range(classes))
    return Schema(target="y", classes=named, columns=columns)


def encode(schema, values, signal):
    inputs, classes = np.zeros((len(values), 1, 1, schema.features), np.float32), len(schema.class_names)
    for column, part, found in zip(schema.columns, schema.parts, values.T, strict=True):
        fill_inputs(inputs[:, 0, 0, part], column, found, schema.clip)
    labels = np.digitize(signal, np.linspace(0, 3, classes + 1)[1:-1]).astype(np.int64)
    targets = (100 + 10 * signal).astype(np.float32) if classes == 1 else None
    return LabelledData(inputs, labels, schema.class_names, targets=targets, exact=values)


def rows(schema, count, seed):
    """Round values, as people write them. The signal has an interaction, a set of levels, and informative gaps."""
    draw = np.random.default_rng(seed).integers
    ranges = ((20, 80), (0, 100), (0, 5000), (0, 2), (0, 7), (-300, 300))
    values = np.column_stack([draw(*ends, count) for ends in ranges]) / [1, 100, 10, 1, 1, 100]
    values[:, [1, 3, 4]] = np.where(draw(0, 8, (count, 3)), values[:, [1, 3, 4]], np.nan)
    age, dose, cost, sex, ward, _ = values.T
    signal = 1.0 * ((age > 45) & (sex == 1)) + np.isin(ward, (1, 4, 6)) + 2 * np.isnan(dose) + cost / 1000
    return encode(schema, values, signal + draw(-60, 60, count) / 100)


def sites_of(schema, count=400):
    return [Shard(rows(schema, count, seed), rows(schema, count, 10 + seed)) for seed in range(3)]


@cache
def fitted(classes, rounds=12, depth=4):
    schema = schema_of(classes)
    engine, sites = engine_of(schema, rounds, depth), sites_of(schema)
    return engine, sites, list(run_task(engine, sites))


def pooled(sites):
    return np.concatenate([site.train.inputs for site in sites])


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_trees_are_as_good_as_boosting_on_the_pooled_rows(classes):
    schema = schema_of(classes)
    sites = sites_of(schema, 700)
    assert trees_score(engine_of(schema, 30, 4), sites) > mean_score(pooled_boosting(schema, sites), sites) - 0.01


@pytest.mark.parametrize("seed", range(8))
def test_a_stump_is_the_best_of_all_splits_of_the_pooled_rows(seed):
    generator = np.random.default_rng(seed)
    schema = schema_of(1, (NumberColumn(name="x", scale=10, has_indicator=True), COLUMNS[3]))
    values = np.column_stack([generator.integers(-20, 20, 60), generator.integers(0, 2, 60)]).astype(float)
    values[generator.random(60) < 0.2, 0] = np.nan
    data = encode(schema, values, generator.normal(size=60))
    sites = [Shard(data.take(np.arange(first, 60, 3)), data) for first in range(3)]
    *_, last = run_task(engine_of(schema, 2, 1), sites)

    residuals, x = data.targets - data.targets.mean(dtype=float), values[:, 0]
    sides = [values[:, 1] == 1, *((x > cut) | gaps for cut in range(-21, 21) for gaps in (False, np.isnan(x)))]
    best = max(
        (side for side in sides if 5 <= side.sum() <= 55),
        key=lambda side: sum(residuals[part].sum() ** 2 / (part.sum() + RIDGE) for part in (side, ~side)),
    )
    leaves = [DEFAULT_LEARNING_RATE * residuals[part].sum() / (part.sum() + RIDGE) for part in (best, ~best)]
    expected = data.targets.mean(dtype=float) + np.where(best, *leaves)
    assert forest_outputs(last.model, data.inputs)[:, 0] == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_no_leaf_holds_fewer_than_five_rows(classes):
    schema = schema_of(classes)
    sites = sites_of(schema, 60)
    *_, last = run_task(engine_of(schema, 12, 6), sites)
    forest = Forest.of(last.model)
    bins = forest.bins(pooled(sites))
    counts = np.array([np.bincount(forest.nodes(bins, tree, 6), minlength=64) for tree in range(11)])
    assert counts[counts > 0].min() == 5
    assert not forest.leaves[counts == 0].any()


def test_fewer_than_five_rows_leave_no_trace_in_the_predictions():
    schema = schema_of(1)
    sites = sites_of(schema, 1)
    *_, last = run_task(engine_of(schema, 4, 2), sites)
    assert set(forest_outputs(last.model, pooled(sites)).ravel()) == {100}


def test_every_round_after_the_first_finishes_one_tree():
    finished = [int(result.model["leaves"].any(axis=(1, 2)).sum()) for result in fitted(2)[2]]
    assert finished == list(range(12))


@pytest.mark.parametrize("depth", range(1, 9))
def test_the_histograms_of_every_step_fit_into_the_vector(depth):
    layout = Layout(schema_of(3, (*COLUMNS, *(NumberColumn(name=f"x{at}") for at in range(9)))), 12, depth)
    assert max(layout.growths(step)[-1].columns[-1][1].stop for step in range(1, 13)) <= layout.length


def test_a_failed_round_costs_only_the_last_tree():
    engine, sites, results = fitted(2)
    start = RoundStart(9, results[4].model, results[4].state)
    vectors = [ring.encode(engine.statistic(start, site).values).tobytes() for site in sites]
    assert serialize(engine.advance(start, ring.total(vectors, engine.length)).model) == serialize(results[5].model)


def test_a_restarted_site_sends_the_same_vector_and_no_other_task_leaks_into_it():
    engine, sites, results = fitted(3)

    def vector(number, factor=1):
        model = {**results[number].model, "leaves": factor * results[number].model["leaves"]}
        return engine.statistic(RoundStart(number + 2, model, results[number].state), sites[0]).values.tobytes()

    histograms._remembered.clear()
    fresh = vector(7)
    for number, factor in ((3, 1), (9, 1), (6, 2), (7, 2)):
        assert vector(number, factor) != fresh
        assert vector(7) == fresh


@pytest.mark.parametrize("classes", [1, 3])
def test_a_stored_dataset_is_read_again_only_after_it_changes(tmp_path, monkeypatch, classes):
    engine, sites, results = fitted(classes)
    path, load = tmp_path / "shard.npz", Mock(wraps=load_shard)
    monkeypatch.setattr("bflnode.fl.sums.trees.engine.load_shard", load)

    for site, numbers in ((sites[0], (2, 3, 4)), (sites[1], (5, 6))):
        save_shard(path, site)
        for number in numbers:
            start = RoundStart(number + 2, results[number].model, results[number].state)
            assert np.array_equal(engine.stored_statistic(start, path).values, engine.statistic(start, site).values)

    assert load.call_count == 2
    path.unlink()
    with pytest.raises(DatasetError, match="does not exist"):
        engine.stored_statistic(start, path)


@pytest.mark.parametrize(("version", "digest"), [(1, "0df8f55d807df4b6"), (2, "5cd6ba1c3fe00789")])
def test_the_model_has_the_same_bits_on_every_machine(version, digest):
    """A numeric target needs no exp at the sites either, so the whole task is exact."""
    schema = schema_of(1, tuple(replace(one, transform="") if one.name == "cost" else one for one in COLUMNS))
    *_, last = run_task(engine_of(schema, 8, 3, version), sites_of(schema, 200))
    assert hashlib.sha256(serialize(last.model)).hexdigest()[:16] == digest


def test_many_rows_get_the_same_bins_as_few():
    engine, _, results = fitted(2)
    forest, inputs = Forest.of(results[0].model), rows(engine.layout.schema, 20_000, 5).inputs
    inputs[:100, 0, 0, 0] = np.clip(forest.edges[0, :100], -200, 200)
    assert (forest.bins(inputs) == np.hstack([forest.bins(part) for part in np.split(inputs, 4)])).all()


def test_the_logarithm_is_accurate():
    for value in np.geomspace(1e-12, 1, 50):
        assert grid.logarithm(value) == pytest.approx(math.log(value), abs=1e-14)


def test_validators_and_sites_import_no_torch():
    code = "import sys, bflnode.fl.sums.trees.engine, bflnode.fl.serving.site_model; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize("number", [0, 3])
@pytest.mark.parametrize("change", [-1e6, 0.5, 1.0])
def test_impossible_counts_spoil_the_round(number, change):
    engine, sites, results = fitted(2)
    start = RoundStart(number + 1, results[number - 1].model, results[number - 1].state if number else b"")
    values = engine.statistic(start, sites[0]).values
    values[0] += change
    with pytest.raises(ring.SpoiltSumError):
        engine.advance(start, ring.Total(values, 3))


def test_a_dataset_of_another_schema_is_refused():
    with pytest.raises(DatasetError, match="not encoded with the task's schema"):
        fitted(2)[0].statistic(RoundStart(1, {}), fitted(3)[1][0])


def test_the_frequent_levels_of_a_large_category_keep_their_own_bins():
    schema = schema_of(2, (CategoryColumn(name="code", levels=tuple(map(str, range(300)))),))
    codes = np.concatenate([np.arange(300), np.repeat(np.arange(280, 300), 40)])
    data = encode(schema, codes[:, None].astype(float), 3.0 * (codes % 2))
    *_, last = run_task(engine_of(schema, 6, 2), [Shard(data, data)])
    assert (forest_outputs(last.model, data.inputs).argmax(axis=1) == data.labels)[300:].all()


def test_importance_finds_the_column_without_signal():
    ranked = importances(fitted(1)[2][-1].model, [column.name for column in COLUMNS])
    assert (ranked[0].column, ranked[-1].column) == ("dose", "noise")
    assert sum(one.gain for one in ranked) == pytest.approx(1)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_personalisation_moves_the_intercept_towards_the_site(classes):
    engine, sites, results = fitted(classes)
    train, weights = sites[0].train, serialize(results[-1].model)
    shifted = replace(train, labels=train.labels * 0, targets=None if classes > 1 else train.targets + 7)
    model = SiteModel(engine.network, is_newton=True, is_fitted=False)
    change = model.function(weights, shifted)(train.inputs) - model.function(weights)(train.inputs)
    assert np.ptp(change, axis=0).max() < 1e-9
    assert change[0, 0] == pytest.approx(7, abs=1) if classes == 1 else change[0, 0] > 0.5 > 0 > change[0, 1]


def described(classes):
    engine, _, results = fitted(classes)
    schema, weights = engine.layout.schema, serialize(results[-1].model)
    about = ModelDescription(content_id(weights), engine.network.id, schema.class_names, schema.to_bytes().decode())
    return with_description(weights, about), results[-1].model, rows(schema, 3000, 99)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_load_model_predicts_as_the_node(classes):
    import torch

    content, model, data = described(classes)
    loaded = load_model(content, "")
    found = loaded(torch.from_numpy(data.inputs)).detach().numpy()
    assert found == pytest.approx(forest_outputs(model, data.inputs), abs=1e-4)
    assert set(loaded.feature_importance()) == {column.name for column in COLUMNS}


@pytest.mark.slow
def test_onnxruntime_predicts_as_the_node_from_raw_values():
    runtime = pytest.importorskip("onnxruntime")
    content, model, data = described(3)
    session = runtime.InferenceSession(export_program(content, "onnx"))
    about = json.loads(session.get_modelmeta().custom_metadata_map["about"])
    assert about["column_names"] == [column.name for column in COLUMNS]
    expected = histograms.probabilities(forest_outputs(model, data.inputs)).T
    for count in (1, len(data)):
        (found,) = session.run(None, {"input": data.exact[:count].astype(np.float32)})
        assert found == pytest.approx(expected[:count], abs=1e-4)


def test_any_finite_tensors_predict_the_same_with_and_without_torch():
    import torch

    network, generator = architecture("trees/1x1x4/3/5x3"), np.random.default_rng(0)
    model = {one.name: generator.integers(-9, 9, one.shape).astype(one.dtype.numpy) for one in network.table.tensors}
    inputs = generator.integers(-2, 3, (50, 1, 1, 4)).astype(np.float32)
    found = network.load(serialize(model))(torch.from_numpy(inputs)).detach().numpy()
    assert (found == forest_outputs(model, inputs)).all()
