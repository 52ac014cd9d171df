"""A person's file as a table.

Here belongs the order of the steps: encoding, separator, layout, columns, what each column is. Every step says what it
did, and asks what only the file's owner knows.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.support.text_file import DecodingError, TextFileError
from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.raw import PackedCells
from bflnode.fl.tables.values.table import Column, Reading, Remarks, Table, UnreadableTable, setting_for

from .delimited import DelimitedText
from .formats import PARQUET_SUFFIXES, folder_files, is_part, partition_values, table_name
from .gaps import ask_about_days, column_of_numbers
from .gathering import GatheredColumn, gathered
from .in_memory import IN_MEMORY, MemoryTable, memory_columns
from .kinds import Cells, Habits, column_of, date_order, decimal_marks
from .layout import Layout, UniqueNames, laid_out
from .limits import MAX_PARTS, check_size
from .parquet import parquet_columns, read_parquet_parts
from .signatures import HEAD_BYTES, detect_format
from .source import open_source
from .statistics_files import statistics_columns
from .workbook import read_workbook

Rows = Callable[[], Iterable[Sequence[Cell]]]
"""Gives all rows from the first one on, each time it is called."""

_LAYOUT_SETTINGS = ("separator", "quoting", "header", "names", "sheet")

NOTHING_SAID = Reading()
"""All is found out from the file."""


def read_table(path: Path, reading: Reading = NOTHING_SAID, progress: Progress = silent) -> Table:
    """Read a table from delimited text, a workbook, or a Parquet, SPSS, Stata or SAS file.

    Args:
        path: the file, which may be compressed, or a folder of parts.
        reading: what a person said about it.
        progress: of long reading.

    Raises:
        DatasetError: names the file, the row and column, what is wrong and what to do.
    """
    remarks = Remarks()
    try:
        columns = (_folder_columns if path.is_dir() else _file_columns)(path, reading, remarks, progress)
        columns = tuple(_finished(column, reading.missing_in(column.name), remarks) for column in columns)
    except MemoryError:
        raise DatasetError(
            f"{path} does not fit in memory: export fewer rows or columns, or free some memory"
        ) from None
    except OSError as error:
        raise DatasetError(f"{path} cannot be read ({error.strerror}): check the path") from error
    except DecodingError as error:
        raise DatasetError(f"{path} {error.cause}: {_encoding_advice(path, reading)}") from error
    except (UnreadableTable, TextFileError) as error:
        raise DatasetError(f"{path} {error}") from error
    if not columns:
        raise DatasetError(f"{path} has no columns: is this the right file?")
    first = columns[0].numbers if columns[0].numbers is not None else columns[0].texts
    assert first is not None, "a column has numbers or texts"
    if not len(first):
        raise DatasetError(f"{path} has a header but no records: is this the right file?")
    table = Table(
        path, columns, len(first), tuple(remarks.notes), tuple(remarks.doubts), remarks.structure, reading=reading
    )
    for name in (*reading.missing, *reading.decimal_in, *reading.suffix, *reading.time_zone):
        table.column(name)
    stored = table.structure.other_units
    return table if stored is None else _with_variants(table, read_table(path, replace(reading, stored_units=stored)))


def _encoding_advice(path: Path, reading: Reading) -> str:
    mapping = f"the column mapping file, by default {path.parent / table_name(path)}.toml"
    others = "Central European text is usually cp1250, Cyrillic cp1251, Japanese cp932 and Chinese gb18030"
    if reading.encoding:
        return (
            f"save it as UTF-8 (in Excel, 'CSV UTF-8') and delete the line `encoding` from {mapping}. Or correct "
            f"that line: Western European text is cp1252 or latin-1. {others}"
        )
    return (
        f"save it as UTF-8 (in Excel, 'CSV UTF-8'). Or name its encoding in {mapping}: for English or Western "
        f'European text from Windows, write the line `encoding = "cp1252"`. {others}'
    )


def read_source(source: Path | MemoryTable, reading: Reading, progress: Progress = silent) -> Table:
    """`read_table`, also for a table in memory."""
    if isinstance(source, Path):
        return read_table(source, reading, progress)
    remarks = Remarks()
    _note_unused(reading, ("encoding", *_LAYOUT_SETTINGS), remarks)
    found = memory_columns(source, reading, remarks)
    try:
        columns = tuple(_finished(column, reading.missing_in(column.name), remarks) for column in found)
    except MemoryError:
        raise DatasetError(f"{IN_MEMORY} does not fit in memory twice: give fewer rows or columns at once") from None
    rows = len(source.columns[0][1])
    table = Table(IN_MEMORY, columns, rows, tuple(remarks.notes), tuple(remarks.doubts), reading=reading)
    for name in (*reading.missing, *reading.decimal_in, *reading.suffix, *reading.time_zone):
        table.column(name)
    return table


class SharedRead:
    """Lets the two steps of an import, the search for shared people and the encoding, read their file once."""

    def __init__(self, progress: Progress = silent) -> None:
        self._progress = progress
        self._table: Table | None = None

    def first(self, path: Path, reading: Reading) -> Table:
        """As `read_table`; the table is kept."""
        self._table = read_table(path, reading, self._progress)
        return self._table

    def second(self, path: Path, reading: Reading) -> Table:
        """As `read_table`; gives up the kept table, and returns it if these settings would read the same."""
        kept, self._table = self._table, None
        if (
            kept is not None
            and kept.path == path
            and kept.reading == replace(reading, stored_units=None, max_columns=kept.reading.max_columns)
            and (not reading.known_names or any(map(kept.has, reading.known_names)))
            and kept.structure.other_units is None
            and not kept.structure.lacks_formats
            and len(kept.columns) <= reading.max_columns
        ):
            return replace(kept, reading=reading)
        return read_table(path, reading, self._progress)


def _with_variants(table: Table, other: Table) -> Table:
    """Attach the columns of the same file in other units, for `Table.in_units`."""
    if (table.rows, len(table.columns)) != (other.rows, len(other.columns)):
        raise DatasetError(f"{table.path}: the unit of its cells decides which rows are totals: set keep_all_rows")
    pairs, stored = zip(table.columns, other.columns, strict=True), bool(other.reading.stored_units)
    return replace(table, columns=tuple(replace(column, variants={stored: variant}) for column, variant in pairs))


def _note_unused(reading: Reading, settings: Sequence[str], remarks: Remarks) -> None:
    remarks.notes.extend(f"`{name}` has no effect on this file format." for name in settings if getattr(reading, name))


def _file_columns(path: Path, reading: Reading, remarks: Remarks, progress: Progress) -> tuple[Column, ...]:
    source = open_source(path)
    with source.open() as file:
        kind = detect_format(file.read(HEAD_BYTES))
    if kind == "text":
        return _text_columns(DelimitedText([(source, {})], reading, remarks, progress), reading, remarks)
    if kind == "parquet":
        _note_unused(reading, ("encoding", *_LAYOUT_SETTINGS), remarks)
        with source.on_disk() as plain:
            return parquet_columns(plain, reading, remarks, progress)
    if kind == "workbook":
        _note_unused(reading, ("encoding", "separator", "quoting"), remarks)
        with source.on_disk() as plain:
            rows = read_workbook(plain, reading, remarks, path.stat().st_size)
        return _columns(lambda: rows, reading, remarks)
    _note_unused(reading, ("encoding", *_LAYOUT_SETTINGS) if kind == "por" else _LAYOUT_SETTINGS, remarks)
    return statistics_columns(source, kind, reading, remarks, progress)


def _folder_columns(folder: Path, reading: Reading, remarks: Remarks, progress: Progress) -> tuple[Column, ...]:
    if (folder / "_delta_log").exists() or (folder / ".hoodie").exists():
        raise UnreadableTable("is a Delta Lake or Hudi table, whose files include deleted rows: export it as Parquet")
    paths = list(islice(folder_files(folder), MAX_PARTS + 1))
    are_parquet = {path.suffix.lower() in PARQUET_SUFFIXES for path in paths}
    if len(are_parquet) != 1 or not all(map(is_part, paths)):
        raise UnreadableTable(
            "is a folder, but not one of only Parquet files or part-N.csv files: name the table's file"
        )
    if len(paths) > MAX_PARTS:
        raise UnreadableTable(f"has more than {MAX_PARTS:,} parts, the limit: export it in fewer files")
    remarks.notes.append(f"Read {len(paths)} files as parts of one table.")
    parts = [(path, partition_values(folder, path)) for path in paths]
    if are_parquet.pop():
        _note_unused(reading, ("encoding", *_LAYOUT_SETTINGS), remarks)
        return read_parquet_parts(parts, reading, remarks, progress)
    sources, expanded, stored = [], 0, 0
    for path, values in parts:
        try:
            source = open_source(path)
        except UnreadableTable as error:
            raise UnreadableTable(f"has a part {path.name!r} that {error}") from error
        expanded, stored = expanded + source.size_bytes, stored + path.stat().st_size
        check_size(expanded, stored)
        sources.append((source, values))
    return _text_columns(DelimitedText(sources, reading, remarks, progress), reading, remarks)


def _text_columns(text: DelimitedText, reading: Reading, remarks: Remarks) -> tuple[Column, ...]:
    _note_unused(reading, ("sheet",), remarks)
    return _columns(text.rows, reading, remarks, text)


def _columns(rows: Rows, reading: Reading, remarks: Remarks, text: DelimitedText | None = None) -> tuple[Column, ...]:
    likely_decimal = "," if text is not None and text.separator == ";" else "."
    may_have_row_names = text is not None and text.may_have_row_names
    regular = None
    if text is not None and text.suits_arrow:
        from .regular_text import split_regular

        regular = split_regular(text, reading, remarks)
    if regular is None:
        layout, records = laid_out(rows(), reading, remarks, may_have_row_names=may_have_row_names)
        columns, numbers = gathered(records, range(layout.width), is_plain=text is not None)
    else:
        layout, numbers = regular.layout, regular.numbers
        columns = regular.gathered(range(layout.width), is_plain=True)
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
        if regular is None:
            _, records = laid_out(rows(), reading, Remarks(), may_have_row_names=may_have_row_names)
            as_cells = gathered(records, again, is_plain=False)[0]
        else:
            as_cells = regular.gathered(again, is_plain=False)
        for place, column in zip(again, as_cells, strict=True):
            columns[place] = column
        habits = _habits(columns, reading, likely_decimal)
    found = []
    remarks.structure.likely_decimal = likely_decimal
    for place, name in _names(layout, columns, remarks).items():
        remarks.structure.places[name] = place
        column, columns[place] = columns[place], GatheredColumn()
        if column.numbers:
            values = np.concatenate(column.numbers) if column.numbers[1:] else column.numbers[0]
            parsed = column_of_numbers(name, values, reading.missing_in(name), remarks)
            found.append(replace(parsed, raw=PackedCells(column.encoded or column.chunks, column.mark)))
        else:
            cells = Cells(name, list(column.cells), np.concatenate(column.codes), numbers, reading.missing_in(name))
            found.append(column_of(cells, habits, remarks))
    return tuple(found)


def _habits(columns: Sequence[GatheredColumn], reading: Reading, likely_decimal: str) -> Habits:
    marks = {column.mark for column in columns if column.is_proven}
    orders = set()
    for column in columns:
        marks |= decimal_marks(column.cells)
        orders.add(date_order(column.cells))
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
    names = UniqueNames(remarks)
    return {
        place: names.add(name, place)
        for place, name in enumerate(layout.names)
        if name or not _is_empty(columns[place])
    }


def _is_empty(column: GatheredColumn) -> bool:
    if column.numbers:
        return all(np.isnan(numbers).all() for numbers in column.numbers)
    return set(column.cells) <= {""}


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
