"""Which rows below the names are records: no sums, no names again, no remarks at the end."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

from bflnode.fl.tables.values.cells import Cell, is_number, plain
from bflnode.fl.tables.values.table import Ambiguity, Remarks, UnreadableTable

from .headers import LEADING_CELLS, LaterHeaders, is_underline

FOOT_ROWS = 30
"""Rows at the end among which remarks are looked for."""

MAX_SHOWN = 60
"""Characters of a row that a message repeats."""

USUAL_SHORT = 0.1
"""From this share of short rows on, the file just leaves out separators at their ends."""

TOTALS = frozenset(
    {
        *("total", "totals", "subtotal", "grand total", "sum", "summe", "zwischensumme", "gesamt", "gesamtsumme"),
        *("insgesamt", "totaux", "sous-total", "totale", "razem", "итого"),
    }
)
"""First cells, in small letters, of rows that sum others up, wherever they stand."""

SUMMARIES = frozenset(
    {
        *("total", "sum", "count", "mean", "average", "avg", "median", "min", "max", "std"),
        *("summe", "durchschnitt", "mittelwert", "mittel", "anzahl", "somme", "moyenne", "suma", "media", "średnia"),
    }
)
"""First words of a last row that may sum up the table: a department can be called "media"."""

_SUMMARY_WORDS = TOTALS | {"mean", "durchschnitt", "mittelwert", "somme", "suma"}
"""First cells that are unlikely to start a record, unlike "Max" or "average"."""

_EMPTY_NOTE = "the row is empty"

Row = tuple[int, Sequence[Cell]]
"""The number that a spreadsheet shows, and the cells."""


def filled_cells(row: Sequence[Cell]) -> int:
    """How many cells have something."""
    return len(row) - row.count("")


def end_of(row: Sequence[Cell]) -> int:
    """Number of cells up to the last one that has something."""
    return next((place for place in range(len(row), 0, -1) if row[place - 1] != ""), 0)


def shown(cells: Iterable[Cell]) -> str:
    """Cells for a message."""
    text = " ".join(plain(str(cell)) for cell in cells if cell != "")
    return repr(text if len(text) <= MAX_SHOWN else text[:MAX_SHOWN] + "…")


def summary_word(cells: Sequence[Cell]) -> str:
    """Return the row's first filled cell if it is a word such as "Total"; otherwise an empty string."""
    first = cells[0] or next((cell for cell in cells if cell != ""), "")
    return first if isinstance(first, str) and first.strip().casefold().rstrip(":") in _SUMMARY_WORDS else ""


def _without_headers(rows: Iterable[Row], header: Sequence[Cell], remarks: Remarks) -> Iterator[Row]:
    """Skip repeated headers with their underlines, and refuse a header with another column order."""
    later = LaterHeaders(header)
    has_no_name = later.spellings.isdisjoint
    repeated, below_header = 0, 0
    for row in rows:
        number, cells = row
        if number == below_header and is_underline(cells):
            continue
        if has_no_name(cells[:LEADING_CELLS]) or not later.may_be_header(cells):
            yield row
        elif later.is_repeated(cells):
            repeated, below_header = repeated + 1, number + 1
        elif later.is_reordered(cells):
            raise UnreadableTable(
                f"has a second header in row {number}, with the columns in another order ({shown(cells)} instead of "
                f"{shown(header)}): export all parts with the same columns in the same order"
            )
        else:
            yield row
    if repeated:
        remarks.notes.append(f"Left out {repeated} repeated header rows.")


def records_among(
    rows: Iterable[Row],
    header: Sequence[Cell],
    width: int,
    usual_cells: int,
    remarks: Remarks,
    *,
    keep_all: bool = False,
) -> Iterator[Row]:
    """The records, each with as many cells as there are columns.

    Args:
        rows: below the names, without empty ones.
        header: the row of names, which some programs repeat on each page; empty without one.
        width: number of columns.
        usual_cells: how many cells of a row mostly have something.
        remarks: get what was left out, once all records were taken.
        keep_all: whether rows that look like totals or footers are records too.

    Raises:
        UnreadableTable: a row has more cells than there are columns, or is a header with another column order.
    """
    records, sums, short = 0, list[int](), list[int]()
    tail: deque[Row] = deque()
    for number, row in _without_headers(rows, header, remarks):
        cells = row
        if len(cells) != width:
            cells = _fitted(number, cells, width)
            if len(row) < width:
                short.append(number)
        first = cells[0]
        is_total = isinstance(first, str) and first.casefold().rstrip(":") in TOTALS
        if is_total and not keep_all and filled_cells(cells) < usual_cells:
            remarks.structure.skipped.append((number, cells))
            sums.append(number)
            continue
        if not keep_all and summary_word(cells):
            remarks.structure.summaries[records + len(tail)] = (number, cells)
        tail.append((number, cells))
        if len(tail) > FOOT_ROWS:
            records += 1
            yield tail.popleft()
    if sums:
        remarks.notes.append(f"Left out {len(sums)} rows of totals, the first in row {sums[0]}.")
    while not keep_all and (size := _foot_size(tail, usual_cells, remarks)):
        foot = [tail.pop() for _ in range(size)]
        remarks.structure.skipped += foot
        for index in range(size):
            remarks.structure.summaries.pop(records + len(tail) + index, None)
        span = f"row {foot[0][0]}" if size == 1 else f"rows {foot[-1][0]} to {foot[0][0]}"
        remarks.notes.append(f"Left out {span} below the table: {shown(foot[-1][1])}")
    if tail:
        short = sorted(number for number in set(short) - set(sums) if number <= tail[-1][0])
        _say_short(short, records + len(tail), remarks)
    yield from tail


