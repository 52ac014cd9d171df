"""A person's file as a table.

Here belongs the order of the steps: encoding, separator, layout, columns, what each column is. Every step says what it
did, and asks what only the file's owner knows.
"""

import io
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from bflnode.fl.file_tree import Progress, silent
from bflnode.fl.samples import DatasetError

from .cells import Cell
from .decoding import encoding_of
from .dialect import has_rival, rows_of, separator_of
from .gaps import ask_about_days, column_of_numbers
from .gathering import GatheredColumn, gathered
from .kinds import Cells, Habits, column_of, date_order, decimal_marks
from .layout import Layout, laid_out
from .parquet import START as PARQUET_START
from .parquet import parquet_columns
from .raw import PackedCells
from .table import Column, Doubt, Reading, Remarks, Table, UnreadableTable, Vote, setting_for
from .workbook import STARTS as WORKBOOK_STARTS
from .workbook import rows_of_workbook

Rows = Callable[[], Iterable[Sequence[Cell]]]
"""Gives all rows from the first one on, each time it is called."""

_JSON_START = re.compile(r'\s*(?:\[\s*)?\{\s*"')

NOTHING_SAID = Reading()
"""All is found out from the file."""


def read_table(path: Path, reading: Reading = NOTHING_SAID, progress: Progress = silent) -> Table:
    """Read a table from a CSV or other text file, a workbook or a Parquet file.

    Args:
        path: of the file.
        reading: what a person said about it.
        progress: of long reading.

    Raises:
        DatasetError: names the file, the row and column, what is wrong and what to do.
    """
    remarks = Remarks()
    try:
        with path.open("rb") as file:
            start = file.read(4)
        if start == PARQUET_START:
            _note_unused(reading, ("encoding", "separator", "header", "names", "sheet"), remarks)
            columns = parquet_columns(path, reading, remarks, progress)
        elif start in WORKBOOK_STARTS:
            _note_unused(reading, ("encoding", "separator"), remarks)
            with path.open("rb") as file:
                rows = rows_of_workbook(file, reading.sheet, remarks)
            columns = _columns(lambda: rows, reading, remarks, likely_decimal=".", is_plain=False)
        else:
            _note_unused(reading, ("sheet",), remarks)
            columns = _text_columns(path, reading, remarks, progress)
    except OSError as error:
        raise DatasetError(f"{path} cannot be read ({error.strerror}): check the path") from error
    except UnreadableTable as error:
        raise DatasetError(f"{path} {error}") from error
    columns = tuple(_finished(column, reading.missing_in(column.name), remarks) for column in columns)
    first = columns[0].numbers if columns[0].numbers is not None else columns[0].texts
    assert first is not None, "a column has numbers or texts"
    table = Table(path, columns, len(first), tuple(remarks.notes), tuple(remarks.doubts), remarks.structure)
    for name in (*reading.missing, *reading.decimal_in, *reading.suffix):
        table.column(name)
    return table


def _note_unused(reading: Reading, settings: Sequence[str], remarks: Remarks) -> None:
    remarks.notes.extend(f"`{name}` has no effect on this file format." for name in settings if getattr(reading, name))


def _text_columns(path: Path, reading: Reading, remarks: Remarks, progress: Progress) -> tuple[Column, ...]:
    size_bytes = path.stat().st_size
    with path.open("rb") as file:
        encoding = encoding_of(file, reading.encoding, remarks, has_header=not reading.names)
    with path.open(encoding=encoding, newline="") as text:
        beginning = text.read(2**16)
    if _JSON_START.match(beginning):
        raise UnreadableTable("is JSON, not a table: save it as .csv or .xlsx")
    separator = reading.separator or separator_of(beginning)
    # With a header, another separator would not give the schema's column names.
    if reading.names and not reading.separator and has_rival(beginning, separator, len(reading.names)):
        remarks.structure.votes.append(Vote("separator", separator, 0))

    def rows() -> Iterator[list[str]]:
        with path.open("rb") as file, io.TextIOWrapper(file, encoding, newline="") as text:
            for number, row in enumerate(rows_of(text, separator)):
                if number % 1000 == 0:
                    progress(file.tell(), size_bytes)
                yield row
        progress(size_bytes, size_bytes)

    return _columns(rows, reading, remarks, likely_decimal="," if separator == ";" else ".", is_plain=True)


