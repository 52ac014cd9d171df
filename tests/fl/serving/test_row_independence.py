"""Any split or order of the samples gives the same predictions."""

import csv
from dataclasses import replace
from functools import cache
from itertools import pairwise

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import torch
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from PIL import Image
from torchvision.io import decode_image

import bflnode
from bflnode.fl.data._input_record import ImageTransform, InputRecord
from bflnode.fl.tables.prediction_rows import MisfitError, load_rows
from bflnode.fl.tables.schemas.columns import DATE, CategoryColumn, NumberColumn
from tests.fl.models.gam_models import schema_of
from tests.fl.serving.table_files import write_model
from tests.fl.serving.test_loaded_model import model_file

CELLS = {
    NumberColumn(name="gain", centre=2000, scale=7000): ["0", "3103", "7688", "99999", "99999", "-1", "n/a", "some"],
    NumberColumn(name="pressure", centre=120, scale=15, has_indicator=True, missing=(999,)): [
        *("118", "131.5", "109,5", "0", "0", "999", ">140", "007", "1.2.24", "-", "", "failed")
    ],
    NumberColumn(name="seen", centre=19_900, scale=200, unit=DATE): [
        *("2024-03-04", "25/12/2024", "12/25/2024", "4.3.24", "4 March 2024", "later", "0", "31.02.2024", "")
    ],
    CategoryColumn(name="smoker", levels=("no", "yes")): ["no", "Yes", "yes.", "ja", "none", "quit", "NA", ""],
    CategoryColumn(name="stage", levels=("1", "2", "other")): ["1", "2", "2.0", "7", "refused", "unknown", ""],
    CategoryColumn(name="zip", levels=("01067", "80331", "NA")): ["01067", "80331", "NA", "1E5", "99999", ""],
}
"""Each column's cells. Their shares in a batch change the types, codes and codings that an import would guess."""

NAMES = [column.name for column in CELLS]
KNOWN_ROW = tuple(cells[0] for cells in CELLS.values())
"""Ends every batch, because a column without any known value is refused."""

ROWS = st.lists(st.tuples(*map(st.sampled_from, CELLS.values()), st.integers(1, 6)), min_size=2, max_size=6).map(
    lambda rows: [row[:-1] for row in rows for _ in range(row[-1])]
)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("batches")


@cache
def table_model(folder, name, classes, version):
    schema = replace(schema_of(classes, tuple(CELLS)), version=version)
    return bflnode.load_model(write_model(folder / "model.safetensors", name, schema))


def text_file(rows, folder, separator=",", names=NAMES):
    with (folder / "new.csv").open("w", newline="") as file:
        csv.writer(file, delimiter=separator).writerows([names, *rows])
    return folder / "new.csv"


def frame(rows, _=None):
    return pd.DataFrame(rows, columns=NAMES)


def saved(rows, path, write):
    write(frame(rows), path, index=False)
    return path


TABLE_FORMS = {
    "csv": text_file,
    "semicolons": lambda rows, folder: text_file(rows, folder, ";"),
    "parquet": lambda rows, folder: saved(rows, folder / "new.parquet", pd.DataFrame.to_parquet),
    "frame": frame,
    "arrow": lambda rows, _: pa.table(frame(rows)),
    "records": lambda rows, _: [dict(zip(NAMES, row, strict=True)) for row in rows],
    "columns": lambda rows, _: frame(rows).to_dict("list"),
}


@st.composite
def batches(draw, count):
    """The indices of `count` samples, shuffled and cut into batches."""
    order = draw(st.just(list(range(count))) | st.permutations(range(count)))
    cuts = sorted({0, count, *draw(st.lists(st.integers(1, count - 1), min_size=1, max_size=3))})
    return [order[start:end] for start, end in pairwise(cuts)]


@pytest.mark.parametrize("form", TABLE_FORMS)
@pytest.mark.parametrize("name", ["linear", "gam", "trees"])
@settings(max_examples=4, deadline=None, phases=[Phase.generate])  # shrinking takes minutes
@given(ROWS, st.integers(1, 3), st.integers(1, 2), st.data())
def test_a_rows_prediction_is_the_same_in_every_batch(folder, name, form, rows, classes, version, data):
    model = table_model(folder, name, classes, version)
    whole = model.outputs(TABLE_FORMS[form]([*rows, KNOWN_ROW], folder))
    for batch in data.draw(batches(len(rows))):
        found = model.outputs(TABLE_FORMS[form]([*(rows[index] for index in batch), KNOWN_ROW], folder))
        np.testing.assert_allclose(found[:-1], whole[batch], rtol=1e-5, atol=1e-4)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("column", CELLS, ids=NAMES)