def every_row(rows: Iterable[Row], header: Sequence[Cell], width: int, remarks: Remarks) -> Iterator[Row]:
    """Yield all rows for prediction, with a note on those that may not be records.

    Repeated headers and blank lines are not rows. In a single column, though, a blank line before the last row is a
    missing value.
    """
    index, blank = 0, 0
    notes = remarks.structure.row_notes
    for number, row in _without_headers(rows, header if width > 1 else (), remarks):
        if not row or (len(row) == 1 < width and not str(row[0]).strip()):
            blank += width == 1
            continue
        for earlier in range(number - blank, number):
            notes[index] = _EMPTY_NOTE
            index += 1
            yield earlier, [""]
        blank = 0
        cells = row if len(row) == width else _fitted(number, row, width)
        if cells.count("") == width:
            notes[index] = _EMPTY_NOTE
        elif width > 1 and summary_word(cells):
            notes[index] = "the row may be a total"
        elif width > 2 and cells.count("") == width - 1:
            notes[index] = "the row has only one filled cell"
        elif len(row) < width:
            notes[index] = "the row has fewer cells than the header"
        index += 1
        yield number, cells


def _fitted(number: int, cells: Sequence[Cell], width: int) -> Sequence[Cell]:
    if end_of(cells) <= width:
        return [*cells[:width], *[""] * (width - len(cells))]
    cause = "does an unquoted cell contain the separator?"
    if any(str(cell).isdigit() for cell in cells):
        cause = "quote cells that contain the separator or a decimal comma"
    raise UnreadableTable(
        f"row {number} has {end_of(cells)} cells but the table has {width} columns ({shown(cells)}): {cause}"
    )


def _foot_size(tail: Sequence[Row], usual_cells: int, remarks: Remarks) -> int:
    """How many of the last rows sum up or remark on the table instead of belonging to it."""
    if len(tail) < 2:
        return 0
    number, cells = tail[-1]
    place, first = next((place, cell) for place, cell in enumerate(cells) if cell != "")
    if isinstance(first, str) and plain(first).casefold().split(" ")[0].rstrip(":") in SUMMARIES:
        if any(row[place] == first for _, row in list(tail)[:-1]):
            return 0
        question = f"Row {number}, the last one, begins with {first!r}. Is it a total? It was left out."
        remarks.doubts.append(
            Ambiguity(None, question, "keep_all_rows = true  # if it is a record; else delete the row")
        )
        return 1
    if filled_cells(cells) == 1 and usual_cells > 2 and not is_number(first):
        return 1
    return _rows_below_gap(tail, usual_cells)


def _rows_below_gap(tail: Sequence[Row], usual_cells: int) -> int:
    """How many rows stand apart from the others, each with half as many cells at most, such as a legend."""
    for size, ((above, _), (number, cells)) in enumerate(reversed(list(pairwise(tail))), 1):
        if filled_cells(cells) > usual_cells / 2:
            return 0
        if number - above > 1:
            body = [row for row, _ in list(tail)[:-size]]
            return size if body[-1] - body[0] == len(body) - 1 else 0
    return 0


def _say_short(short: Sequence[int], records: int, remarks: Remarks) -> None:
    if len(short) > USUAL_SHORT * records:
        remarks.notes.append(
            f"{len(short)} rows have fewer cells than there are columns: the last ones count as empty."
        )
    elif short:
        more = f", and {len(short) - 1} more rows" if len(short) > 1 else ""
        question = f"Row {short[0]} has fewer cells than there are columns{more}. Is it truncated?"
        remarks.doubts.append(Ambiguity(None, question, "Complete the row in the file, or delete it."))
