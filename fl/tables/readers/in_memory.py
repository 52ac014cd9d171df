"""Tables in memory: DataFrames, Arrow tables, records and dicts of columns. This does not import pandas.

As in a Parquet file, names and numbers are taken as they are, and texts are parsed like the cells of a CSV file.
"""

import datetime
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.table import MAX_COLUMNS, Column, Reading, Remarks, UnreadableTable, name_key, setting_for

from .gathering import MOST_EXACT
from .layout import UniqueNames
from .limits import check_shape
from .short_floats import widened
from .typed import index_cells, inferred_column, numeric_column

IN_MEMORY = Path("the table")
"""Stands for a file's name in messages."""

_LOST_IN_PANDAS = ("None", "NA", "N/A", "n/a", "null", "NULL")
"""Texts that can be levels, but that `pandas.read_csv` turns into NaN."""

_NamedColumns = list[tuple[Any, Any]]


@dataclass(frozen=True, slots=True)
class MemoryTable:
    """A table in memory.

    Attributes:
        columns: names, each with an array or a list of the same length.
        spellings: by column, the text that a file has in place of a value, such as `007` for 7.
    """

    columns: Sequence[tuple[str, Any]]
    spellings: Mapping[str, Mapping[object, str]] = field(default_factory=dict)


def memory_table(data: Any) -> MemoryTable | None:
    """The data as a table; None if it has no named columns. A dict or Series of single values is one row.

    Raises:
        DatasetError: it has no rows, its columns have different rows, or it exceeds the limits of a file.
    """
    named = _named_columns(data)
    if named is None:
        return None
    _check_limits(max((len(values) for _, values in named if not _is_single(values)), default=1), len(named))
    columns = [(str(name).strip(), _values(values)) for name, values in named]
    lengths = {len(values): name for name, values in columns}
    if len(lengths) > 1:
        found = ", ".join(f"{name!r} has {length}" for length, name in lengths.items())
        raise DatasetError(
            f"the table's columns differ in length ({found}): give each one value per row, or a list of records"
        )
    if not any(lengths):
        raise DatasetError("the table is empty: give at least one row")
    return MemoryTable(columns)


def memory_columns(table: MemoryTable, reading: Reading, remarks: Remarks) -> Iterator[Column]:
    """The columns with all their rows, in order.

    Raises:
        DatasetError: one of `reading.known_names` has bytes that are not UTF-8. Other columns may hold binary values.
    """
    names, used = UniqueNames(remarks), set(map(name_key, reading.known_names))
    for index, (given, values) in enumerate(table.columns):
        name, spellings = names.add(given, index), setting_for(given, table.spellings) or {}
        if isinstance(values, np.ndarray) and values.dtype.kind in "iuf" and not _respells_numbers(spellings):
            numbers = values.astype(np.float64)
            if not (np.abs(numbers) >= MOST_EXACT).any():
                is_short = values.dtype.kind == "f" and values.itemsize < 8
                numbers = widened(numbers, "rounded", values.itemsize) if is_short else numbers
                yield numeric_column(name, numbers, reading, remarks)
                continue
        errors = "backslashreplace" if used and name_key(name) not in used else "strict"
        try:
            cells = index_cells(value if type(value) is str else _cell(value, spellings, errors) for value in values)
        except UnicodeDecodeError:
            raise DatasetError(
                f"{IN_MEMORY}'s column {name!r} has bytes that are not text in UTF-8: decode them first, as in "
                f'table[{name!r}] = table[{name!r}].str.decode("cp1252")'
            ) from None
        remarks.notes.extend(
            f"{name} has missing values, but never its level {level!r}, which pandas.read_csv takes for missing. If "
            "the table came from there, give it keep_default_na=False."
            for level in _LOST_IN_PANDAS
            if level in spellings and "" in cells.values and level not in cells.values
        )
        yield inferred_column(name, cells, reading, remarks)


def _check_limits(rows: int, columns: int) -> None:
    """Callers check before they copy any cell."""
    try:
        check_shape(rows, columns, MAX_COLUMNS, "give")
    except UnreadableTable as error:
        raise DatasetError(f"{IN_MEMORY} {error}") from None


