"""Times with a zone, which count either in UTC or as the local time that their cell shows.

A column mapping's `time_zone` entry decides. Without one the format does, as in all releases, whose models and running
tasks depend on it: Parquet timestamps count in UTC, and texts and DataFrames in local time. An import adds the applied
convention to the dataset's mapping, so that prediction reads every format as training did. No zone's name is stored.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.schemas.derived import operands
from bflnode.fl.tables.schemas.findings import Finding, mapping_line
from bflnode.fl.tables.schemas.persons import count_persons, likely_persons
from bflnode.fl.tables.values.cells import plain
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import MIN_PERSONS, Column, Reading, Table, setting_for
from bflnode.fl.tables.values.zones import LOCAL, UTC, stated_convention, utc_offset_s


@dataclass(frozen=True, slots=True)
class TimeColumn:
    """A file's column of dates or times.

    Attributes:
        name: in the file.
        has_zone: (rows,) whether the cell has a zone.
        is_shifted: (rows,) whether its local time differs from UTC.
        default: the convention of its format.
    """

    name: str
    has_zone: NDArray[np.bool_]
    is_shifted: NDArray[np.bool_]
    default: str


def time_columns(table: Table, names: list[str]) -> Iterator[TimeColumn]:
    """The columns of dates among these columns of the file, and among the operands of these expressions."""
    used = (one for name in names for one in (name, *operands(name)) if table.has(one))
    for column in {one.name: one for one in map(table.column, used) if one.is_date}.values():
        offsets = _offsets(column, table.rows)
        default = LOCAL if column.utc_offsets_s is None else UTC
        yield TimeColumn(column.name, ~np.isnan(offsets), np.abs(offsets) > 0, default)


def _offsets(column: Column, rows: int) -> NDArray[np.float64]:
    if column.utc_offsets_s is not None:
        return column.utc_offsets_s
    if not isinstance(column.raw, IndexedCells):
        return np.full(rows, np.nan)
    offsets = [utc_offset_s(plain(cell)) if isinstance(cell, str) else None for cell in column.raw.values]
    return np.asarray(np.array(offsets, np.float64)[column.raw.codes], np.float64)


def applied_conventions(table: Table, columns: list[TimeColumn], reading: Reading) -> Iterator[str]:
    """The mapping lines that state how the table was read. They leave with models, so none rests on a few persons."""
    for column in columns:
        if stated_convention(reading, column.name) is None:
            is_local = column.default == LOCAL and column.is_shifted.any()
            rows = column.is_shifted if is_local else column.has_zone
            if rows.any() and count_persons(np.where(rows, 0, -1), likely_persons(table)).sum() >= MIN_PERSONS:
                yield mapping_line("time_zone", column.name, LOCAL if is_local else UTC)


def check_for_training(columns: list[TimeColumn], reading: Reading) -> Iterator[Finding]:
    """Report times that a site with another file format would read differently."""
    for column in columns:
        stated = stated_convention(reading, column.name)
        if stated == LOCAL and column.has_zone.any() and not column.is_shifted.any():
            text = "is in UTC, but the column mapping asks for local time: if that differs, export it in your own zone"
            yield Finding(column.name, text)
        elif stated is None and column.is_shifted.any():
            text = (
                f"has times with a zone, which count {_NAMES[column.default]} here. {_BY_FORMAT}, so sites may differ. "
                f'All should convert their times to UTC, or have this line in their column mapping (or all "{LOCAL}"):'
            )
            yield Finding(column.name, text, (mapping_line("time_zone", column.name, UTC),))


def check_for_prediction(columns: list[TimeColumn], reading: Reading) -> Iterator[Finding]:
    """Report times that may not be read as in training. The table's own mapping settles each case."""
    for column in columns:
        if setting_for(column.name, reading.time_zone) is not None:
            continue
        trained = stated_convention(reading, column.name)
        utc, local = (mapping_line("time_zone", column.name, one) for one in (UTC, LOCAL))
        if trained is None and column.is_shifted.any():
            text = (
                f"has times with a zone, which count {_NAMES[column.default]} here, but the model does not record how "
                f"training read them. {_BY_FORMAT}: by the training table's format, write {utc} or {local}"
            )
        elif trained == UTC and not column.has_zone.any():
            text = f"has no time zone, but the model was trained on UTC: add the zone, or confirm UTC with {utc}"
        elif trained == LOCAL and column.has_zone.any() and not column.is_shifted.any():
            text = f"is in UTC, but the model was trained on local time: convert the times, or confirm with {local}"
        else:
            continue
        yield Finding(column.name, f"{text} in the column mapping")


_NAMES = {UTC: "in UTC", LOCAL: "in local time"}

_BY_FORMAT = "By default, Parquet files count in UTC, and CSV files and DataFrames in local time"
