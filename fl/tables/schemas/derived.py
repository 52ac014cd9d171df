"""Numeric columns that are computed from other cells of the same row.

    pressure[1], pressure[2]     the parts of a value such as 120/80
    years(born, admitted)        the years between two dates; the second may be a constant such as 2024-01-01

An expression can be a schema column's `source`, or stand for a column name in the column mapping file.
"""

import re
from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.values.cells import as_text, plain
from bflnode.fl.tables.values.dates import written_date
from bflnode.fl.tables.values.numerals import numeral
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import Column, Kind, Reading, Table

DAYS_PER_YEAR = 365.25
"""The Julian year; an age is off by at most a day."""

PAIR = re.compile(r"([0-9]{1,3}(?:[.,][0-9]{1,2})?) ?/ ?([0-9]{1,3}(?:[.,][0-9]{1,2})?)(?: ?mm ?hg)?", re.IGNORECASE)
"""Two measurements in one cell. With at most two decimals, the decimal mark is never ambiguous."""

_PART = re.compile(r"(.+)\[([12])\]")
_YEARS = re.compile(r"years\(([^,]+), ?([^,]+)\)")


def operands(expression: str) -> tuple[str, ...]:
    """Return the column names in an expression; none if the text is not an expression."""
    if part := _PART.fullmatch(expression):
        return (part[1],)
    if years := _YEARS.fullmatch(expression):
        return (years[1], years[2]) if _constant(years[2]) is None else (years[1],)
    return ()


def can_derive(table: Table, expression: str) -> bool:
    """Whether the text is an expression over columns that the table has."""
    names = operands(expression)
    return bool(names) and all(map(table.has, names))


def derive(
    table: Table, expression: str, days: Callable[[Column], NDArray[np.float64]], reading: Reading | None = None
) -> Column:
    """Evaluate an expression for which `can_derive` holds; `days` parses a date column into days since 1970."""
    columns = [table.column(name) for name in operands(expression)]
    if part := _PART.fullmatch(expression):
        cells, codes = columns[0].cells()
        missing = set(map(plain, (reading or Reading()).missing_in(columns[0].name) or ()))
        cells = ["" if plain(as_text(cell)) in missing else cell for cell in cells]
        pairs = [PAIR.fullmatch(plain(as_text(cell))) for cell in cells]
        parts = [None if pair is None else numeral(pair[int(part[2])]) for pair in pairs]
        numbers = np.array([np.nan if found is None else found.value(".") for found in parts])
        return Column(expression, Kind.NUMBER, numbers[codes], raw=IndexedCells(cells, codes))
    years = _YEARS.fullmatch(expression)
    assert years is not None, "the caller checks the expression"
    start, constant = days(columns[0]), _constant(years[2])
    end = days(columns[1]) if constant is None else constant
    # The raw cell is the date that could not be read, so that it is reported.
    (first, first_codes), (last, last_codes) = columns[0].cells(), columns[-1].cells()
    raw = IndexedCells([*first, *last], np.where(np.isnan(start), first_codes, last_codes + len(first)))
    return Column(expression, Kind.NUMBER, (end - start) / DAYS_PER_YEAR, raw=raw)


def _constant(text: str) -> float | None:
    date = written_date(text)
    return None if date is None or date.is_open else date.days(day_first=True)
