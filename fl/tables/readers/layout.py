"""Where a table begins among the rows of its file: below a title, with names or without."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice, tee

from bflnode.fl.tables.values.cells import Cell, as_text, is_missing, is_missing_word, is_number, is_word
from bflnode.fl.tables.values.numerals import is_limit
from bflnode.fl.tables.values.table import Ambiguity, PreambleNote, Reading, Remarks, UnreadableTable

from .headers import SAMPLE_ROWS, LaterHeaders, is_underline, name_keys, odd_name_places
from .records import Row, end_of, every_row, filled_cells, records_among, shown

HEAD_ROWS = 1000
"""Rows with cells from which the layout is told."""

MAX_UNIT = 12
"""Characters of a unit: `mmol/l`, `kg/m2`, `[years]`."""


@dataclass(frozen=True, slots=True)
class Layout:
    """Where the columns are.

    Attributes:
        names: one a column, empty where the header has none.
        header: the file's own row of names; empty without one.
    """

    names: tuple[str, ...]
    header: tuple[Cell, ...] = field(default=(), compare=False)

    @property
    def width(self) -> int:
        """Number of columns."""
        return len(self.names)


class UniqueNames:
    """Names unnamed columns by position, and renames duplicates with a question."""

    def __init__(self, remarks: Remarks) -> None:
        self._remarks = remarks
        self._seen = Counter[str]()

    def add(self, name: str, index: int) -> str:
        """Return a name for the column at `index` that no earlier column has."""
        unique = name = name or f"column {index + 1}"
        while unique in self._seen:
            self._seen[name] += 1
            unique = f"{name} ({self._seen[name]})"
        self._seen[unique] = 1
        if unique != name:
            question = f"Two columns are called {name!r}. Which is meant? The second was renamed to {unique!r}."
            self._remarks.doubts.append(Ambiguity(name, question, "Give each column a unique name in the file."))
        return unique


def laid_out(
    rows: Iterable[Sequence[Cell]], reading: Reading, remarks: Remarks, *, may_have_row_names: bool = False
) -> tuple[Layout, Iterator[Row]]:
    """The layout, and the records: rows of as many cells as there are columns.

    Args:
        rows: all, empty ones too.
        reading: whose `header` and `names` count here.
        remarks: get what is left out; those about the end only once all records were taken.
        may_have_row_names: whether the header may lack a cell for the first column, as R writes it.

    Raises:
        UnreadableTable: there is no table; while records are taken: a row has more cells than the header.
    """
    header = 0 if reading.names and reading.header is None else reading.header
    numbered: Iterator[Row] = enumerate(rows, 1)
    unfiltered = None
    if reading.for_prediction:
        numbered, unfiltered = tee(numbered)
    filled = _filled_rows(numbered, remarks if unfiltered is None else Remarks())
    head = list(islice(filled, HEAD_ROWS))
    if not head:
        raise UnreadableTable("has no cells: is this the right file?")
    usual_cells = Counter(filled_cells(row) for _, row in head).most_common(1)[0][0]
    ends = Counter(end_of(row) for _, row in head).most_common()
    width = max(end for end, count in ends if count == ends[0][1])
    keep_all = reading.keep_all_rows or reading.for_prediction
    if header is None:
        header = _known_header(head, width, reading.known_names)
    first = 0 if keep_all and header == 0 else _header_index(head, width, header)
    if first:
        cells = chain.from_iterable(row for _, row in head[:first])
        remarks.notes.append(PreambleNote(f"Left out above the table: {shown(cells)}"))
    number, top = head[first]
    body = head[first + 1 :]
    # Without empty columns at the end, which a last separator makes.
    used = min(len(top), max(end for end, _ in ends))
    if header == 0 or (header is None and not _has_names(top, body)):
        if header is None:
            question = f"Row {number} has values instead of names ({shown(top)}). Is the header missing?"
            remedy = f'names = ["age", …] with a name for each column; or header = {number} if that row has the names'
            remarks.doubts.append(Ambiguity(None, question, remedy))
        remarks.structure.skipped += head[:first]
        width = max(width, used)
        layout = Layout(_named(reading, ("",) * width))
        if unfiltered is not None:
            return layout, every_row(islice(unfiltered, number - 1 if first else 0, None), (), width, remarks)
        return layout, records_among(chain(head[first:], filled), (), width, usual_cells, remarks, keep_all=keep_all)
    if body and body[0][0] == number + 1 and is_underline(body[0][1]):
        number, _ = body.pop(0)
        remarks.notes.append("Left out the row of dashes below the header.")
    if may_have_row_names and _has_row_names(top, body, width):
        remarks.notes.append("The header has no cell for the first column, which is read as R's row names.")
        top = ["", *top]
    top = top[: max(end_of(top), used)]
    layout = Layout(_named(reading, tuple(map(as_text, top))), tuple(top))
    if unfiltered is not None:
        if body and body[0][0] == number + 1 and _has_units([row for _, row in body[:4]]):
            remarks.structure.row_notes[0] = "the row may hold units of measurement"
        return layout, every_row(islice(unfiltered, number, None), top, layout.width, remarks)
    if body and not keep_all and _has_units([row for _, row in body[:4]]) and not _is_reordered(top, body[0]):
        remarks.structure.skipped.append(body[0])
        remarks.notes.append(f"Left out the row of units below the header: {shown(body.pop(0)[1])}")
    return layout, records_among(chain(body, filled), top, layout.width, usual_cells, remarks, keep_all=keep_all)


def _filled_rows(rows: Iterable[Row], remarks: Remarks) -> Iterator[Row]:
    """Skip empty rows, with a note on those inside the table that are more than a blank line."""
    skipped, pending, has_started = 0, 0, False
    for number, row in rows:
        if row and any(cell != "" for cell in row):
            skipped, pending, has_started = skipped + pending, 0, True
            yield number, row
        elif row and has_started:
            pending += 1
    if skipped:
        remarks.notes.append(f"Left out {skipped} empty rows.")


def _has_row_names(top: Sequence[Cell], body: list[Row], width: int) -> bool:
    """Whether every row has one cell more than the header, and starts with a name of its own."""
    names = {row[0] for _, row in body} - {""}
    return len(top) + 1 == width and len(names) == len(body) and all(len(row) == width for _, row in body)


def _named(reading: Reading, names: tuple[str, ...]) -> tuple[str, ...]:
    """The names that a person gave, or else those found."""
    if reading.names and len(reading.names) != len(names):
        raise UnreadableTable(f"has {len(names)} columns, and `names` has {len(reading.names)}: give one for each")
    return reading.names or names


def _header_index(head: list[Row], width: int, header: int | None) -> int:
    """The first row that is as full as a table's: a title has fewer cells, and an index column may have no name."""
    if header:
        for index, (number, _) in enumerate(head):
            if number == header:
                return index
        raise UnreadableTable(f"has no column names in row {header}: check `header`")
    full = (
        index for index, (_, row) in enumerate(head) if filled_cells(row) >= width or filled_cells(row) == width - 1 > 1
    )
    return next(full, 0)


