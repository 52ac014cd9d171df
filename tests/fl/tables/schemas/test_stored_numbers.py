"""Short floats and dates in binary formats mean what the same table means as CSV."""

import datetime
import struct
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from bflnode.fl.tables.prediction_rows import load_rows
from bflnode.fl.tables.readers.date_formats import date_unit, stored_date
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.readers.short_floats import widened
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.tables.saved import values_of

FILES = Path(__file__).parents[1] / "files"
NUMBERS = [36.6, 99.9, -0.7, 0.35, 12.0]


def write_stata(path: Path, values: Sequence[float], kind: str, display_format: str) -> Path:
    """A file of version 114 with the variable `x`."""
    head = struct.pack("<BBBBHI", 114, 2, 1, 0, 1, len(values)) + bytes(81) + b"01 Jan 2024 00:00\0"
    variable = bytes([{"<i4": 253, "<f4": 254, "<f8": 255}[kind]]) + b"x".ljust(37, b"\0")
    path.write_bytes(head + variable + display_format.encode().ljust(168, b"\0") + np.array(values, kind).tobytes())
    return path


def predicted(path: Path, **column: Any) -> tuple[list[float], tuple[str, ...]]:
    document = {"version": 2, "target": "y", "classes": {"no": [0], "yes": [1]}, "columns": column}
    rows = load_rows(path, Schema.from_document(document))
    return [None if np.isnan(value) else value for value in rows.columns[0].values.tolist()], rows.remarks


def test_float32_is_widened_as_numpy_prints_it() -> None:
    rng = np.random.default_rng(0)
    short = np.append(rng.normal(size=20_000) * 10 ** rng.uniform(-8, 5, 20_000), 0.5 ** np.arange(20)).astype("f4")
    expected, found = short.astype(str).astype(np.float64), widened(short.astype(np.float64), "rounded", 4)

    assert np.array_equal(found.astype("f4"), short)
    assert [len(repr(number)) for number in found.tolist()] == [len(repr(number)) for number in expected.tolist()]
    assert np.mean(found == expected) > 0.999  # two decimals of one length can be equally near


def test_whole_and_missing_numbers_stay() -> None:
    numbers = np.array([123456792.0, np.nan, np.inf, 0])
    assert np.array_equal(widened(numbers, "rounded", 4), numbers, equal_nan=True)


@pytest.mark.parametrize("size", [4, 5, 6, 7])
def test_numbers_that_sas_truncates_are_recovered(size: int) -> None:
    numbers = np.arange(-9999, 9999) / 100
    truncated = (numbers.view(np.uint64) >> (64 - 8 * size) << (64 - 8 * size)).view(np.float64)
    assert np.array_equal(widened(truncated, "sas7bdat", size), numbers)


def test_short_variable_of_a_transport_file_is_recovered(tmp_path: Path) -> None:
    head, mark, _ = (FILES / "a.xpt").read_bytes().partition(b"HEADER RECORD*******NAMESTR HEADER RECORD!!!!!!!")
    variable = struct.pack(">hhhh8s40s8s", 1, 0, 4, 1, b"x".ljust(8), b" " * 40, b"").ljust(160, b"\0")
    cells = bytes.fromhex("42249999 4263e666 c0b33333 40599999 41c00000")  # NUMBERS as IBM floats
    observations = b"HEADER RECORD*******OBS     HEADER RECORD!!!!!!!" + b"0" * 30 + b"  " + cells.ljust(80)
    head = head.replace(b"MEMBV8 ", b"MEMBER ").replace(b"DSCPTV8", b"DSCRPTR").replace(b"LIBV8  ", b"LIBRARY")[:560]
    mark = b"HEADER RECORD*******NAMESTR HEADER RECORD!!!!!!!"
    (tmp_path / "a.xpt").write_bytes(head + mark + b"0000000001" + b"0" * 20 + b"  " + variable + observations)

    assert values_of(read_table(tmp_path / "a.xpt")) == [NUMBERS]


