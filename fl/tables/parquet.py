"""Parquet files, which say themselves what each column is."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.fl.file_tree import Progress

from .gaps import column_of_numbers
from .kinds import Cells, Habits, column_of
from .numerals import MAX_DIGITS
from .raw import NumericCells
from .table import Column, Kind, Reading, Remarks, UnreadableTable

START = b"PAR1"
"""First bytes of such files."""


def parquet_columns(path: Path, reading: Reading, remarks: Remarks, progress: Progress) -> tuple[Column, ...]:
    """All columns, one after the other.

    Raises:
        UnreadableTable: it is damaged, has columns of lists, or pyarrow isn't installed.
    """
    try:
        import pyarrow as pa
        from pyarrow import parquet
    except ImportError:
        raise UnreadableTable("is a Parquet file: install pyarrow (pip install 'bflnode[parquet]')") from None
    try:
        with parquet.ParquetFile(path) as file:
            names = file.schema_arrow.names
            columns = []
            for done, name in enumerate(names):
                progress(done, len(names))
                columns.append(_column(name, file.read(columns=[name]).column(0), reading, remarks))
            progress(len(names), len(names))
            return tuple(columns)
    except pa.ArrowException as error:
        raise UnreadableTable(f"cannot be read as a Parquet file ({error}): save it again") from error


def _column(name: str, cells: Any, reading: Reading, remarks: Remarks) -> Column:
    import pyarrow as pa
    from pyarrow import compute, types

    kind = cells.type
    if types.is_dictionary(kind):
        cells = cells.cast(kind.value_type)
        kind = cells.type
    if types.is_nested(kind) or types.is_binary(kind):
        raise UnreadableTable(f"has the column {name!r} of {kind}: leave it out")
    if types.is_date(kind) or types.is_timestamp(kind):
        days = cells.cast(pa.timestamp("us")).cast(pa.int64()).cast(pa.float64(), safe=False)
        return Column(name, Kind.NUMBER, days.to_numpy() / 86_400e6, is_date=True)
    is_number = types.is_floating(kind) or types.is_integer(kind) or types.is_decimal(kind)
    if types.is_integer(kind) and any(
        abs(end or 0) >= 10**MAX_DIGITS for end in compute.min_max(cells).as_py().values()
    ):
        is_number = False
    if is_number:
        numbers = cells.cast(pa.float64(), safe=False).to_numpy().astype(np.float64)
        return replace(column_of_numbers(name, numbers, reading.missing_in(name), remarks), raw=NumericCells(numbers))
    encoded = cells.cast(pa.string()).fill_null("").combine_chunks().dictionary_encode()
    values = encoded.dictionary.to_pylist()
    codes = encoded.indices.to_numpy().astype(np.int32)
    rows = np.arange(1, len(codes) + 1)
    habits = Habits(decimal=reading.decimal, day_first=reading.day_first, stated=reading)
    return column_of(Cells(name, values, codes, rows, reading.missing_in(name)), habits, remarks)
