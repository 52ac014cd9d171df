"""The roles that a draft gives to columns."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.reading import read_table
from tests.fl.tables.tables import csv_of, table_of

ROWS = 120
NOISE = np.random.default_rng(0).normal(50, 10, ROWS).round(1)


@pytest.mark.parametrize(
    ("name", "cells", "reason"),
    [
        ("", range(ROWS), "record identifier"),
        ("EncounterID", range(10**6, 10**6 + 7919 * ROWS, 7919), "record identifier"),
        ("lfd", range(ROWS, 0, -1), "record identifier"),
        ("mother_last_name", ["ash", "elm"] * 60, "identifies a person"),
        ("note", [f"seen again after {row} days" for row in range(ROWS)], "free text"),
        ("subset", ["train", "test"] * 60, "train/test split"),
        ("crp", [*NOISE[:90], *["not done"] * 30], "mixes numbers with text"),
        ("dob", [f"{1900 + row}-01-01" for row in range(ROWS)], 'source = "years(dob, '),
        ("x (2)", NOISE, "is a copy of x"),
    ],
)
def test_column_is_left_out_with_its_reason(tmp_path: Path, name: str, cells: list, reason: str) -> None:
    (found,) = drafted(read_table(csv_of(tmp_path / "a.csv", **{name: cells}, x=NOISE)), "y").left_out.values()
    assert reason in found


@pytest.mark.parametrize(
    ("name", "cells", "entry"),
    [
        ("x", [250.01, 414] * 57 + ["V57"] * 6, {"levels": ["250.01", "414", "V57"]}),
        ("ward_id", [1, 2, 3, 4, 5, 6] * 20, {"levels": [*"123456", "other"]}),
        ("x", ["+", "-"] * 60, {"levels": ["+", "-"]}),
        ("x", ["x", ""] * 60, {"levels": ["x"]}),
        ("x", [0, 1, 2, "3+"] * 30, {"levels": ["0", "1", "2", "3+"]}),
        ("x", ["White", "Other"] * 59 + ["Asian"] * 2, {"levels": ["Other", "White"]}),
        ("score_1", NOISE, {"centre": 50, "scale": 10}),
        ("age_at_diagnosis", NOISE.round(), {"centre": 50, "scale": 10}),
        ("x", [*NOISE, 400, 500], {"centre": 50, "scale": 10, "transform": "asinh"}),
        ("x", [*NOISE, *[999] * 6], {"centre": 50, "scale": 10, "suspect": [999], "indicator": True}),
    ],
)
def test_column_gets_its_entry(tmp_path: Path, name: str, cells: list, entry: dict) -> None:
    (column,) = drafted(read_table(csv_of(tmp_path / "a.csv", **{name: cells})), "y").schema.columns
    assert replace(column, codes=(), rises_with="").to_document() == entry


def test_age_and_blood_pressure_are_derived_or_read_directly(tmp_path: Path) -> None:
    born, pressure = [f"{1960 + row}-01-01" for row in range(12)], [f"{120 + row}/{80 + row}" for row in range(12)]
    first = csv_of(tmp_path / "a.csv", born=born, admitted=["2020-01-01"] * 12, bp=pressure)
    schema = drafted(read_table(first), "y").schema
    mapping = 'column."bp systolic" = "RR[1]"\ncolumn."bp diastolic" = "RR[2]"'
    for path in (first, csv_of(tmp_path / "b.csv", mapping, age=[60], RR=["120/80"])):
        values = {found.column.name: found.values[0] for found in load_rows(path, schema).columns}
        assert values == {"age": 60, "bp systolic": 120, "bp diastolic": 80}


def test_leaking_columns_get_a_warning() -> None:
    died = np.arange(ROWS) % 3 == 0
    leaks = {
        "discharge": np.where(died, "expired", "home").tolist(),
        "cost": NOISE - 100 * died,
        "autopsy": np.where(died & (np.arange(ROWS) < 90), NOISE, np.nan),
        "futime": NOISE,
    }
    draft = drafted(table_of(**leaks, risk=NOISE + 10 * died, died=died), "died")
    assert [name for name, text in draft.remarks.items() if "target leakage" in text] == list(leaks)
