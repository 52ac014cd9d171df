"""General rules of drafting and encoding, on seeded random tables."""

import tomllib
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded_inputs
from bflnode.fl.tables.loading import TableOptions, load_table
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.tables.tables import csv_of, table_of

SEEDS = range(30)


def random_columns(seed: int) -> dict[str, list]:
    draw = np.random.default_rng(seed)
    rows = int(draw.integers(30, 150))

    def pick(*values: object) -> list:
        return draw.choice(np.array(values, object), rows, p=draw.dirichlet([0.6] * len(values))).tolist()

    def mixed(numbers: np.ndarray, *values: object) -> list:
        return np.where(draw.random(rows) < draw.random() ** 2, np.array(pick(*values), object), numbers).tolist()

    return {
        "skewed": (draw.lognormal(0, draw.uniform(0.1, 3), rows) * 10.0 ** draw.integers(-6, 9)).tolist(),
        "signed": draw.standard_cauchy(rows).round(2).tolist(),
        "amount": mixed(draw.normal(200, draw.uniform(5, 60), rows).round(), 0, ""),
        "egfr": mixed(draw.integers(15, 60, rows), ">60", "<15", "NA", "not done"),
        "visits": mixed(draw.integers(0, 20, rows), 999, -1, 99),
        "grade": pick(0, 1, 2, "3+", "unknown", ""),
        "stage": pick(0, 1, 2, 3, 4),
        "icd9": pick("250.01", "038", 414, 428, 486, 996, 410, "V57", "?"),
        "race": pick("White", "white.", "Other", "OTHER", "Asian", "a" * 300, 'b"\\#', "zero\u200bwidth", "NA"),
        "Race": pick("a", "b"),
        "answer": pick("yes", "no", "Y", ""),
        "receptor": pick("+", "-", "++", ""),
        "bp": pick("120/80", "135 / 85", "90/60 mmHg", "refused", ""),
        "share": [f"{value} %" for value in draw.integers(0, 100, rows)],
        "y": [0, 1] * 10 + pick(0, 1, 2, "", "lost")[20:],
    }


@pytest.mark.parametrize("seed", SEEDS)
def test_every_draft_loads_and_fits_its_own_file(tmp_path: Path, seed: int) -> None:
    path = csv_of(tmp_path / "a.csv", **random_columns(seed))
    draft = drafted(read_table(path), "y")
    schema = Schema.from_document(tomllib.loads(draft.to_text())["schema"])
    assert schema == draft.schema == Schema.from_bytes(schema.to_bytes())
    decided = Schema.from_document(tomllib.loads(draft.to_text().replace("suspect =", "missing ="))["schema"])
    assert np.abs(load_table(path, TableOptions(schema=decided)).data.inputs).max() <= schema.clip
    used = {column.name.split()[0] for column in schema.columns}
    assert {*used, *(name.split()[0] for name in draft.left_out), "y"} == random_columns(seed).keys()


@pytest.mark.parametrize("seed", SEEDS[:10])
def test_encoding_of_a_row_does_not_depend_on_other_rows(tmp_path: Path, seed: int) -> None:
    columns = random_columns(seed)
    table = read_table(csv_of(tmp_path / "a.csv", **columns))
    schema = drafted(table, "y").schema
    whole = encoded_inputs(table, schema)
    for count in (1, 3, 20):
        rows = np.random.default_rng(seed).permutation(table.rows)[:count]
        path = csv_of(tmp_path / "b.csv", **{name: [cells[row] for row in rows] for name, cells in columns.items()})
        np.testing.assert_array_equal(encoded_inputs(read_table(path), schema), whole[rows])


@pytest.mark.parametrize("seed", SEEDS[:10])
def test_larger_number_never_encodes_as_a_smaller_one(tmp_path: Path, seed: int) -> None:
    schema = drafted(read_table(csv_of(tmp_path / "a.csv", **random_columns(seed))), "y").schema
    for column in schema.columns:
        if isinstance(column, NumberColumn):
            near = column.centre + column.scale * np.random.default_rng(seed).standard_cauchy(200)
            table = table_of(**{column.name: np.setdiff1d([-1e308, *near, 1e308], column.missing)})
            inputs = encoded_inputs(table, replace(schema, columns=(column,)))[:, 0, 0, 0]
            assert (np.diff(inputs) >= 0).all()
            assert (inputs[0], inputs[-1]) == (-schema.clip, schema.clip)
