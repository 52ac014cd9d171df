"""Workbooks: .xlsx, .xlsm, .xlsb, .xls and .ods."""

import datetime
from typing import Any, BinaryIO

from .cells import Cell
from .table import Remarks, UnreadableTable, Vote

STARTS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
"""First bytes of such files."""


def rows_of_workbook(file: BinaryIO, sheet: str | None, remarks: Remarks) -> list[list[Cell]]:
    """All rows of a sheet, each as wide as the widest one.

    Args:
        file: at its start.
        sheet: by name; without it, the one with most rows that have several cells.
        remarks: get which sheet was taken.

    Raises:
        UnreadableTable: it is no workbook, needs a password, or has no such sheet.
    """
    # Loaded here: most nodes read no workbook.
    from python_calamine import CalamineError, CalamineWorkbook

    try:
        book = CalamineWorkbook.from_filelike(file)
        if sheet is not None and sheet not in book.sheet_names:
            raise UnreadableTable(f"has no sheet {sheet!r}: it has {', '.join(map(repr, book.sheet_names))}")
        names = [sheet] if sheet is not None else book.sheet_names
        sheets = {name: book.get_sheet_by_name(name) for name in names}
        rows = {
            name: [[_cell(cell) for cell in row] for row in found.to_python(skip_empty_area=False)]
            for name, found in sheets.items()
        }
    except CalamineError as error:
        why = "a workbook without a password, or as CSV"
        raise UnreadableTable(f"cannot be read as a workbook ({error}): save it as {why}") from error
    if not rows:
        raise UnreadableTable("has no sheet with cells: is this the right file?")
    sizes = {name: sum(sum(cell != "" for cell in row) > 1 for row in rows[name]) for name in rows}
    name = max(sizes, key=sizes.__getitem__)
    if rivals := [size for other, size in sizes.items() if other != name and size]:
        remarks.structure.votes.append(Vote("sheet", name, sizes[name] - max(rivals)))
    others = [other for other in rows if other != name and any(any(cell != "" for cell in row) for row in rows[other])]
    if others:
        remarks.notes.append(f"Read the sheet {name!r}, not {', '.join(map(repr, others))}.")
    for (top, left), (bottom, _) in sheets[name].merged_cell_ranges or ():
        # A value that stands for several rows belongs to each of them.
        for row in rows[name][top + 1 : bottom + 1]:
            row[left] = rows[name][top][left]
    return rows[name]


def _cell(value: Any) -> Cell:
    if isinstance(value, bool | datetime.time | datetime.timedelta):
        return str(value)
    return value.strip() if isinstance(value, str) else value
