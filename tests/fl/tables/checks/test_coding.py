"""Sites with other codes are stopped until a person maps them."""

from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.loading import TableOptions, load_table, read_site
from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.reading import read_table
from tests.fl.tables.checks.test_parsing import schema_of
from tests.fl.tables.tables import csv_of, table_of

SCHEMA = replace(schema_of(x={"levels": [0, 1]}), version=2)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("name", ["x", "y"])
def test_codes_1_and_2_are_refused_until_both_are_mapped(tmp_path: Path, name: str, version: int) -> None:
    schema, lines = replace(SCHEMA, version=version), (f'value.{name}.2 = "1"', f'value.{name}.1 = "0"')
    for count in range(3):
        path = csv_of(tmp_path / "a.csv", "\n".join(lines[:count]), **{"x": [0, 1] * 20, name: [1] * 39 + [2]})
        findings = read_site(path, TableOptions(schema=schema)).check(schema).findings
        expected = [(lines[count:][::-1], True, False)] if count < 2 else []
        assert [(one.answers, one.is_serious, one.is_safe) for one in findings] == expected


@pytest.mark.parametrize(("rows", "fits"), [(4, True), (5, False)])
@pytest.mark.parametrize("name", ["x", "y"])
def test_recurring_unknown_value_is_refused(name: str, rows: int, fits: bool) -> None:
    codes = [0, 1] * 50
    assert checked(table_of(**{"x": codes, "y": codes, name: [-7] * rows + codes[rows:]}), SCHEMA).fits is fits


def test_minus_is_mapped_together_with_plus(tmp_path: Path) -> None:
    (finding,) = checked(read_table(csv_of(tmp_path / "a.csv", x=["+", "-"] * 5)), SCHEMA).findings
    assert finding.answers == ('value.x."+" = "1"', 'value.x.- = "0"')


@pytest.mark.parametrize(("values", "is_safe"), [(["m", "f"], True), (["h", "m"], False)])
def test_ambiguous_letters_are_not_safe(values: list[str], is_safe: bool) -> None:
    (finding,) = checked(table_of(x=values, y=[0, 1]), schema_of(x={"levels": ["female", "male"]})).findings
    assert finding.is_safe is is_safe


@pytest.mark.parametrize(
    ("levels", "values", "fits"),
    [
        ([0, 1], [1] * 37 + [2, 2, 9], False),
        ([0, 1, "other"], [1] * 29 + [2] * 10 + [9], False),
        (["never", "former", "other"], ["never"] * 30 + ["ex"] * 10, False),
        (["never", "former", "other"], ["never", "former"] * 15 + ["pipe"] * 10, True),
        (["neg", "pos"], ["pos", "-"] * 20, False),
        (["neg", "pos"], ["pos", "neg", "neg", "-"] * 10, True),
    ],
)
def test_rare_codes_and_other_do_not_hide_another_coding(
    tmp_path: Path, levels: list, values: list, fits: bool
) -> None:
    schema = replace(schema_of(x={"levels": levels}), version=2)
    assert checked(read_table(csv_of(tmp_path / "a.csv", x=values)), schema).fits is fits


def test_version_1_still_fits_the_file_whose_dashes_it_drafted_as_missing(tmp_path: Path) -> None:
    schema, path = schema_of(x={"levels": ["+", "++"]}), csv_of(tmp_path / "a.csv", x=["+", "++", "-"] * 10)
    (finding,) = read_site(path, TableOptions(schema=schema)).check(schema).findings
    assert not finding.is_serious


@pytest.mark.parametrize(
    ("version", "texts", "other", "fits"), [(1, 3, 0, True), (1, 11, 2, False), (1, 30, 2, True), (2, 3, 2, True)]
)
def test_version_1_reads_rare_text_among_codes_as_missing(
    tmp_path: Path, version: int, texts: int, other: int, fits: bool
) -> None:
    schema = replace(schema_of(x={"levels": [1, 2, "other"]}), version=version)
    path = csv_of(tmp_path / "a.csv", x=[1, 2] * 47 + ["refused"] * texts)
    assert not fits or load_table(path, TableOptions(schema=schema)).data.inputs[-1, 0, 0].tolist() == [0, 0, other]
    assert load_rows(path, schema).inputs[[0, -1], 0, 0].tolist() == [[2, 0, 0], [0, 0, 2 * (version > 1)]]
    assert read_site(path, TableOptions(schema=schema)).check(schema).fits is fits
