"""Numeric targets and survival times, from the schema to stored datasets."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples, serialize_samples
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard, save_shard
from bflnode.fl.data.splitting import all_records, split_by_key
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import UnknownArchitecture, architecture
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaError, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema, schema_text
from bflnode.fl.tensors.weights import InvalidWeights

COLUMNS = (NumberColumn(name="age", centre=60, scale=5), CategoryColumn(name="sex", levels=("f", "m")))
DAYS = NumberColumn(name="days", centre=100, scale=100)
CLASSES = (TargetClass(name="no", values=("0",)), TargetClass(name="yes", values=("1",)))
REGRESSION = Schema(target="days", classes=(), numeric_target=DAYS, columns=COLUMNS, version=2)
SURVIVAL = Schema(target="died", classes=CLASSES, time=DAYS, columns=COLUMNS, version=2)


@pytest.fixture
def table(tmp_path):
    path = tmp_path / "site.csv"
    path.write_text("age,sex,days,died\n60,f,100.1,1\n99,m,30.5,0\n,m,200,1\n55,,,0\n62,f,80,\n")
    return path


@pytest.mark.parametrize(
    "schema", [REGRESSION, SURVIVAL, replace(REGRESSION, numeric_target=NumberColumn(name="days"))]
)
def test_schema_survives_bytes_and_text(schema, tmp_path):
    (tmp_path / "schema.toml").write_text(schema_text(schema))
    assert Schema.from_bytes(schema.to_bytes()) == read_schema(tmp_path / "schema.toml") == schema


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"numeric_target": {}}, "both classes and numeric_target"),
        ({"time": "days"}, "write an entry such as"),
        ({"time": {"column": "age"}}, "'age' twice"),
        ({"time": {"column": "days", "levels": [1]}}, "numeric column"),
        ({"time": {"column": "days", "transform": "asinh"}}, "not an input"),
        ({"classes": {"a": [0], "b": [1], "c": [2]}}, "needs two classes"),
    ],
)
def test_contradictory_outcomes_are_refused(change, reason):
    with pytest.raises(SchemaError, match=reason):
        Schema.from_document(SURVIVAL.to_document() | change)


def test_survival_data_keeps_unclipped_values_and_times(table):
    site = load_table(table, TableOptions(schema=SURVIVAL))
    expected = [[60, 0, 1, 100.1], [99, 1, 0, 30.5], [np.nan, 1, 1, 200], [55, np.nan, 0, np.nan]]
    np.testing.assert_array_equal(site.data.exact, expected)
    assert (site.dropped, site.data.targets, site.data.inputs[1].ravel().tolist()) == (1, None, [5, 1])


def test_numeric_targets_survive_splitting_and_storage(table, tmp_path):
    shard = split_by_key(load("table", table, LoadOptions(table=TableOptions(schema=REGRESSION))), b"key")
    save_shard(tmp_path / "shard.npz", shard)
    stored, light = load_shard(tmp_path / "shard.npz"), load_shard(tmp_path / "shard.npz", exact=False)
    data = all_records(stored)
    assert (stored.dropped, data.class_names, sorted(data.exact[:, 2])) == (1, ("days",), [30.5, 80, 100.1, 200])
    assert all_records(light).targets.tolist() == data.exact[:, 2].astype(np.float32).tolist()
    assert light.train.exact is None


def test_removing_a_row_moves_no_row_with_equal_inputs_and_another_target():
    data = LabelledData(np.zeros((60, 1, 1, 1), "f4"), np.zeros(60, int), ("y",), targets=np.arange(60, dtype="f4"))
    sides = [split_by_key(Shard(data.take(np.arange(n, 50)), data.take(np.arange(50, 60))), b"k").test for n in (0, 1)]
    assert set(sides[0].targets) - {0} == set(sides[1].targets)


@pytest.mark.parametrize("schema", [REGRESSION, SURVIVAL])
def test_only_prediction_works_without_the_outcome(schema, table):
    table.write_text("age,sex,died\n65,m,1\n")
    assert load_rows(table, schema).inputs.ravel().tolist() == [1, 1]
    with pytest.raises(DatasetError, match="days is not in the file"):
        load_table(table, TableOptions(schema=schema))


def test_negative_survival_time_is_refused(table):
    table.write_text(table.read_text().replace("200", "-2"))
    with pytest.raises(DatasetError, match="negative in 1 row"):
        load_table(table, TableOptions(schema=SURVIVAL))


def test_sample_files_have_targets_exactly_for_regression(table):
    data = load_table(table, TableOptions(schema=REGRESSION)).data
    parsed = parse_samples(serialize_samples(data.inputs, data.labels, data.targets), SampleLimits((1, 1, 2), 1, 4))
    assert (parsed.targets.tolist(), parsed.exact) == (data.targets.tolist(), None)
    for targets, classes in ((None, 1), (data.targets, 2)):
        with pytest.raises(InvalidWeights):
            parse_samples(serialize_samples(data.inputs, data.labels, targets), SampleLimits((1, 1, 2), classes))


def test_only_linear_models_of_rows_have_a_single_output():
    assert architecture("linear/1x1x7/1").classes == 1
    for name in ("mlp/1x1x7/1", "linear/1x8x8/1"):
        with pytest.raises(UnknownArchitecture):
            architecture(name)