def test_a_cell_is_read_alike_whether_it_is_rare_or_frequent(column, version, tmp_path):
    schema, cells = replace(schema_of(2, (column,)), version=version), CELLS[column]

    def inputs(batch):
        return load_rows(text_file([("A", cell) for cell in batch], tmp_path, names=["id", column.name]), schema).inputs

    for cell in cells:
        rare = inputs([cell, cells[0]])[0].tolist()
        for batch in [*[cell] * 5, cells[0]], [cell, *cells[:2] * 20], [*[cell] * 9, *cells[:2] * 5], [cell, *cells]:
            assert inputs(batch)[0].tolist() == rare, batch


def test_a_suspected_code_is_a_value_with_a_warning(tmp_path):
    path = text_file([(value,) for value in (0, 3103, 7688) * 9 + (99999,) * 5], tmp_path, names=["gain"])
    rows = load_rows(path, replace(schema_of(2, tuple(CELLS)[:1]), version=2))

    assert rows.columns[0].values[-1] == 99999
    assert "It counts as a real value unless the column mapping file has this line: missing.gain" in rows.remarks[0]


def test_a_table_with_shifted_codes_or_numbers_for_dates_is_still_refused(tmp_path):
    for column, cells, fault in (
        (CategoryColumn(name="seen", levels=("0", "1")), [(1,), (2,)] * 3, "coded 1/2"),
        (tuple(CELLS)[2], [(45_000 + day,) for day in range(10)], "has dates"),
    ):
        with pytest.raises(MisfitError, match=fault):
            load_rows(text_file(cells, tmp_path, names=["seen"]), schema_of(2, (column,)))


@pytest.mark.parametrize("levels", [("no", "yes"), ("no", "yes", "other")])
def test_a_column_with_only_other_words_for_its_levels_is_refused_until_they_are_mapped(levels, tmp_path):
    schema = schema_of(2, (CategoryColumn(name="smoker", levels=levels),))

    def inputs(*cells):
        return load_rows(text_file([("A", one) for one in cells], tmp_path, names=["id", "smoker"]), schema).inputs

    with pytest.raises(MisfitError, match="does not match"):
        inputs("Y", "N", "N")

    (tmp_path / "new.toml").write_text('value.smoker.Y = "yes"\nvalue.smoker.N = "no"')
    assert inputs("Y", "N", "N").tolist() == inputs("yes", "no", "no").tolist()


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(
    ("column", "cells", "meant"),
    [
        (
            CategoryColumn(name="x", levels=("F", "D", "U")),
            ["alert", "", "drowsy", "alert"],
            {"alert": "F", "drowsy": "D"},
        ),
        (CategoryColumn(name="x", levels=("F", "D", "other")), ["alert", "sleepy"] * 2, {"alert": "F", "sleepy": "D"}),
        (CategoryColumn(name="x", levels=("F", "M")), ["male"], {"male": "M"}),
        (CategoryColumn(name="x", levels=("F", "M", "other")), ["male"], {"male": "M"}),
        (CategoryColumn(name="x", levels=("F", "M")), ["d"], {"d": ""}),
        (NumberColumn(name="x", scale=10), ["high", "low"], {"high": "9", "low": "1"}),
    ],
)
def test_a_column_without_any_known_value_is_refused_until_it_is_mapped(column, cells, meant, version, tmp_path):
    schema = replace(schema_of(2, (column,)), version=version)

    def inputs(batch):
        return load_rows(text_file([("A", one) for one in batch], tmp_path, names=["id", "x"]), schema).inputs.tolist()

    expected = inputs([meant.get(cell, cell) for cell in cells])
    with pytest.raises(MisfitError, match=cells[0]):
        inputs(cells)

    (tmp_path / "new.toml").write_text("\n".join(f'value.x.{cell} = "{level}"' for cell, level in meant.items()))
    assert inputs(cells) == expected


