"""A loaded model predicts from tables in memory as from their files, and gives labels and probabilities."""

import csv
import datetime
import io
from decimal import Decimal
from functools import cache

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import torch
from PIL import Image

import bflnode
from benchmarks.trees import engine_of, run_task
from bflnode.fl.data.samples import Shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.serving.blocks import in_blocks
from bflnode.fl.tables.checks.omitted_cells import NOTE
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.prediction_rows import MisfitError
from bflnode.fl.tables.schemas.columns import DATE, CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import derivation
from bflnode.fl.tables.views.rows import view_of
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, with_description
from tests.fl.serving.export.test_graphs import module_of
from tests.node.command_line import complaint, read, run

COLUMNS = (
    NumberColumn(name="age", centre=50, scale=15, has_indicator=True),
    NumberColumn(name="dose", centre=5, scale=2, missing=(99.9,)),
    NumberColumn(name="seen", centre=19_900, scale=100, unit=DATE),
    CategoryColumn(name="stage", levels=("1", "2", "3")),
    CategoryColumn(name="smoker", levels=("FALSE", "TRUE"), has_indicator=True),
    CategoryColumn(name="insured", levels=("0", "1")),
    CategoryColumn(name="zip", levels=("01067", "04109", "80331")),
    CategoryColumn(name="ward", levels=("Süd, alt", "north", "other")),
)
ILL = (TargetClass(name="1", values=("1",)), TargetClass(name="2", values=("2",)))
SCHEMA = Schema(target="ill", classes=ILL, columns=COLUMNS, version=2)
NUMERIC = Schema(target="ill", classes=(), columns=COLUMNS, version=2, numeric_target=NumberColumn(name="ill"))

NUMBERS = [(float, "float64"), (float, "float32"), (float, "Float32"), (Decimal, object), (str, "string")]
INTEGERS = [*NUMBERS, (int, "Int64"), (int, "int64[pyarrow]"), (np.int32, object), (int, "category")]
FORMS = {
    "age": INTEGERS,
    "dose": NUMBERS,
    "seen": [
        *((pd.Timestamp, dtype) for dtype in ("datetime64[ns]", "datetime64[s]", "datetime64[ns, Asia/Tokyo]")),
        *((parse, object) for parse in (datetime.date.fromisoformat, np.datetime64, str)),
    ],
    "stage": INTEGERS,
    "smoker": [("TRUE".__eq__, dtype) for dtype in ("boolean", object, "category", "float64")],
    "insured": [*INTEGERS, ("1".__eq__, "boolean")],
    "zip": INTEGERS,
    "ward": [(str, dtype) for dtype in (object, "string", "category")],
}
"""For each column, the ways in which a program may hold its cells: a conversion and a dtype."""


def write_patients(path, count, random):
    """Write the file without pandas, and return its cells by column."""
    cells = {
        "age": random.integers(20, 80, count),
        "dose": np.where(random.random(count) < 0.1, 99.9, random.uniform(1, 9, count).round(3)),
        "seen": np.datetime64("2024-01-01") + random.integers(0, 365, count),
        **{column.name: random.choice(column.levels, count) for column in COLUMNS[3:]},
    }
    is_empty, ill = random.random(count) < 0.05, 1 + (cells["age"] > 50)
    cells = {
        name: np.where(is_empty | (random.random(count) < 0.1), "", one.astype(str)) for name, one in cells.items()
    }
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([[*cells, "ill"], *zip(*cells.values(), ill, strict=True)])
    return {name: one.tolist() for name, one in cells.items()}


def untidy_frame(cells, random):
    frame = pd.DataFrame()
    for name in random.permutation(list(cells)).tolist():
        parse, dtype = FORMS[name][random.integers(len(FORMS[name]))]
        gaps = [None, np.nan, pd.NA, pd.NaT] if dtype is object else [None]
        values = [parse(cell) if cell else gaps[random.integers(len(gaps))] for cell in cells[name]]
        frame[name] = pd.Series(values, dtype=dtype)
    frame.insert(0, "remark", "Total")
    frame[7], frame["id"] = [[1, {}]] * len(frame), 2**62
    frame.index = random.integers(-3, 3, len(frame))
    return frame


@cache
def weights_of(identifier):
    return architecture(identifier).dump(module_of(identifier))


def model_file(schema=SCHEMA, identifier="", weights=b"", **metadata):
    identifier = identifier or f"linear/1x1x{schema.features}/{len(schema.class_names)}"
    weights = weights or weights_of(identifier)
    names, text = (schema.class_names, schema.to_bytes().decode()) if schema else (("cat", "dog"), "")
    return with_description(weights, ModelDescription(content_id(weights), identifier, names, text, **metadata))


