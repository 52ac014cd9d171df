"""Tables made in memory, as reading makes them of files."""

import csv
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from bflnode.fl.tables.values.table import Column, Kind, Table


def table_of(**columns: Sequence[object]) -> Table:
    """A table of these columns; None is a gap."""
    return Table(
        Path("site.csv"), tuple(column_of(*item) for item in columns.items()), len(next(iter(columns.values())))
    )


def csv_of(path: Path, mapping: str = "", **columns: Sequence[object]) -> Path:
    """Write a CSV file and its column mapping; the target `y` alternates between 0 and 1 unless it is given."""
    columns.setdefault("y", [row % 2 for row in range(len(next(iter(columns.values()))))])
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([columns, *zip(*columns.values(), strict=True)])
    path.with_suffix(".toml").write_text(mapping, encoding="utf-8")
    return path


def column_of(name: str, values: Sequence[object]) -> Column:
    """A column of texts if one of the values is a text, else of numbers."""
    if any(isinstance(value, str) for value in values):
        return Column(name, Kind.CATEGORY, texts=np.array(values, dtype=object))
    numbers = [np.nan if value is None else value for value in values]
    return Column(name, Kind.NUMBER, numbers=np.array(numbers, dtype=np.float64))
