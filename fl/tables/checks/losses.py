"""Find the cells that a model does not see as they are written: unreadable, censored, out of range or clipped."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

import numpy as np

from bflnode.fl.data.samples import printable
from bflnode.fl.tables.schemas.columns import NumberColumn, text_of
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.translation import OTHER, Translated, distinct, matching_labels
from bflnode.fl.tables.schemas.unlisted import unanswered
from bflnode.fl.tables.values.cells import as_text, is_missing, is_missing_word, match_key, negative_signs, plain
from bflnode.fl.tables.values.numerals import is_limit, number_in
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import Column, Table

_AMBIGUOUS = re.compile(r"nil|n\.?d\.?|\*|#+", re.IGNORECASE)
"""Markers of missing values that can also mean zero, "not detected", a grade, or a number too wide for its column."""


def unread_cells(table: Table, parsed: Column, mapping: ColumnMapping, *, ambiguous: bool = False) -> dict[int, str]:
    """Return, by row, the cells that parsing made missing although nothing marks them as missing values.

    With `ambiguous`, return instead the cells whose marker, such as "nil", could be a real value.
    """
    raw = table.column(parsed.name).raw
    if not isinstance(raw, IndexedCells):
        return {}
    is_absent = np.isnan(parsed.numbers) if parsed.numbers is not None else distinct(parsed)[1] < 0
    codes = np.unique(raw.codes[is_absent]).tolist()
    cells = [raw.values[code] for code in codes]
    is_listed = matching_labels(
        table.column(parsed.name), cells, [code for code in mapping.reading.missing_in(parsed.name) or () if code]
    )
    # Among numbers, "none" can mean zero.
    meaningful = {"none", "NONE", *negative_signs(raw.values)}

    def is_wanted(text: str) -> bool:
        if ambiguous:
            return _AMBIGUOUS.fullmatch(text) is not None
        return text in meaningful or not (is_missing(text) or is_missing_word(text))

    texts = {
        code: as_text(cell)
        for code, cell, listed in zip(codes, cells, is_listed, strict=True)
        if not listed and is_wanted(plain(as_text(cell)))
    }
    return {row: texts[raw.codes[row]] for row in np.flatnonzero(np.isin(raw.codes, list(texts))).tolist()}


def censored_cells(table: Table, found: Translated, mapping: ColumnMapping) -> dict[int, str]:
    """Return, by row, the cells such as >60 that were read as their limit because no mapping names them."""
    raw = None if found.own is None else table.column(found.own.name).raw
    if not isinstance(raw, IndexedCells):
        return {}
    mapped = set(map(match_key, mapping.value.get(found.column.name, {})))
    texts = {
        code: as_text(cell)
        for code, cell in enumerate(raw.values)
        if isinstance(cell, str) and is_limit(plain(cell)) and match_key(cell) not in mapped
    }
    rows = np.flatnonzero(np.isin(raw.codes, list(texts)) & ~np.isnan(found.values))
    return {row: texts[raw.codes[row]] for row in rows.tolist()}


def coded_cells(found: Translated, mapping: ColumnMapping, listed: Sequence[float]) -> dict[int, str]:
    """Return, by row, the cells that have one of the schema's `listed` codes, unless the column mapping names it."""
    if found.own is None or not listed:
        return {}
    (texts, places), mapped = distinct(found.own), mapping.value.get(found.column.name, {})
    codes = [at for at, text in enumerate(texts) if number_in(text) in listed and text not in mapped]
    return {row: texts[places[row]] for row in np.flatnonzero(np.isin(places, codes)).tolist()}


def suspect_cells(found: Translated, mapping: ColumnMapping) -> dict[int, str]:
    """Return, by row, the suspected missing value codes about which neither the schema nor the site has decided."""
    column, own = found.column, found.own
    if not isinstance(column, NumberColumn) or own is None or mapping.reading.missing_in(own.name) is not None:
        return {}
    return coded_cells(found, mapping, [code for code in column.suspect if code not in column.missing])


def unread_counts(table: Table, parsed: Column, mapping: ColumnMapping) -> Counter[str]:
    """Count the rows of each of the `unread_cells`."""
    return Counter(unread_cells(table, parsed, mapping).values())


def row_notes(
    table: Table, columns: Sequence[Translated], mapping: ColumnMapping, clip: float
) -> dict[int, tuple[str, ...]]:
    """Return, by row index, a note for each value that was discarded or replaced."""
    notes = defaultdict[int, list[str]](list)
    for found in columns:
        for row, note in _column_notes(table, found, mapping, clip):
            notes[row].append(f"{found.column.name} {note}")
    return {row: tuple(notes[row]) for row in sorted(notes)}


def _column_notes(table: Table, found: Translated, mapping: ColumnMapping, clip: float) -> Iterator[tuple[int, str]]:
    if found.own is None:
        return
    unread = unread_cells(table, found.own, mapping) | unread_cells(table, found.own, mapping, ambiguous=True)
    for row, text in unread.items():
        yield row, f"{printable(text)!r} counts as missing"
    if strange := unanswered(found, mapping):
        texts, places = distinct(found.own)
        unknown = [place for place, text in enumerate(texts) if text in strange]
        for row in np.flatnonzero(np.isin(places, unknown)).tolist():
            yield (
                row,
                f"{printable(texts[places[row]])!r} counts as {'missing' if np.isnan(found.values[row]) else OTHER}",
            )
    if not isinstance(found.column, NumberColumn):
        return
    for row, text in suspect_cells(found, mapping).items():
        yield row, f"{text} counts as a real value, but may be a missing value code"
    for row, text in coded_cells(found, mapping, found.column.missing).items():
        yield row, f"{text} is a missing value code in the schema"
    for row, number in zip(found.outside_rows.tolist(), found.outside.tolist(), strict=True):
        yield row, f"{_short(number)} is outside the schema's range and counts as missing"
    for row, text in censored_cells(table, found, mapping).items():
        yield row, f"{printable(text)!r} counts as {_short(found.values[row])}"
    clipped = found.values.clip(*found.column.clipping_range(clip))
    for row in np.flatnonzero(np.abs(clipped - found.values) > 0).tolist():
        yield row, f"{_short(found.values[row])} is clipped to {_short(clipped[row])}"


def _short(number: float) -> str:
    return text_of(float(f"{number:.6g}"))