@pytest.mark.parametrize("kind", ["stata", "float16", "float32", "decimal", "parts"])
def test_missing_value_code_matches_a_short_float(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "a"
    if kind == "stata":
        write_stata(path, NUMBERS, "<f4", "%9.0g")
    elif kind == "parts":
        path.mkdir()
        parquet.write_table(pa.table({"x": np.array(NUMBERS[:3], "f4")}), path / "1.parquet")
        parquet.write_table(pa.table({"x": NUMBERS[3:]}), path / "2.parquet")
    else:
        cells = [Decimal(str(number)) for number in NUMBERS] if kind == "decimal" else np.array(NUMBERS, kind)
        parquet.write_table(pa.table({"x": cells}), path)

    assert values_of(read_table(path)) == [NUMBERS]
    assert predicted(path, x={"scale": 50, "missing": [99.9]})[0] == [36.6, None, -0.7, 0.35, 12]


def test_schema_that_names_the_stored_float_keeps_its_encoding(tmp_path: Path) -> None:
    path = write_stata(tmp_path / "a.dta", [0.1, 99.9, 0.1], "<f4", "%9.0g")

    assert predicted(path, x={"missing": [99.9000015258789]})[0] == [0.1, None, 0.1]
    assert predicted(path, x={"levels": ["99.9000015258789", "0.10000000149011612"]})[0] == [1, 0, 1]


@pytest.mark.parametrize(
    ("kind", "display_format", "number", "expected"),
    [
        ("dta", "%tdnn/dd/CCYY", 23406, "2024-01-31"),
        ("dta", "%-tdDD.NN.YY", -1, "1959-12-31"),
        ("dta", "%dD_m_Y", 1, "1960-01-02"),
        ("dta", "%tcCCYY-NN-DD_HH:MM", 90_000_000, "1960-01-02 01:00:00"),
        ("dta", "%tw", 53, "1961-01-08"),
        ("dta", "%tm", -1, "1959-12-01"),
        ("dta", "%tqCCYY!qq", 5, "1961-04-01"),
        ("dta", "%th", 3, "1961-07-01"),
        ("dta", "%tm", 1e30, "no date (1e+30)"),
        ("sav", "MOYR8", 12_219_379_200, "1970-01-01"),
        ("xport", "MONYY7", 31, "1960-02-01"),
        ("sas7bdat", "WORDDATE18.", 31, "1960-02-01"),
        ("sas7bdat", "EURDFDD10", 31, "1960-02-01"),
        ("sas7bdat", "NLDATM30", 61, "1960-01-01 00:01:01"),
        ("sas7bdat", "E8601DZ25.3", 61, "1960-01-01 00:01:01"),
    ],
)
def test_every_date_format_gives_a_date(kind: str, display_format: str, number: float, expected: str) -> None:
    assert str(stored_date(number, date_unit(kind, display_format))) == expected


def test_other_formats_are_no_dates() -> None:
    formats = {"dta": ("%9.0g", "%ty", "%tcHH:MM_AM", ""), "sav": ("F8.2", "MONTH3"), "xport": ("BEST12", "DAYS")}
    assert {date_unit(kind, one) for kind, listed in formats.items() for one in listed} == {""}


@pytest.mark.slow
def test_stata_date_is_a_date_unless_the_schema_has_the_stored_numbers(tmp_path: Path) -> None:
    path = write_stata(tmp_path / "a.dta", [3653, 3653 + 1461], "<i4", "%tdnn/dd/CCYY")

    assert read_table(path).column("x").verbatim() == [str(datetime.date(year, 1, 1)) for year in (1970, 1974)]
    assert predicted(path, age={"source": "years(x, 1978-01-01)", "scale": 9}) == ([8, 4], ())
    assert predicted(path, x={"unit": "date", "scale": 1000}) == ([0, 1461], ())
    values, remarks = predicted(path, x={"centre": 4000, "scale": 1000})
    assert values == [3653, 5114]
    assert ["has dates here and numbers in the schema" in remark for remark in remarks] == [True]
