"""Parquet's types, nested columns and folders of parts."""

import datetime
import uuid
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import parquet

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.encoding import encoded_inputs
from bflnode.fl.tables.readers.formats import is_table
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.values.table import Reading
from tests.fl.tables.checks.test_parsing import schema_of
from tests.fl.tables.saved import values_of


def write(folder: Path, columns: dict | pa.Table, name: str = "a.parquet", **options: object) -> Path:
    parquet.write_table(pa.table(columns), folder / name, **options)
    return folder / name


def test_durations_are_days_unless_the_schema_expects_the_stored_unit(tmp_path: Path) -> None:
    stay = [datetime.timedelta(hours=36), None]
    path = write(tmp_path, {unit: pa.array(stay, pa.duration(unit)) for unit in ("s", "ms", "us", "ns")})

    assert values_of(read_table(path)) == [[1.5, None]] * 4
    assert values_of(read_table(path, Reading(stored_units=True)))[0] == [129_600, None]
    assert encoded_inputs(read_table(path), schema_of(s={"scale": 3600})).ravel().tolist() == [36, 0]


def test_structs_are_flattened_and_lists_are_left_out(tmp_path: Path) -> None:
    labs = [{"all": [1], "by": "x", "crp": 5.5}, None, {"all": [], "by": "y", "crp": 1}]
    table = read_table(write(tmp_path, {"codes": [["I10"]] * 3, "lab": labs}, row_group_size=1))

    assert [column.name for column in table.columns] == ["lab.by", "lab.crp"]
    assert values_of(table) == [["x", None, "y"], [5.5, None, 1]]
    assert [note.split("'")[1] for note in table.notes] == ["codes", "lab.all"]


def test_duplicate_names_keep_their_own_values(tmp_path: Path) -> None:
    table = read_table(write(tmp_path, pa.table([[1], [2], [3]], names=["a", "a (2)", "a"])))

    assert [(column.name, *column.verbatim()) for column in table.columns] == [
        ("a", "1"),
        ("a (2)", "2"),
        ("a (3)", "3"),
    ]


def test_cells_are_kept_in_their_own_notation(tmp_path: Path) -> None:
    key = uuid.UUID(int=2**127 + 5)
    columns = {
        str(key): pa.array([key.bytes, None], pa.uuid()),
        "2024.10": [Decimal("2024.10"), None],
        "0.1": pa.array([0.1, None], pa.float32()),
        "9007199254740993": [2**53 + 1, None],
        "1970-01-01 00:00:00.000000001": pa.array([1, None], pa.timestamp("ns")),
        "2024-01-31": [datetime.datetime(2024, 1, 31), None],
        "Köln": ["Köln".encode(), None],
        "0xff00": [b"\xff\0", None],
        "": [None, None],
    }
    table = read_table(write(tmp_path, columns), Reading(for_prediction=True))

    assert [column.verbatim() for column in table.columns] == [[text, ""] for text in columns]


def test_hive_partitions_become_columns(tmp_path: Path) -> None:
    parquet.write_to_dataset(pa.table({"x": [1, 2, 3], "ward": ["a/2", "a/10", None]}), tmp_path, ["ward"])
    (tmp_path / "_SUCCESS").touch()

    assert is_table(tmp_path)
    assert values_of(read_table(tmp_path)) == [[3, 1, 2], [None, "a/2", "a/10"]]


def test_parts_may_differ_in_encoding_but_not_in_columns(tmp_path: Path) -> None:
    write(tmp_path, {"x": [1], "t": ["a"]}, "1.parquet")
    write(tmp_path, {"t": [None], "x": [2.5]}, "2.parquet")
    delta = {"t": "DELTA_BYTE_ARRAY"}
    write(tmp_path, {"x": [3], "t": ["b"]}, "10.parquet", use_dictionary=False, column_encoding=delta)
    assert values_of(read_table(tmp_path)) == [[1, 2.5, 3], ["a", None, "b"]]

    write(tmp_path, {"x": ["one"], "t": ["c"]}, "11.parquet")
    with pytest.raises(DatasetError, match="different types for 'x'"):
        read_table(tmp_path)
    write(tmp_path, {"x": [1]}, "11.parquet")
    with pytest.raises(DatasetError, match=r"different columns, '11.parquet' \('t'\)"):
        read_table(tmp_path)
