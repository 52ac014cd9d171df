"""Boosted trees on untidy tables, against scikit-learn's boosting on the pooled raw values."""

import hashlib
from dataclasses import replace

import numpy as np
import pytest
from sklearn.metrics import roc_auc_score

from benchmarks.trees import engine_of, pooled_boosting, run_task
from bflnode.fl.data.samples import Shard
from bflnode.fl.models.forest import forest_outputs
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.sums.trees.grid import cell_edges
from bflnode.fl.sums.trees.histograms import probabilities
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tables.views.roles import Roles, with_indicators, with_roles
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, export_program, with_description
from tests.fl.sums.trees.test_trees import encode, schema_of
from tests.fl.sums.untidy import untidy_table
from tests.fl.tables.tables import table_of

NAMES = ("age", "load", "assay", "titre", "stage", "smoker", "marker", "albumin", "ferritin", "ward", "ill")
CHANGES = [("smoker", np.nan), ("smoker", 1), ("titre", 2), ("titre", 20), ("ferritin", np.nan), ("ferritin", 150)]
WIDE = [
    NumberColumn(name="x", centre=centre, scale=50_000, transform=transform)
    for centre in (0, 25_000)
    for transform in ("", "asinh")
]


def rows_of(table, rows=slice(None)):
    return table_of(**{name: [None if cell == "" else cell for cell in table[name][rows].tolist()] for name in NAMES})


def risks(model, data):
    return probabilities(forest_outputs(model, data.inputs))[1]


def unlabelled(schema, values):
    return encode(schema, np.array(values, float).reshape(len(values), -1), np.zeros(len(values)))


def fit(schema, values, is_ill, version=2):
    data = encode(schema, values.reshape(len(values), -1).astype(float), 3.0 * is_ill)
    engine = engine_of(schema, 12, 2, version)
    *_, last = run_task(engine, [Shard(data, data)])
    return engine, last.model


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_risks_agree_with_scikit_learn(seed):
    table = untidy_table(seed, 8000)
    own = [rows_of(table, table["site"] == site) for site in range(4)]
    schema = with_roles(with_indicators(drafted(own[0], "").schema), Roles("ill"))
    unseen = untidy_table(seed + 6, 2000)
    test = encoded(rows_of(unseen), schema)
    sites = [Shard(encoded(one, schema), test) for one in own]
    *_, last = run_task(engine_of(schema, 40, 3), sites)

    values = np.tile(test.exact[:, : len(schema.columns)], (1 + len(CHANGES), 1, 1))
    for changed, (name, value) in zip(values[1:], CHANGES, strict=True):
        changed[:, NAMES.index(name)] = value
    patients = unlabelled(schema, np.concatenate(values))
    ours = risks(last.model, patients).reshape(len(values), -1)
    theirs = pooled_boosting(schema, [replace(sites[0], test=patients), *sites[1:]])[0][:, 1].reshape(ours.shape)
    assert roc_auc_score(test.labels, ours[0]) > roc_auc_score(test.labels, theirs[0]) - 0.01
    assert ours.mean(axis=1) == pytest.approx(theirs.mean(axis=1), abs=0.05)


@pytest.mark.parametrize(("levels", "unseen"), [("ny", np.nan), ("nyz", 2)])
@pytest.mark.parametrize("version", [1, 2])
def test_an_unseen_value_follows_the_majority_from_version_2(levels, unseen, version):
    schema, is_rare = schema_of(2, (CategoryColumn(name="x", levels=tuple(levels)),)), np.arange(1000) < 80
    _, model = fit(schema, is_rare, is_rare, version)
    usual, rare, found = risks(model, unlabelled(schema, [0, 1, unseen]))
    assert rare > usual + 0.5
    assert (found == usual) == (version == 2)


def wide_values(shape):
    return np.round(10 ** np.random.default_rng(0).uniform(0, 5, shape), 1)


@pytest.mark.parametrize("column", WIDE)
@pytest.mark.parametrize("sign", [1, -1])
def test_small_values_of_a_wide_range_are_told_apart(column, sign):
    schema, values = schema_of(2, (replace(column, centre=sign * column.centre),)), wide_values(2000)
    low, high = risks(fit(schema, sign * values, values > 10)[1], unlabelled(schema, [sign * 8, sign * 12]))
    assert high - low > 0.8


def test_a_larger_clip_lets_trees_split_the_tail():
    schema, values = replace(schema_of(2, (NumberColumn(name="x"),)), clip=1e5), wide_values(2000)
    low, high = risks(fit(schema, values, values > 1000)[1], unlabelled(schema, [800, 1200]))
    assert high - low > 0.8


def test_the_grid_has_the_same_bits_on_every_machine():
    extreme = [replace(one, centre=size, scale=1 / size) for one in WIDE[:2] for size in (1e300, 1e-160)]
    edges = np.array([cell_edges(column) for column in (*WIDE, *extreme)], "<f8")
    assert (np.diff(edges) >= 0).all()
    assert hashlib.sha256(edges.tobytes()).hexdigest()[:16] == "4bb4e1796f852dd8"


@pytest.mark.slow
def test_an_exported_model_has_the_same_small_bins():
    runtime = pytest.importorskip("onnxruntime")
    schema = with_indicators(schema_of(2, tuple(replace(one, name=f"x{at}") for at, one in enumerate(WIDE))))
    values = wide_values((2000, 4))
    values[::30, 0] = np.nan
    engine, model = fit(schema, values, (values > 10).all(axis=1))
    weights = serialize(model)
    about = ModelDescription(content_id(weights), engine.network.id, schema.class_names, schema.to_bytes().decode())
    session = runtime.InferenceSession(export_program(with_description(weights, about), "onnx"))
    (found,) = session.run(None, {"input": values.astype(np.float32)})
    assert found[:, 1] == pytest.approx(risks(model, unlabelled(schema, values)), abs=1e-4)