def _columns(
    rows: Rows, reading: Reading, remarks: Remarks, *, likely_decimal: str, is_plain: bool
) -> tuple[Column, ...]:
    layout, records = laid_out(rows(), reading, remarks)
    columns, numbers = gathered(records, range(layout.width), is_plain=is_plain)
    if not len(numbers):
        raise UnreadableTable("has a header but no records: is this the right file?")
    habits = _habits(columns, reading, likely_decimal)
    # Few columns need this: the first unusual cell came late, or all numbers are like 1.234.
    again = [
        place
        for place, column in enumerate(columns)
        if column.is_broken
        or (column.mark and not column.is_proven and column.mark != habits.decimal)
        or setting_for(layout.names[place], reading.decimal_in) is not None
    ]
    if again:
        _, records = laid_out(rows(), reading, Remarks())
        for place, column in zip(again, gathered(records, again, is_plain=False)[0], strict=True):
            columns[place] = column
        habits = _habits(columns, reading, likely_decimal)
    found = []
    remarks.structure.likely_decimal = likely_decimal
    for place, name in _names(layout, columns, remarks).items():
        remarks.structure.places[name] = place
        column, columns[place] = columns[place], GatheredColumn()
        if column.numbers:
            parsed = column_of_numbers(name, np.concatenate(column.numbers), reading.missing_in(name), remarks)
            found.append(replace(parsed, raw=PackedCells(column.chunks, column.mark)))
        else:
            cells = Cells(name, list(column.places), np.concatenate(column.codes), numbers, reading.missing_in(name))
            found.append(column_of(cells, habits, remarks))
    return tuple(found)


def _habits(columns: Sequence[GatheredColumn], reading: Reading, likely_decimal: str) -> Habits:
    marks = {column.mark for column in columns if column.is_proven}
    orders = set()
    for column in columns:
        marks |= decimal_marks(column.places)
        orders.add(date_order(column.places))
    orders.discard(None)
    usual = reading.usual or NOTHING_SAID
    days_first = (reading.day_first, orders.pop() if len(orders) == 1 else None, usual.day_first)
    return Habits(
        decimal=reading.decimal or (marks.pop() if len(marks) == 1 else None) or usual.decimal,
        likely_decimal=likely_decimal,
        day_first=next((order for order in days_first if order is not None), None),
        stated=reading,
    )


def _names(layout: Layout, columns: Sequence[GatheredColumn], remarks: Remarks) -> dict[int, str]:
    """A name of its own for each column that has a name or a cell."""
    names: dict[int, str] = {}
    seen = Counter[str]()
    for place, column in enumerate(columns):
        name = layout.names[place]
        if not name and _is_empty(column):
            continue
        name = name or f"column {place + 1}"
        seen[name] += 1
        names[place] = name if seen[name] == 1 else f"{name} ({seen[name]})"
        if seen[name] > 1:
            question = f"Two columns are called {name!r}. Which is meant? The second was renamed to {names[place]!r}."
            remarks.doubts.append(Doubt(name, question, "Give each column a unique name in the file."))
    return names


def _is_empty(column: GatheredColumn) -> bool:
    if column.numbers:
        return all(np.isnan(numbers).all() for numbers in column.numbers)
    return set(column.places) <= {""}


def _finished(column: Column, missing: tuple[str, ...] | None, remarks: Remarks) -> Column:
    """The column without the numbers of which a person said that they mean "missing"."""
    if column.numbers is None or column.is_date:
        return column
    if missing is None:
        ask_about_days(column, remarks)
        return column
    numbers = column.numbers.copy()
    for value in missing:
        try:
            numbers[numbers == float(value)] = np.nan
        except ValueError:
            continue
    return replace(column, numbers=numbers)