def trained_trees(path, options):
    site = load_table(path, options)
    engine = engine_of(site.schema, 8, 2)
    *_, last = run_task(engine, [Shard(site.data, site.data)])
    return model_file(site.schema, engine.network.id, serialize(last.model))


@pytest.fixture(scope="module")
def patients(tmp_path_factory):
    write_patients(path := tmp_path_factory.mktemp("patients") / "patients.csv", 300, np.random.default_rng(0))
    return path


@pytest.fixture(scope="module")
def files(patients):
    return model_file(), trained_trees(patients, TableOptions(schema=SCHEMA)), model_file(NUMERIC)


@pytest.mark.parametrize("seed", range(12))
def test_untidy_tables_in_memory_give_the_predictions_of_their_file(seed, files, tmp_path):
    random, path, count = np.random.default_rng(seed), tmp_path / "new.csv", (1, 2, 30, 60)[seed % 4]
    frame = untidy_frame(write_patients(path, count, random), random)
    model = bflnode.load_model(files[seed % 3])
    inputs = model.read(path)
    tables = [
        *(frame, frame.set_index(["ward", "age"]), dict(frame.items()), frame.reset_index().to_dict()),
        *(frame.itertuples(), pd.read_csv(path), pa.table(pd.read_csv(path)), pd.read_csv(path).to_records()),
        csv.DictReader(io.StringIO(path.read_text("utf-8"))),
    ]
    if frame["dose"].dtype in ("float32", "Float32"):  # pandas itself widens 99.9 to 99.90000153 in these two
        del tables[3:5]
    else:
        tables += [frame.to_dict("records"), frame.to_dict("list")]

    assert len(inputs) == count
    for table in tables:
        assert torch.equal(model.read(table), inputs)
    for row in frame.iloc[-1], dict(frame.iloc[-1].drop(7)), [dict(frame.iloc[-1])], frame.tail(1):
        assert torch.equal(model.read(row), inputs[-1:])
    for given in frame, path, str(path):
        assert model.predict(given).tolist() == model.predict(inputs).tolist()
    if len(model.class_names) > 1:
        assert model.predict_proba(frame) == pytest.approx(model(inputs).softmax(1).detach().numpy(), abs=1e-6)


@pytest.mark.parametrize("labels", [(1, 2), (-1.0, 1.0), (0.5, 10), (False, True), ("well", "ill"), ("1", "2+")])
def test_labels_equal_the_outcome_column(labels, tmp_path):
    frame = pd.DataFrame({"x": np.r_[0:5:50j, 10:15:50j], "y": np.repeat(labels, 50)})
    frame.to_csv(tmp_path / "own.csv", index=False)
    model = bflnode.load_model(trained_trees(tmp_path / "own.csv", TableOptions(target="y")))

    assert (model.predict(frame) == frame["y"]).all()
    assert (model.classes_[model.predict_proba(frame).argmax(1)] == frame["y"]).all()
    for label in labels:
        assert set(model.predict(frame, threshold=0, positive=label)) == {label}


@pytest.mark.parametrize(
    "labels", [["0010", "0020"], ["7", "007"], ["-1", "+1"], ["1.5", "1.50"], ["1e3", "2"], [10, 9], [0.5, -1.0]]
)
def test_labels_are_numbers_only_if_that_keeps_their_spelling(labels):
    names, weights = tuple(map(str, labels)), weights_of(identifier := "linear/1x2x2/2")
    model = bflnode.load_model(with_description(weights, ModelDescription(content_id(weights), identifier, names)))

    assert model.classes_.tolist() == sorted(labels)
    for name in names:
        assert str(model.predict_labels(np.zeros((1, 1, 2, 2)), threshold=0, positive=name)[0]) == name


def test_the_sites_mapping_applies_to_inputs_and_labels(patients, caplog):
    frame, plain = pd.read_csv(patients), bflnode.load_model(model_file())
    mapping = 'decimal = ","\ncolumn.zip = "PLZ"\nfactor.age = 0.5\nvalue.ill.ja = "2"\n'
    own = frame.rename(columns={"zip": "PLZ"}).assign(age=2 * frame["age"])
    model = bflnode.load_model(model_file(column_mapping=mapping + 'value.ill.nein = "1"'))

    assert model.classes_.tolist() == ["ja", "nein"]
    assert model.predict_proba(own) == pytest.approx(plain.predict_proba(frame)[:, ::-1])
    bflnode.load_model(model_file(column_mapping=mapping)).predict_labels(own)
    assert "the labels are the schema's (1, 2)" in caplog.text


