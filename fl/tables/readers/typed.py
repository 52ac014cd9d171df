"""Build columns for formats that declare names and types themselves: Parquet, SPSS, Stata and SAS."""

from collections.abc import Iterable
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.raw import IndexedCells, NumericCells
from bflnode.fl.tables.values.table import Column, Reading, Remarks

from .gaps import column_of_numbers
from .kinds import Cells, Habits, column_of


def numeric_column(name: str, numbers: NDArray[np.float64], reading: Reading, remarks: Remarks) -> Column:
    """Build a column from declared numbers; NaN is a missing value."""
    return replace(column_of_numbers(name, numbers, reading.missing_in(name), remarks), raw=NumericCells(numbers))


def inferred_column(name: str, cells: IndexedCells, reading: Reading, remarks: Remarks) -> Column:
    """Build a column from other cells, inferring its type as for a CSV file."""
    rows = np.arange(1, len(cells.codes) + 1)
    habits = Habits(decimal=reading.decimal, day_first=reading.day_first, stated=reading)
    codes = cells.codes.astype(np.int32)
    return column_of(Cells(name, cells.values, codes, rows, reading.missing_in(name)), habits, remarks)


def index_cells(cells: Iterable[Cell]) -> IndexedCells:
    """Dictionary-encode cells."""
    indices: dict[Cell, int] = {}
    codes = np.fromiter((indices.setdefault(cell, len(indices)) for cell in cells), np.int32)
    return IndexedCells(list(indices), codes)
