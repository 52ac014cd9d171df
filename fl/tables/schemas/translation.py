"""A site's own table in the schema's terms: its columns found, its units and values translated.

What belongs here is what the schema and the site's answers make of each value, and which values mean nothing to them.
Judging that is `checking`'s, and making inputs of it `encoding`'s.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import MAX_TARGET, DatasetError, Labels
from bflnode.fl.tables.values.cells import Cell, as_text, is_missing, is_missing_word, plain
from bflnode.fl.tables.values.numerals import number_in, numeral
from bflnode.fl.tables.values.table import Column, Table

from .columns import CategoryColumn, SchemaColumn, TargetClass, comparable, text_of
from .mapping import ColumnMapping
from .persons import identifier_key
from .schema import Schema

OTHER = "other"
"""The level that takes what is no other level."""

NOTHING = -1
"""The place of a gap among levels, and the label of a row that has none."""

_Finder = Callable[[str], tuple[int, bool]]
"""Finds the place of a value, and says whether the value has a meaning."""


@dataclass(frozen=True, slots=True)
class Translated:
    """A column of the schema with a site's values.

    Attributes:
        column: of the schema.
        own: the site's column; None where it has none: all are gaps then.
        values: (rows,) float64: numbers in the schema's unit, or places among its levels; NaN for gaps.
        outside: numbers that can't be by the schema; they became gaps.
        strange: values without a meaning in the schema, and how many rows have each; they became gaps, or `OTHER`.
        outside_rows: the row index of each number in `outside`.
    """

    column: SchemaColumn
    own: Column | None
    values: NDArray[np.float64]
    outside: NDArray[np.float64] = field(default_factory=lambda: np.empty(0))
    strange: Mapping[str, int] = field(default_factory=dict)
    outside_rows: NDArray[np.intp] = field(default_factory=lambda: np.empty(0, np.intp))


def own_column(table: Table, name: str, mapping: ColumnMapping) -> Column | None:
    """The site's column for one of the schema; None where its answers say that there is none.

    Raises:
        DatasetError: there is none, or more than one, and no answer says which.
    """
    own = mapping.column.get(name, name)
    return (table.parsed.get(name) or table.column(own)) if own else None


def without_left_out(table: Table, mapping: ColumnMapping) -> Table:
    """The rows that a site uses.

    Raises:
        DatasetError: the answers name a column that isn't there.
    """
    kept = ~left_out_rows(table, mapping)
    return table if kept.all() else table.rows_where(kept)


def left_out_rows(table: Table, mapping: ColumnMapping) -> NDArray[np.bool_]:
    """Return the mask of rows that a `leave_out` rule matches, by their cells as the file has them."""
    is_left_out = np.zeros(table.rows, dtype=np.bool_)
    for name, values in mapping.leave_out.items():
        column = table.column(name)
        cells, codes = column.cells()
        is_left_out |= matching_labels(column, cells, values, mapping.reading.missing_in(name) or ())[codes]
    return is_left_out


def matching_labels(
    column: Column, cells: Sequence[Cell], values: Sequence[str], missing: Sequence[str] = ()
) -> NDArray[np.bool_]:
    """As `matching_cells`, but a cell with a value label also matches by its code."""
    matches = matching_cells(cells, values, missing)
    if column.label_codes:
        matches |= matching_cells([column.label_codes.get(cell, cell) for cell in cells], values, missing)
    return matches


def matching_cells(cells: Sequence[Cell], values: Sequence[str], missing: Sequence[str] = ()) -> NDArray[np.bool_]:
    """Return the mask of cells that spell one of the values; "" matches all missing values and the `missing` codes."""
    has_blank = "" in values
    keys = set(map(identifier_key, [*values, *(missing if has_blank else ())]))

    def matches(cell: Cell) -> bool:
        text = plain(as_text(cell))
        if identifier_key(cell) in keys or (has_blank and (is_missing(text) or is_missing_word(text))):
            return True
        found = numeral(text)
        # A single letter is part of a code, as in ward 1a, rather than a unit of measurement.
        if found is None or found.is_long or (len(found.unit) == 1 and found.unit.isalpha()):
            return False
        return any(identifier_key(found.value(mark)) in keys for mark in ".,")

    return np.fromiter(map(matches, cells), np.bool_, len(cells))


def translated(table: Table, column: SchemaColumn, mapping: ColumnMapping) -> Translated:
    """One column of the schema with the values of a site's table.

    Raises:
        DatasetError: the site has no such column, and no answer says so.
    """
    own = own_column(table, column.name, mapping)
    if own is None:
        return Translated(column, None, np.full(table.rows, np.nan))
    names = mapping.value.get(column.name, {})
    if isinstance(column, CategoryColumn):
        places, strange = _places(own, _level_finder(column), names)
        return Translated(column, own, np.where(places == NOTHING, np.nan, places), strange=strange)
    numbers, strange = _numbers(own, names)
    numbers[np.isin(numbers, column.missing)] = np.nan
    numbers *= mapping.factor.get(column.name, 1.0)
    numbers += mapping.offset.get(column.name, 0.0)
    low, high = column.limits
    outside_rows = np.flatnonzero((numbers < low) | (numbers > high))
    outside = numbers[outside_rows]
    numbers[outside_rows] = np.nan
    return Translated(column, own, numbers, outside, strange, outside_rows)


def translated_labels(table: Table, schema: Schema, mapping: ColumnMapping) -> tuple[Labels, Mapping[str, int]]:
    """The label of each row, or `NOTHING`, and values of the target that mean no class, with how many rows have each.

    Raises:
        DatasetError: the site has no such column.
    """
    if schema.is_dictionary:
        return np.zeros(table.rows, np.int64), {}
    own = own_column(table, schema.target, mapping)
    if own is None:
        raise DatasetError(
            f"{table.path}: training needs the target {schema.target!r}: name its column in the column mapping file"
        )
    if schema.numeric_target is not None:
        found = translated(table, schema.numeric_target, mapping)
        return np.where(np.abs(found.values) <= MAX_TARGET, 0, NOTHING), found.strange
    return _places(own, class_finder(schema.classes), mapping.value.get(schema.target, {}))


def distinct(column: Column) -> tuple[list[str], NDArray[np.int64]]:
    """A column's values as texts, each once, and (rows,) places among them; `NOTHING`, the last, for gaps."""
    if column.numbers is not None:
        numbers, places = np.unique(column.numbers, return_inverse=True)
        texts = [text_of(number) for number in numbers.tolist() if not math.isnan(number)]
        return texts, np.where(np.isnan(column.numbers), NOTHING, places)
    assert column.texts is not None
    index = column.index
    if index is None or index.texts is not column.texts:
        return _distinct_texts(column.texts)
    rows = len(index.codes)
    first_rows = np.full(len(index.values), rows)
    np.minimum.at(first_rows, index.codes, np.arange(rows))
    used = np.argsort(first_rows)[: np.count_nonzero(first_rows < rows)]
    place_of = np.full(len(index.values), NOTHING)
    texts, place_of[used] = _distinct_texts(index.values[used])
    return texts, place_of.take(index.codes)