def _respells_numbers(spellings: Mapping[object, str]) -> bool:
    return any(isinstance(value, bool | str) or str(value) != text for value, text in spellings.items())


def _named_columns(data: Any) -> _NamedColumns | None:
    if hasattr(data, "iloc"):
        return _frame_columns(data) if data.ndim == 2 else _series_columns(data)
    if isinstance(data, np.ndarray) and data.dtype.names:
        return [(name, data[name]) for name in data.dtype.names]
    if isinstance(data, Mapping):
        return _dict_columns(data)
    if hasattr(data, "__arrow_c_stream__") and hasattr(data, "columns"):
        import pyarrow as pa

        table = pa.table(data)
        _check_limits(*table.shape)
        return [
            (name, column.to_numpy() if pa.types.is_floating(column.type) else column.to_pylist())
            for name, column in zip(table.column_names, table.columns, strict=True)
        ]
    if hasattr(data, "_asdict"):
        data = [data]
    if isinstance(data, list | tuple) and all(hasattr(row, "items") or hasattr(row, "_asdict") for row in data):
        records = [row._asdict() if hasattr(row, "_asdict") else row for row in data]
        names = dict.fromkeys(name for record in records for name, _ in record.items())
        _check_limits(len(records), len(names))
        return [(name, [record.get(name) for record in records]) for name in names]
    return None


def _frame_columns(frame: Any) -> _NamedColumns:
    """A named index is a column too, as after `set_index`."""
    _check_limits(*frame.shape)
    levels = [(at, name) for at, name in enumerate(frame.index.names) if name is not None and name not in frame.columns]
    return [*frame.items(), *((name, frame.index.get_level_values(at)) for at, name in levels)]


def _series_columns(series: Any) -> _NamedColumns | None:
    is_row = any(isinstance(name, str) for name in series.index)
    return [(name, [value]) for name, value in zip(series.index, _values(series), strict=True)] if is_row else None


def _dict_columns(data: Mapping[Any, Any]) -> _NamedColumns:
    _check_limits(max((len(values) for values in data.values() if hasattr(values, "keys")), default=1), len(data))
    indices = [list(values.keys()) for values in data.values() if hasattr(values, "keys")]
    if any(index != indices[0] for index in indices):
        raise DatasetError("the table's columns have different indices: align them with pandas.DataFrame(columns)")
    return list(data.items())


def _is_single(column: Any) -> bool:
    return isinstance(column, str | bytes) or not hasattr(column, "__len__") or not getattr(column, "ndim", 1)


def _values(column: Any) -> Any:
    """A plain array, or a list. A single value is a column of one row."""
    if isinstance(column, Mapping):
        return list(column.values())
    if _is_single(column):
        return [column]
    if np.ma.isMaskedArray(column):
        return column.tolist()
    values = np.asarray(column) if hasattr(column, "__array__") else None
    return values if values is not None and values.ndim == 1 else list(column)


def _cell(value: Any, spellings: Mapping[object, str], errors: str) -> Cell:
    if isinstance(value, np.datetime64 | np.timedelta64):
        value = value.astype(f"{value.dtype.kind}8[us]").item()
    elif isinstance(value, np.floating | Decimal):
        value = float(str(value))  # as a float32, 99.9 is 99.90000153
    elif isinstance(value, np.generic):
        value = value.item()
    if value is None or type(value).__name__ in ("NAType", "NaTType"):
        return ""
    if isinstance(value, int | float):
        return _number_cell(value, spellings.get(value))
    if isinstance(value, datetime.timedelta):
        return value / datetime.timedelta(days=1)
    if isinstance(value, datetime.datetime):
        return str(value).removesuffix(" 00:00:00")
    return value.decode(errors=errors) if isinstance(value, bytes) else str(value)


def _number_cell(value: int | float, spelling: str | None) -> Cell:
    if spelling is not None:
        return spelling
    if isinstance(value, float):
        return "" if math.isnan(value) else str(value) if math.isinf(value) else value
    return str(value) if isinstance(value, bool) or abs(value) >= MOST_EXACT else float(value)