@pytest.mark.parametrize(
    ("column", "cells", "line"),
    [
        (NumberColumn(name="x", scale=1000), ["1,250", "1,5", "2,5"], 'decimal_in.x = ","'),
        (NumberColumn(name="x", centre=19_900, scale=200, unit=DATE), ["3/4/2024", "12/25/2024"], "day_first = false"),
        (NumberColumn(name="x", centre=70, scale=30), ["90 lb", "70 kg", "80 kg"], 'suffix.x = "kg"'),
    ],
)
def test_a_notation_that_only_other_rows_show_gets_a_warning_whose_line_fixes_it(column, cells, line, tmp_path):
    def read(batch):
        return load_rows(text_file([("A", one) for one in batch], tmp_path, names=["id", "x"]), schema_of(2, (column,)))

    whole = read(cells)
    assert [one for one in whole.remarks if "in every batch" in one and one.endswith(line)]
    assert read(cells[:1]).remarks or read(cells[:1]).table.notes

    (tmp_path / "new.toml").write_text(line)
    known = cells[-1:] if "suffix" in line else []  # alone, a cell with another unit is refused
    assert [read([cell, *known]).inputs[0].item() for cell in cells] == whole.inputs.ravel().tolist()
    assert "in every batch" not in str(read(cells).remarks)


PIXELS = np.random.default_rng(0).integers(0, 256, (7, 12, 10, 4), np.uint8)
IMAGE_FORMS = {
    "paths": lambda images, folder: [png(image, folder / f"{index}.png") for index, image in enumerate(images)],
    "pil": lambda images, _: list(map(Image.fromarray, images)),
    "channels last": lambda images, _: images,
    "channels first": lambda images, _: images[..., :3].transpose(0, 3, 1, 2),
    "grey arrays": lambda images, _: list(images[..., 0]),
}


def png(image, path):
    Image.fromarray(image).save(path)
    return path


def image_model(channels, **transform):
    model = bflnode.load_model(model_file(None, f"linear/{channels}x8x7/2"))
    if transform:
        steps = ImageTransform(resize=(8, 7), **transform)
        model._input_record = InputRecord(kind="transform", dtype="float32", shape=(channels, 8, 7), transform=steps)
    return model


@pytest.mark.parametrize("form", IMAGE_FORMS)
@settings(max_examples=8, deadline=None)
@given(st.sampled_from([(3, ""), (1, ""), (3, "RGB"), (1, "L"), (3, "L")]), batches(len(PIXELS)))
def test_an_images_prediction_is_the_same_in_every_batch(folder, form, kind, parts):
    channels, mode = kind
    model = image_model(channels, **({"mode": mode, "repeats_grey": kind == (3, "L")} if mode else {}))
    whole = model.outputs(IMAGE_FORMS[form](PIXELS, folder))
    for batch in parts:
        np.testing.assert_allclose(model.outputs(IMAGE_FORMS[form](PIXELS[batch], folder)), whole[batch], atol=1e-5)


@pytest.mark.parametrize("channels", [2, 4])
def test_an_image_with_an_alpha_channel_gives_one_prediction_or_advice_that_works(channels, tmp_path):
    model, path = image_model(3, mode="RGB"), png(pixels := PIXELS[0, ..., :channels], tmp_path / "alpha.png")
    tensor, expected = decode_image(str(path)), model.outputs(path)

    with pytest.raises(ValueError, match=r"alpha channel.*give one image as \[image\].*list\(batch\)"):
        model.outputs(tensor)
    for image in pixels, [pixels], [tensor], tensor[None]:
        np.testing.assert_allclose(model.outputs(image), expected, atol=1e-6)
    assert len(model.outputs(list(tensor))) == len(model.outputs(tensor[:, None])) == channels


@pytest.mark.parametrize(
    ("channels", "mode", "count", "results", "warns"),
    [
        (3, "RGB", 3, 1, False),
        (3, "RGB", 5, 5, True),
        (3, "L", 3, 1, True),
        (1, "L", 4, 4, True),
        (1, "L", 5, 5, False),
    ],
)
def test_three_axes_warn_where_the_batch_size_could_decide_their_meaning(channels, mode, count, results, warns, caplog):
    model = image_model(channels, mode=mode, repeats_grey=(channels, mode) == (3, "L"))

    assert len(model.outputs(torch.tensor(PIXELS[:count, ..., 0]))) == results
    assert ("list(batch)" in caplog.text) == warns