def _known_header(head: list[Row], width: int, names: Sequence[str]) -> int | None:
    """The number of the row that has two known names, or the only one. No record may stand above it."""
    if not (known := name_keys(names)):
        return None
    for number, row in head[_header_index(head, width, None) :][:SAMPLE_ROWS]:
        if found := known & name_keys(row):
            return number if len(found) >= min(2, len(known)) else None
        if any(map(is_number, row)):
            break
    return None


def _is_reordered(top: Sequence[Cell], row: Row) -> bool:
    """After an export without records, the second header stands where units would."""
    return LaterHeaders(top).is_reordered(row[1])


def _records_below(top: Sequence[Cell], body: list[Row]) -> list[Sequence[Cell]]:
    """The rows that would be records if `top` were the header."""
    later, records = LaterHeaders(top), []
    for _, row in body:
        has_name = later.may_be_header(row)
        if is_underline(row) or (has_name and later.is_repeated(row)):
            continue
        if has_name and later.is_reordered(row):
            break
        records.append(row)
    return records


def _has_names(top: Sequence[Cell], body: list[Row]) -> bool:
    """Whether a row holds names instead of values."""
    places = [place for place, cell in enumerate(top) if cell != ""]
    words = {place for place in places if is_word(top[place])}
    below = _records_below(top, body)
    words |= _sodium_places(top, words, below[:4])
    if len(words) < len(places):
        words |= odd_name_places(top, below)
    if len(words) == len(places):
        again = [place for place in places if any(place < len(row) and row[place] == top[place] for row in below)]
        return len(again) <= len(places) / 2
    numbers = [as_text(top[place]) for place in places if place not in words]
    if not all(map(str.isdigit, numbers)) or len(set(numbers)) < len(numbers):
        return False
    # Years or pixels may be names, if a word beside them is one: it stands above numbers.
    are_years = all(len(number) == 4 and number[:2] in ("18", "19", "20") for number in numbers)
    return bool(words) and (are_years or any(_is_above_numbers(place, below[:4]) for place in words))


def _sodium_places(top: Sequence[Cell], words: set[int], rows: Sequence[Sequence[Cell]]) -> set[int]:
    """The cells in which NA names sodium and marks no missing value: by their spelling, or beside an evident name."""
    if any(map(is_number, top)):
        return set()
    has_name = any(_is_above_numbers(place, rows) and not is_missing_word(as_text(top[place])) for place in words)
    spellings = ("Na", "NA", "na") if has_name else ("Na",)
    return {place for place, cell in enumerate(top) if as_text(cell) in spellings}


def _is_above_numbers(place: int, rows: Sequence[Sequence[Cell]]) -> bool:
    return bool(rows) and all(place < len(row) and is_number(row[place]) for row in rows)


def _has_units(rows: list[Sequence[Cell]]) -> bool:
    """Whether the first row has only short texts, all of them above numbers."""
    first, *others = rows
    places = [place for place, cell in enumerate(first) if not is_missing(cell)]
    texts = {place: as_text(first[place]) for place in places}
    return bool(places) and all(
        _is_above_numbers(place, others)
        and len(text) <= MAX_UNIT
        and not (is_number(first[place]) or is_limit(text) or is_missing_word(text))
        for place, text in texts.items()
    )
