"""A value is used as it is written, or the user is told."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.tables.checks.parsing import ensure_parsed
from bflnode.fl.tables.checks.questions import open_questions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded_inputs
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.values.table import Reading
from tests.fl.tables.checks.test_parsing import schema_of
from tests.fl.tables.tables import csv_of


def test_version_1_discards_extreme_and_censored_values_with_a_note(tmp_path: Path) -> None:
    path = csv_of(tmp_path / "a.csv", x=[2, 8, ">3", "NA", "clotted"])
    rows = load_rows(path, schema_of(x={"low": 0, "high": 4, "centre": 1}))
    assert rows.inputs.ravel().tolist() == [1, 0, 0, 0, 0]
    assert rows.notes == {
        1: ("x 8 is outside the schema's range and counts as missing",),
        2: ("x '>3' counts as missing",),
        4: ("x 'clotted' counts as missing",),
    }


def test_version_2_keeps_them_and_the_mapping_takes_precedence(tmp_path: Path) -> None:
    path = csv_of(tmp_path / "a.csv", 'value.x.">60" = 9\nmissing.x = ["<1"]', x=[8, ">3", ">60", "<1", 500])
    rows = load_rows(path, replace(schema_of(x={"centre": 1, "transform": "asinh"}), version=2, clip=5))
    assert rows.inputs.ravel() == pytest.approx([*np.arcsinh([7, 2, 8]), 0, 5])
    assert rows.notes == {1: ("x '>3' counts as 3",), 4: ("x 500 is clipped to 75.2032",)}


def test_import_and_prediction_show_the_same_questions(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path, schema = csv_of(tmp_path / "a.csv", x=[1, ">2"], unused=[1, "<5"]), schema_of(x={})
    load_table(path, TableOptions(schema=schema))
    (question,) = load_rows(path, schema).remarks
    assert question.startswith("x has '>2' in 1 row")
    assert caplog.messages == [f"{path}: {question}"]


@pytest.mark.parametrize("cell", ["nil", "ND", "####", "999"])
def test_possibly_real_value_is_reported_until_the_site_confirms_it(tmp_path: Path, cell: str) -> None:
    schema = replace(schema_of(x={"suspect": [999]}), version=2)
    for mapping, expected in (("", [1]), (f'value.x."{cell}" = ""', [])):
        rows = load_rows(csv_of(tmp_path / "a.csv", mapping, x=[1, cell, 2]), schema)
        assert list(rows.notes) == expected
        assert sum(f"has '{cell}' in 1 row" in remark for remark in rows.remarks) == len(expected)


def test_several_extreme_patients_get_predictions_with_notes(tmp_path: Path) -> None:
    rows = load_rows(csv_of(tmp_path / "a.csv", x=[7, 8, 9]), schema_of(x={"high": 4, "centre": 1}))
    assert list(rows.notes) == [0, 1, 2]


def test_rare_zero_stays_the_lowest_value(tmp_path: Path) -> None:
    path = csv_of(tmp_path / "a.csv", apgar=[0] * 5 + [6, 7, 8, 9, 9, 9, 10] * 15)
    inputs = load_table(path, TableOptions(target="y")).data.inputs[:, 0, 0, 0]
    assert inputs[0] < inputs[5:].min()


@pytest.mark.parametrize("version", [1, 2])
def test_settings_given_only_to_the_reader_reach_the_encoding(tmp_path: Path, version: int) -> None:
    table = read_table(csv_of(tmp_path / "a.csv", x=["1,250", 7]), Reading(decimal=",", missing={"x": ("7",)}))
    assert encoded_inputs(table, replace(schema_of(x={}), version=version)).ravel().tolist() == [1.25, 0]


def test_version_1_does_not_turn_missing_values_into_other(tmp_path: Path) -> None:
    table = read_table(csv_of(tmp_path / "a.csv", x=["-", "+"]))
    assert encoded_inputs(table, schema_of(x={"levels": ["+", "other"]})).ravel().tolist() == [0, -1]


def test_prediction_does_not_ask_whether_a_known_category_is_one(tmp_path):
    levels = ["1", "2", "3", "do not watch"]
    path = csv_of(tmp_path / "a.csv", x=levels * 5)
    assert "categorical?" in read_table(path).doubts[0].question
    assert load_rows(path, schema_of(x={"levels": levels})).remarks == ()


@pytest.mark.parametrize(("column", "is_asked"), [({"levels": ["1", "2", "3", "K"]}, False), ({"centre": 1}, True)])
def test_a_check_asks_whether_a_column_is_categorical_unless_the_schema_lists_its_levels(tmp_path, column, is_asked):
    table = read_table(csv_of(tmp_path / "a.csv", x=["1", "2", "3", "K"] * 5))
    parsed = ensure_parsed(table, schema_of(x=column), ColumnMapping())
    assert ("categorical?" in str(open_questions(parsed))) == is_asked


def test_a_draft_says_that_it_took_a_mixed_column_as_categorical(tmp_path):
    table = read_table(csv_of(tmp_path / "a.csv", x=["1", "2", "3", "K"] * 50))
    assert "check that it is categorical" in str(drafted(table, "").decisions())
