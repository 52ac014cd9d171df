"""A value is used as it is written, or the user is told."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.tables.loading import TableOptions, load_rows, load_table
from tests.fl.tables.tables import csv_of
from tests.fl.tables.test_parsing import schema_of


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
