"""Workbooks: .xlsx, .xlsm, .xlsb, .xls and .ods."""

import json
import zipfile
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from bflnode.fl.tables.native.process import ParserFailure, run_parser
from bflnode.fl.tables.native.sheet_scan import PERCENT
from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.raw import FormattedNumber, cell_text
from bflnode.fl.tables.values.table import Reading, Remarks, UnreadableTable, Vote

from .limits import check_shape, check_size

STARTS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
"""First bytes of such files."""

MEMORY_PER_BYTE = 50
"""The parser's memory limit per uncompressed byte: a cell of 6 bytes in an .xls file takes about 150."""


def read_workbook(path: Path, reading: Reading, remarks: Remarks, stored_bytes: int = 0) -> list[list[Cell]]:
    """Return all rows of `reading.sheet`, or of the visible sheet with the most rows that have several cells.

    `stored_bytes` is the size of the compressed file that `path` was unpacked from, for the expansion limit.

    Raises:
        UnreadableTable: it is not a workbook, needs a password, exceeds a limit, has no such sheet or hides rows.
    """
    try:
        with closing(
            run_parser("sheets", MEMORY_PER_BYTE * _expanded_size(path, stored_bytes), str(path), reading.sheet)
        ) as messages:
            names = next(messages)
            if reading.sheet is not None and reading.sheet not in names:
                raise UnreadableTable(f"has no sheet {reading.sheet!r}: it has {', '.join(map(repr, names))}")
            if not names:
                raise UnreadableTable("has no sheet with cells: is this the right file?")
            sheet = next(messages)
            _check_extent(sheet, reading)
            remarks.structure.lacks_formats = sheet["is_malformed"]
            if sheet["is_malformed"] and reading.stored_units is False:
                raise ParserFailure("malformed XML hides which cells are percentages")
            rows = [[_cell(cell, reading) for cell in row] for batch in messages for row in batch]
    except (ParserFailure, zipfile.BadZipFile, NotImplementedError, UnicodeError) as error:
        next_step = "copy the table to a new workbook without a password, or save it as CSV"
        raise UnreadableTable(f"cannot be read as a workbook ({error}): {next_step}") from error
    if not reading.for_prediction:
        _refuse_hidden_rows(rows, sheet["hidden_rows"])
    _note_choice(sheet["name"], dict(sheet["sizes"]), remarks)
    _note_hidden(sheet["name"], dict(sheet["sizes"]), dict(sheet["hidden_sizes"]), remarks)
    if not sheet["has_formats"] and any(isinstance(cell, float) and 0 < cell < 1 for row in rows for cell in row):
        remarks.notes.append("Number formats cannot be read from this workbook: a cell shown as 40% counts as 0.4.")
    for row, column, form in sheet["formats"]:
        if (
            0 <= row < len(rows)
            and 0 <= column < len(rows[row])
            and isinstance(number := rows[row][column], int | float)
        ):
            rows[row][column] = _formatted(number, form, reading)
            if form == PERCENT and reading.stored_units is None:
                remarks.structure.other_units = False
    unfilled = sum(map(len, rows))
    for (top, left), (bottom, _) in sheet["merged"]:
        # A value that stands for several rows belongs to each of them. An empty range may lie outside the data.
        if top < len(rows) and left < len(rows[top]):
            unfilled -= max(0, min(bottom, len(rows) - 1) - top)
            if unfilled < 0:  # filling overlapping ranges would take quadratic time
                raise UnreadableTable("has merged ranges that overlap: unmerge the cells, or save it as CSV")
            for cells in rows[top + 1 : bottom + 1]:
                cells[left] = rows[top][left]
    return rows


def _expanded_size(path: Path, stored_bytes: int) -> int:
    size = path.stat().st_size
    with path.open("rb") as file:
        if file.read(4) != STARTS[0]:
            return size
        with zipfile.ZipFile(file) as archive:
            expanded = sum(member.file_size for member in archive.infolist())
    check_size(expanded, stored_bytes or size)
    return expanded


def _check_extent(sheet: Mapping[str, Any], reading: Reading) -> None:
    height, width = sheet["shape"]
    if sheet["is_sparse"]:
        raise UnreadableTable(
            f"has a mostly empty sheet {sheet['name']!r} that extends to row {height} and column {width}: delete "
            "stray cells outside the table (Ctrl+End goes to the last one), or save it as CSV"
        )
    check_shape(height, width, reading.max_columns)


def _refuse_hidden_rows(rows: list[list[Cell]], hidden: list[tuple[int, int]]) -> None:
    """A filter may stand for consent, or be left over from a search. Only the owner knows which."""
    if count := sum(len(row) - row.count("") > 1 for start, stop in hidden for row in rows[start:stop]):
        raise UnreadableTable(
            f"has {count} hidden or filtered row{'s' * (count > 1)}: show all rows and save it to import them, or "
            "copy the visible rows to a new workbook"
        )


def _note_choice(name: str, sizes: Mapping[str, int], remarks: Remarks) -> None:
    others = {other: size for other, size in sizes.items() if other != name}
    if any(others.values()):
        remarks.structure.votes.append(Vote("sheet", name, sizes[name] - max(others.values())))
    if others:
        remarks.notes.append(f"Read the sheet {name!r}, not {', '.join(map(repr, others))}.")


def _note_hidden(name: str, sizes: Mapping[str, int], hidden: Mapping[str, int], remarks: Remarks) -> None:
    if not hidden:
        return
    longest = max(hidden, key=hidden.__getitem__)
    to_read = f"sheet = {json.dumps(longest, ensure_ascii=False)}"
    if sizes.get(name, 0) < 2 <= hidden[longest]:
        raise UnreadableTable(
            f"has a table only in a hidden sheet: unhide it, or write {to_read} in the column mapping file"
        )
    remarks.notes.append(f"Left out hidden sheets: {', '.join(map(repr, hidden))}. To read one, write {to_read}.")


def _cell(value: Cell, reading: Reading) -> Cell:
    if isinstance(value, str):
        return value if reading.for_prediction and not value.isspace() else value.strip()
    return str(value) if isinstance(value, bool) else value


def _formatted(number: float, form: int, reading: Reading) -> FormattedNumber:
    if form == PERCENT:
        percent = f"{number * 100:.15g}"  # a spreadsheet's precision; 0.07 * 100 is not exactly 7
        cell = FormattedNumber(percent if reading.stored_units is False else number)
        cell.text = f"{percent}%"
    else:
        cell = FormattedNumber(number)
        cell.text = cell_text(number).zfill(form) if cell.is_integer() else cell_text(number)
    return cell
