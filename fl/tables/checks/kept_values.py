"""Notices new values in a column that filters rows, such as `declined` beside `yes` in a consent column.

A dataset stores each such column's frequent values among the rows that it keeps. Rare values may identify a person, so
they are only counted.
"""

import json
from collections import Counter
from collections.abc import Iterator

import numpy as np

from bflnode.fl.tables.schemas.columns import comparable
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.persons import is_personal
from bflnode.fl.tables.values.cells import as_text
from bflnode.fl.tables.values.table import Table

MIN_ROWS = 10
"""The rows that a value needs to be stored."""

MAX_ANSWERS = 2
"""A column that keeps more frequent values is a category such as the ward, in which new values are ordinary."""


def kept_values(table: Table, mapping: ColumnMapping) -> bytes:
    """Count the values of the `leave_out` columns in the rows that are kept, as JSON; empty without such columns."""
    columns = {}
    for name in mapping.leave_out:
        column = table.column(name)
        if is_personal(column) or column.name == table.unit:
            continue
        cells, indices = column.cells()
        counts = Counter[str]()
        for cell, rows in zip(cells, np.bincount(indices, minlength=len(cells)).tolist(), strict=True):
            counts[comparable(as_text(cell).strip())] += rows
        frequent = {value: rows for value, rows in counts.most_common(MAX_ANSWERS + 1) if rows >= MIN_ROWS}
        columns[name] = {"rows": table.rows, "frequent": frequent}
    return json.dumps(columns).encode() if columns else b""


def new_kept_values(before: bytes, now: bytes) -> Iterator[tuple[str, int, list[str]]]:
    """Yield each column with more rows of unusual values than before, those rows, and their frequent values."""
    later = json.loads(now or b"{}")
    for name, earlier in json.loads(before or b"{}").items():
        usual = earlier["frequent"]
        unusual_before = earlier["rows"] - sum(usual.values())
        if name not in later or not 0 < len(usual) <= MAX_ANSWERS or unusual_before >= MIN_ROWS:
            continue
        frequent = later[name]["frequent"]
        unusual = later[name]["rows"] - sum(frequent.get(value, 0) for value in usual)
        if unusual > unusual_before:
            yield name, unusual, [value for value in frequent if value not in usual]
