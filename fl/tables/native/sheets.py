"""Choose a workbook's sheet and load it with calamine."""

import zipfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .process import serve
from .sheet_scan import SheetScan, WorkbookScanner

FREE_AREA = 4_000_000
"""Cells from A1 to the last filled row and column that a sheet may span however empty it is: 32 bytes each."""

MAX_SPARSENESS = 20
"""In a larger sheet, the most cells per filled cell."""

BATCH_ROWS = 500
"""Rows per message."""


def parse(path: str, wanted: str | None) -> Iterator[Any]:
    """Yield the sheets' names, a description of the chosen sheet, and batches of its rows."""
    from python_calamine import CalamineWorkbook, SheetVisibleEnum

    with ExitStack() as stack:
        book = CalamineWorkbook.from_filelike(file := stack.enter_context(Path(path).open("rb")))
        yield book.sheet_names
        file.seek(0)
        scanner = WorkbookScanner(stack.enter_context(zipfile.ZipFile(path))) if file.read(2) == b"PK" else None
        hidden = {one.name for one in book.sheets_metadata if one.visible != SheetVisibleEnum.Visible}
        if wanted is not None or hidden.issuperset(book.sheet_names):
            hidden.clear()
        sizes, hidden_sizes, best = list[tuple[str, int]](), list[tuple[str, int]](), None
        for name in book.sheet_names if wanted is None else [wanted]:
            scan = scanner.scan(name) if scanner else SheetScan()
            sheet = None if _is_sparse(scan) else book.get_sheet_by_name(name)
            if sheet is not None:
                _measure(sheet, scan)
            if scan.filled:
                (hidden_sizes if name in hidden else sizes).append((name, scan.records))
            if name in hidden:
                continue
            if best is None or (scan.records, bool(scan.filled)) > (best[1].records, bool(best[1].filled)):
                best = name, scan, sheet
        if best is None:
            return
        name, scan, sheet = best
        if scanner:
            scanner.scan_ods(name, scan)
        yield {
            "name": name,
            "sizes": sizes,
            "hidden_sizes": hidden_sizes,
            "shape": (scan.height, scan.width),
            "is_sparse": _is_sparse(scan),
            "formats": scan.formats,
            "hidden_rows": [(rows.start, rows.stop) for rows in scan.hidden_rows],
            "merged": [] if sheet is None else _merged_ranges(sheet),
            "has_formats": scanner is not None and scanner.has_formats,
            "is_malformed": scanner is not None and scanner.is_malformed and scanner.has_percentages,
        }
    if sheet is not None and not _is_sparse(scan):
        rows = sheet.to_python(skip_empty_area=False)
        yield from (rows[start : start + BATCH_ROWS] for start in range(0, len(rows), BATCH_ROWS))


def _merged_ranges(sheet: Any) -> list[Any]:
    """None are known in an ODS file."""
    from python_calamine import MergedCellsNotSupported

    try:
        return list(sheet.merged_cell_ranges)
    except MergedCellsNotSupported:
        return []


def _is_sparse(scan: SheetScan) -> bool:
    return scan.height * scan.width > max(FREE_AREA, MAX_SPARSENESS * scan.filled)


def _measure(sheet: Any, scan: SheetScan) -> None:
    """Replace the scan's estimates by the loaded sheet's counts, in which blank text is an empty cell."""
    scan.filled = scan.records = 0
    if sheet.end is None:
        return
    scan.height, scan.width = sheet.end[0] + 1, sheet.end[1] + 1
    for row in sheet.iter_rows():
        if row.count("") < len(row):
            filled = sum(not isinstance(cell, str) or bool(cell.strip()) for cell in row)
            scan.filled += filled
            scan.records += filled > 1


if __name__ == "__main__":
    serve(parse)
