"""Infer the notation that a single cell can leave open: decimal mark, date order and unit suffix.

These are the only properties of a value that are inferred from other rows. Each inference also reports how it would
turn out without any one person, so that `parsing` can refuse a result that depends on one person.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

import numpy as np

from bflnode.fl.tables.schemas.persons import unit_keys
from bflnode.fl.tables.values.cells import Cell, plain
from bflnode.fl.tables.values.dates import day_first_of, written_date
from bflnode.fl.tables.values.numerals import UNSURE, numeral
from bflnode.fl.tables.values.raw import NumericCells, PackedCells
from bflnode.fl.tables.values.table import Column, Reading, Table, setting_for

Evidence = Mapping[str, set[int]]
"""For each option, persons whose cells prove it. Two are enough to survive the removal of one."""

_WITHOUT_PROOF = re.compile(r"(?:(?:-?[1-9][0-9]{0,2}[.,][0-9]{3}|[^.,;]*+);)*+")
"""Cells that prove no decimal mark: they have none, or one that could separate thousands."""

_AMBIGUOUS = re.compile(r";(-?[1-9][0-9]{0,2}[.,][0-9]{3});")
"""A packed cell whose mark could separate thousands."""


@dataclass(frozen=True, slots=True)
class Inference:
    """An inferred setting.

    Attributes:
        value: the result for the whole table.
        without: for each person whose removal changes the result, the changed result.
    """

    value: str
    without: Mapping[int, str] = field(default_factory=dict)


class NotationInference:
    """Infers the notation of a table's columns; settings in the answers file replace the inference."""

    def __init__(self, table: Table, reading: Reading) -> None:
        self._table = table
        self._reading = reading
        self._usual = reading.usual or Reading()
        self.for_prediction = table.reading.for_prediction
        self.persons = unit_keys(table.units, table.rows)

    def open_settings(self, column: Column) -> dict[str, Inference]:
        """Infer the fields of `Notation` that some cell of the column leaves open."""
        texts = [plain(cell) for cell in column.cells()[0] if isinstance(cell, str)]
        forms = {(found.mark, found.unit) for found in map(numeral, texts) if found}
        settings = {}
        if any(mark == UNSURE for mark, _ in forms):
            settings["decimal"] = self.decimal_mark(column)
        if any(suffix for _, suffix in forms):
            settings["suffix"] = self.suffix(column)
        if any(found and found.is_open for found in map(written_date, texts)):
            settings["day_first"] = self.day_first(column)
        return settings

    def decimal_mark(self, column: Column) -> Inference:
        """Infer the decimal mark from the column, else the answers, else the whole file, else the separator."""
        if stated := setting_for(column.name, self._reading.decimal_in):
            return Inference(stated)
        own = self._marks(column)
        default = self._default_mark(column)
        if self._reading.decimal or (len(own) == 1 and all(len(persons) > 1 for persons in own.values())):
            return _infer([own], self._reading.decimal or default)
        return _infer([own, self._file_marks], default)

    def day_first(self, column: Column) -> Inference:
        """Infer whether the day precedes the month, as "true" or "false"."""
        if self._reading.day_first is not None:
            return Inference(str(self._reading.day_first).lower())
        return _infer([self._evidence(column, _proven_order), self._file_orders], self._default_order)

    def suffix(self, column: Column) -> Inference:
        """Infer the unit of measurement that is written beside the column's numbers: the most frequent one."""
        stated = setting_for(column.name, {**self._usual.suffix, **self._reading.suffix})
        if stated is not None:
            return Inference(plain(stated))
        cells, codes = column.cells()
        suffixes = list(map(_suffix, cells))
        if len(set(suffixes) - {""}) < 2:
            return Inference(max(suffixes, default=""))
        total, by_person = Counter[str](), defaultdict[int, list[str]](list)
        for person, code in zip(self.persons.tolist(), codes.tolist(), strict=True):
            if suffixes[code]:
                total[suffixes[code]] += 1
                by_person[person].append(suffixes[code])
        value = _most_frequent(total)
        results = {person: _most_frequent(total - Counter(own)) for person, own in by_person.items() if value in own}
        return Inference(value, {person: result for person, result in results.items() if result != value})

    def without_other_rows(self, column: Column, setting: str) -> Callable[[Cell], str] | None:
        """A cell's value of an open setting if the table had no other cell; None if the mapping states the setting."""
        if setting == "day_first":
            is_stated = self._reading.day_first is not None
            return None if is_stated else lambda cell: _proven_order(cell) or self._default_order
        if setting == "decimal":
            mark = self._reading.decimal or self._default_mark(column)
            return None if setting_for(column.name, self._reading.decimal_in) else lambda _: mark
        is_stated = setting_for(column.name, {**self._usual.suffix, **self._reading.suffix}) is not None
        return None if is_stated else _suffix

    def dependent_cell(self, column: Column) -> str:
        """A number of a column that was parsed in bulk whose decimal mark only other cells show; empty if none."""
        raw, alone = column.raw, self.without_other_rows(column, "decimal")
        if not isinstance(raw, PackedCells) or alone is None or raw.mark in ("", alone("")):
            return ""
        return next((found[1] for chunk in raw.chunks if (found := _AMBIGUOUS.search(f";{chunk};"))), "")

    def _default_mark(self, column: Column) -> str:
        usual = setting_for(column.name, self._usual.decimal_in) or self._usual.decimal
        return usual or self._table.structure.likely_decimal

    @property
    def _default_order(self) -> str:
        return str(self._usual.day_first is not False).lower()

    @cached_property
    def _file_marks(self) -> Evidence:
        return _merge(map(self._marks, self._table.columns))

    @cached_property
    def _file_orders(self) -> Evidence:
        return _merge(self._evidence(column, _proven_order) for column in self._table.columns)

    def _marks(self, column: Column) -> Evidence:
        if not isinstance(column.raw, PackedCells):
            return self._evidence(column, _proven_mark)
        if not column.raw.mark or column.raw.all_match(_WITHOUT_PROOF):
            return {}
        persons = set[int]()
        for row, cell in enumerate(column.raw):
            if not _WITHOUT_PROOF.fullmatch(f"{cell};") and _proven_mark(cell):
                persons.add(int(self.persons[row]))
                if len(persons) > 1:
                    break
        return {column.raw.mark: persons} if persons else {}

    def _evidence(self, column: Column, proven: Callable[[Cell], str]) -> Evidence:
        if isinstance(column.raw, PackedCells | NumericCells):
            return {}
        cells, codes = column.cells()
        options = [proven(cell) for cell in cells]
        by_row = np.array(options)[codes]
        return {option: set(np.unique(self.persons[by_row == option])[:2].tolist()) for option in set(options) - {""}}


