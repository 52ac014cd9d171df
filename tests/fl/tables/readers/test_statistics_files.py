"""SPSS, Stata and SAS files: value labels, declared missing values, dates, encodings and damage."""

from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.parsing import parse_table
from bflnode.fl.tables.native import variables
from bflnode.fl.tables.readers import statistics_files
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.translation import translated, translated_labels, without_left_out
from bflnode.fl.tables.values.table import Reading
from tests.fl.tables.saved import values_of

FILES = Path(__file__).parents[1] / "files"


@pytest.mark.parametrize(("name", "code"), [("a.sav", "999"), ("a.dta", "a")])
def test_labels_missing_values_and_dates_are_read(name: str, code: str) -> None:
    table = read_table(FILES / name)

    assert values_of(table) == [
        ["Köln", "Bonn", "Bonn", None],
        [34, None, 71.5, None],
        ["male", "female", "female", "male"],
        [0, 4, 10, 7],
        [1, -3654, 19753, None],
        ["well", "sick", "sick", "well"],
    ]
    assert table.column("age").verbatim() == ["34", code, "71.5", ""]
    assert f"age: 1 cells have a code that the file declares as missing: '{code}'." in table.notes


def test_schema_and_mapping_may_name_labels_or_codes() -> None:
    table = read_table(FILES / "a.sav")
    for levels, no, yes in ((["male", "female"], ["well"], ["sick"]), ([1, 2], [0], {"at_least": 1})):
        columns = {"sex": {"levels": levels}, "pain": {}}
        schema = Schema.from_document({"target": "y", "classes": {"no": no, "yes": yes}, "columns": columns})
        parsed, _ = parse_table(table, schema, ColumnMapping())

        found = [translated(parsed, column, ColumnMapping()).values.tolist() for column in schema.columns]
        assert found == [[0, 1, 1, 0], [0, 4, 10, 7]]
        assert translated_labels(parsed, schema, ColumnMapping())[0].tolist() == [0, 1, 1, 0]
        assert without_left_out(table, ColumnMapping(leave_out={"sex": (str(levels[0]),)})).rows == 2


def test_undeclared_encoding_is_asked_for(tmp_path: Path) -> None:
    path = tmp_path / "a.xpt"
    path.write_bytes((FILES / "a.xpt").read_bytes().replace("Köln".encode(), "Köln ".encode("cp1252")))

    with pytest.raises(DatasetError, match='encoding = "cp1252"'):
        read_table(path)
    assert read_table(path, Reading(encoding="cp1252")).column("town").verbatim() == ["Köln", "Bonn", "Bonn", ""]


@pytest.mark.parametrize(("name", "program"), [("a.sav", "SPSS"), ("a.dta", "Stata"), ("a.xpt", "SAS")])
def test_truncated_file_is_refused(tmp_path: Path, name: str, program: str) -> None:
    (tmp_path / name).write_bytes((FILES / name).read_bytes()[:-130])

    with pytest.raises(DatasetError, match=f"{program} .*again"):
        read_table(tmp_path / name)


def test_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statistics_files, "find_spec", lambda name: None)

    with pytest.raises(DatasetError, match=r"is an SPSS file: .*bflnode\[stats\]"):
        read_table(FILES / "a.sav")


def test_columns_are_counted_before_any_is_read() -> None:
    with pytest.raises(DatasetError, match="has 6 columns, over the limit of 2"):
        read_table(FILES / "a.sav", Reading(max_columns=2))


def test_reading_in_batches_of_columns_gives_the_same_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = list(variables.parse(str(FILES / "a.xpt"), "xport", None, None))
    monkeypatch.setattr(variables, "BATCH_COLUMNS", 4)
    assert list(variables.parse(str(FILES / "a.xpt"), "xport", None, None)) == whole