def test_the_warning_on_omitted_cells_is_given_once_whatever_the_rows(patients, caplog):
    frame, model = pd.read_csv(patients), bflnode.load_model(model_file(column_mapping=f"{NOTE}missing.age = [999]"))

    for rows in (frame[:2], frame[:2].assign(stage=[7, 1]), frame[:2]):
        model.predict_proba(rows)

    assert (caplog.text.count("column mapping omits"), "row 1:" in caplog.text) == (1, True)


@pytest.mark.parametrize(("rest", "fate"), [(("other",), "other"), ((), "missing")])
def test_levels_that_a_task_has_left_out_are_read_as_in_training(rest, fate, tmp_path, caplog):
    outcome, listed = CategoryColumn(name="ill", levels=("1", "2")), ("ATL", "BOS", "MKE", *rest)
    offered = CategoryColumn(name="dest", levels=("CAK", *listed)), outcome
    dictionary = Schema(target="", classes=(), columns=offered, version=2)
    schema = Schema(target="ill", classes=ILL, columns=(CategoryColumn(name="dest", levels=listed),), version=2)
    frame = pd.DataFrame({"dest": ["ATL", "MKE", "CAK"] * 20, "ill": [1, 2] * 30})
    frame.to_csv(path := tmp_path / "north.csv", index=False)
    table = load_table(path, TableOptions(schema=dictionary)).data
    trained = view_of(Shard(table, table), derivation(dictionary, schema)).train.inputs
    model = bflnode.load_model(model_file(schema))

    for given in path, frame:
        np.testing.assert_array_equal(model.read(given), trained)
    assert f"row 3: dest 'CAK' counts as {fate}" in caplog.text
    if rest:  # without `other`, a column that has no known value is refused
        np.testing.assert_array_equal(model.read(frame[2::3]), trained[2::3])


def test_a_tables_warnings_are_not_repeated_by_the_next_call(caplog):
    column = CategoryColumn(name="dest", levels=("ATL", "BOS", "other"))
    model = bflnode.load_model(model_file(Schema(target="ill", classes=ILL, columns=(column,), version=2)))
    frame = pd.DataFrame({"dest": ["ATL", "BOS", "CAK"]})

    model.predict_labels(frame)
    model.predict_proba(frame)
    model.predict_proba(frame.replace("CAK", "MKE"))

    assert [caplog.text.count(f"row 3: dest {value!r} counts as other") for value in ("CAK", "MKE")] == [1, 1]


def test_following_each_error_gives_the_files_predictions(patients, caplog):
    frame, model = pd.read_csv(patients), bflnode.load_model(model_file())
    expected, array = pytest.approx(model.predict_proba(patients)), frame.to_numpy()
    for unnamed in array, array.tolist(), torch.zeros(3, 8), frame["age"], None:
        with pytest.raises(ValueError, match=r"by name \('age', .*dict\(zip\(NAMES, array.T\)\)"):
            model.predict(unnamed)
    assert model.predict_proba(dict(zip(frame.columns, array.T, strict=True))) == expected

    renamed = frame.rename(columns={"age": "age_years"})
    with pytest.raises(MisfitError, match=r"model.read\(table, mapping=") as refusal:
        model.predict(renamed)
    lines = "\n".join(line for finding in refusal.value.findings for line in finding.answers)
    assert model.predict_proba(model.read(renamed, mapping=lines)) == expected

    assert "not scaled" not in caplog.text
    model.predict(torch.full((1, *model.input_shape), 50.0))
    assert "not scaled by the schema" in caplog.text
    with pytest.raises(ValueError, match="`predict` gives its values"):
        bflnode.load_model(model_file(NUMERIC)).predict_proba(frame)


@pytest.mark.parametrize(
    ("table", "fault"),
    [
        ([], "is empty"),
        (pd.DataFrame({"age": []}), "is empty"),
        ({"age": [1, 2], "dose": [1]}, "differ in length"),
        ({"age": pd.Series([1, 2]), "dose": pd.Series([1, 2], [1, 0])}, "different indices"),
        (pd.DataFrame(index=pd.RangeIndex(50_000_001)), "more than 50,000,000 rows"),
        ({"age": range(50_000_001)}, "more than 50,000,000 rows"),
        (pa.table({"age": pa.nulls(50_000_001)}), "more than 50,000,000 rows"),
        (dict.fromkeys("abcdefghijk", range(50_000_000)), "more than 500,000,000 cells"),
        (pd.DataFrame(np.zeros((2, 100_006))), "100,006 columns, over the limit of 100,000: give fewer"),
    ],
)
def test_a_malformed_table_is_refused(table, fault):
    with pytest.raises(ValueError, match=fault):
        bflnode.load_model(model_file()).predict(table)