def _distinct_texts(texts: NDArray[np.object_]) -> tuple[list[str], NDArray[np.int64]]:
    found: dict[str, int] = {}
    places = (NOTHING if text is None else found.setdefault(text, len(found)) for text in texts)
    by_row = np.fromiter(places, np.int64, len(texts))
    return list(found), by_row


def _numbers(own: Column, names: Mapping[str, str]) -> tuple[NDArray[np.float64], Mapping[str, int]]:
    """A column's numbers, and texts among them that are none."""
    if own.numbers is not None and not names:
        return own.numbers.copy(), {}
    texts, places = distinct(own)
    meant = _renamed(texts, names)
    values = np.array([*map(number_in, meant), np.nan])
    is_strange = [bool(text) and math.isnan(value) for text, value in zip(meant, values, strict=False)]
    return values[places], _counted(texts, places, is_strange)


def _places(own: Column, find: _Finder, names: Mapping[str, str]) -> tuple[Labels, Mapping[str, int]]:
    """For each row the place that is found for its value, and the values that have no meaning."""
    texts, places = distinct(own)
    found = [find(meant) if meant else (NOTHING, True) for meant in _renamed(texts, names)]
    return np.array([*(place for place, _ in found), NOTHING])[places], _counted(
        texts, places, [not has_meaning for _, has_meaning in found]
    )


def _renamed(texts: list[str], names: Mapping[str, str]) -> list[str]:
    """Values by what the answers call them; empty where they say that it is a gap."""
    meant = {comparable(own): name for own, name in names.items()}
    return [meant.get(comparable(text), text) for text in texts]


def _counted(texts: list[str], places: NDArray[np.int64], is_strange: list[bool]) -> Mapping[str, int]:
    if not any(is_strange):
        return {}
    counts = np.bincount(places[places != NOTHING], minlength=len(texts)).tolist()
    return {text: count for text, count, strange in zip(texts, counts, is_strange, strict=True) if strange}


def _level_finder(column: CategoryColumn) -> _Finder:
    places = {comparable(level): place for place, level in enumerate(column.levels)}
    other = (places.get(OTHER, NOTHING), False)
    found = {level: (place, True) for level, place in places.items()}
    found |= {comparable(code): (NOTHING, True) for code in column.missing}
    return lambda value: found.get(comparable(value), other)


def class_finder(classes: tuple[TargetClass, ...]) -> _Finder:
    """Return a look-up of a target value's label: by listed values, then by ranges, then by class names."""
    values = {comparable(value): label for label, one in enumerate(classes) for value in one.values}
    ranges = [(*one.range, label) for label, one in enumerate(classes) if not one.values]
    names = {comparable(one.name): label for label, one in enumerate(classes)}

    def find(value: str) -> tuple[int, bool]:
        number = number_in(value)
        labels = [
            *([values[comparable(value)]] if comparable(value) in values else []),
            *(label for start, end, label in ranges if start <= number < end),
            *([names[comparable(value)]] if comparable(value) in names else []),
        ]
        return (labels[0], True) if labels else (NOTHING, False)

    return find