def _infer(sources: Sequence[Evidence], default: str) -> Inference:
    """Take the option of the first source that proves exactly one."""

    def unanimous(removed: set[int]) -> Iterator[str]:
        for source in sources:
            options = [option for option, persons in source.items() if persons - removed]
            if len(options) == 1:
                yield options[0]

    value = next(unanimous(set()), default)
    sole = {min(persons) for source in sources for persons in source.values() if len(persons) == 1}
    results = {person: next(unanimous({person}), default) for person in sorted(sole)}
    return Inference(value, {person: result for person, result in results.items() if result != value})


def _merge(sources: Iterable[Evidence]) -> Evidence:
    merged = defaultdict[str, set[int]](set)
    for source in sources:
        for option, persons in source.items():
            merged[option] |= persons
    return merged


def _most_frequent(counts: Counter[str]) -> str:
    return min(counts, key=lambda option: (-counts[option], option), default="")


def _suffix(cell: Cell) -> str:
    return found.unit if isinstance(cell, str) and (found := numeral(plain(cell))) else ""


def _proven_mark(cell: Cell) -> str:
    found = numeral(plain(cell)) if isinstance(cell, str) else None
    return "" if found is None or found.mark == UNSURE else found.mark


def _proven_order(cell: Cell) -> str:
    found = written_date(plain(cell)) if isinstance(cell, str) else None
    order = None if found is None else day_first_of([found])
    return "" if order is None else str(order).lower()