def test_empty_rows_and_levels_that_pandas_has_dropped_get_a_warning(tmp_path, caplog):
    columns = (COLUMNS[0], CategoryColumn(name="pain", levels=("None", "mild")))
    model = bflnode.load_model(model_file(Schema(target="ill", classes=ILL, columns=columns)))
    (path := tmp_path / "new.csv").write_text("age,pain\n40,None\n,\n-,-\n50,mild\n")

    expected = model.predict_proba(path)
    for text in "missing in 2 of 4 rows", "row 2: the row is empty", "all values are missing":
        assert text in caplog.text
    assert model.predict_proba(pd.read_csv(path, keep_default_na=False)) == pytest.approx(expected)
    assert "keep_default_na" not in caplog.text
    model.predict(pd.read_csv(path))
    assert "keep_default_na=False" in caplog.text


def test_images_are_predicted_in_blocks_from_arrays_and_paths(tmp_path):
    model, sizes = bflnode.load_model(model_file(None, "linear/3x64x64/2")), []
    images = np.random.default_rng(0).integers(0, 8, (200, 3, 64, 64), np.uint8)
    expected = model(torch.from_numpy(images)).softmax(1).detach().numpy()
    model.classifier.register_forward_pre_hook(lambda _, given: sizes.append(len(given[0])))
    paths = [tmp_path / f"{index}.png" for index in range(3)]
    for path, image in zip(paths, images, strict=False):
        Image.fromarray(image.transpose(1, 2, 0)).save(path)

    assert model.predict_proba(images) == pytest.approx(expected, abs=1e-5)
    assert sizes == [85, 85, 30]
    for given in paths[::-1], pd.Series(map(str, paths[::-1])), images[2::-1], images[2::-1] / 255:
        assert model.predict_proba(given) == pytest.approx(expected[2::-1], abs=1e-5)
    (tmp_path / "0a.png").write_bytes(b"damaged")
    assert model.predict_proba(tmp_path) == pytest.approx(expected[:3], abs=1e-5)
    for unfit in images[:, 0], images[0, 0], images.astype(int), pd.DataFrame({"x": [1]}):
        with pytest.raises(ValueError, match="as uint8"):
            model.predict(unfit)


def test_a_model_without_a_schema_takes_arrays_but_no_frame():
    model, rows = bflnode.load_model(model_file(None, "linear/1x1x3/2")), np.arange(6).reshape(2, 3)

    assert model.predict_proba(rows) == pytest.approx(model.predict_proba(torch.tensor(rows).float()[:, None, None]))
    with pytest.raises(ValueError, match="same columns, order and scaling"):
        model.predict(pd.DataFrame(rows))
    with pytest.raises(ValueError, match="NaN"):
        model.predict(rows * np.nan)


def test_outputs_that_are_not_one_row_per_sample_are_computed_at_once():
    rows = torch.arange(300.0)[:, None]
    for function in torch.sum, lambda x: x @ x.T, lambda x: (x, x):
        np.testing.assert_array_equal(in_blocks(function, rows), function(rows))


def test_the_command_predicts_with_an_exported_file_and_no_home(files, patients, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", "nowhere")
    command = ("model", "predict", patients, "--model", path := tmp_path / "m.safetensors")
    for content, key in zip(files, ("name", "name", "value"), strict=True):
        path.write_bytes(content)
        found = [one[key] for one in read(*command)["predictions"]]
        expected = bflnode.load_model(content).predict(patients).tolist()
        assert found == (expected if key == "value" else list(map(str, expected)))
    path.write_bytes(model_file(unfinished="round 2 of 8"))
    assert read(*command, "--keep", "zip", "--threshold", 0, "-o", "out.csv")["unfinished"] == "round 2 of 8"
    written = pd.read_csv("out.csv")
    assert (set(written["class"]), written["zip"].equals(pd.read_csv(patients)["zip"])) == ({2}, True)
    assert written["predicted by"][0].endswith("unfinished: round 2 of 8")

    assert "leave out --which" in complaint(run(*command, "--which", "global"), 2)
    assert "as --model" in complaint(run("model", "predict", path), 1)
    (tmp_path / "m.onnx").write_bytes(b"a graph")
    assert "is for ONNX Runtime" in complaint(run(*command[:-1], "m.onnx"), 1)
    with (tmp_path / "large").open("wb") as file:
        file.truncate(5 * 2**30)
    assert "large has 5.0 GiB, but a model has at most 1 GiB" in complaint(run(*command[:-1], "large"), 1)
    assert "No such file" in complaint(run(*command[:-1], "absent"), 1)
    assert not (tmp_path / "nowhere").exists()
