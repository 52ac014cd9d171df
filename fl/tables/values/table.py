"""A table in memory, with what its reader did and what only its owner knows.

Here belong the types that everything about tables takes and gives. How a file becomes one is in `reading`.
"""

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.support.characters import fold_case, normalise

from .cells import Cell
from .raw import Distinct, IndexedCells, NumericCells, RawCells, cell_text

_Setting = TypeVar("_Setting")

MAX_COLUMNS = 100_000
"""Columns of a table: enough for one per human gene."""

MAX_NAMED_COLUMNS = 30
"""Columns that a message names one by one."""


class SpellingNote(str):
    """A reader's note that several spellings count as one category."""

    __slots__ = ()


class PreambleNote(str):
    """A reader's note on the rows that it left out above the table."""

    __slots__ = ()


class UnreadableTable(ValueError):
    """A file that can't be read as a table; the message says where and why, and names no file."""


class Kind(enum.Enum):
    """What a column's values are."""

    NUMBER = "number"
    """Dates too: days since 1970-01-01."""

    CATEGORY = "category"
    """Texts, identifiers among them."""


@dataclass(frozen=True, slots=True, eq=False)
class TextIndex:
    """The dictionary encoding from which an array of texts was made: `texts` is `values[codes]`."""

    texts: NDArray[np.object_]
    values: NDArray[np.object_]
    codes: NDArray[np.integer]


@dataclass(frozen=True, slots=True)
class Column:
    """One column.

    Attributes:
        name: as the file has it.
        kind: which of the two arrays it has.
        numbers: (rows,) float64, NaN where missing; None for categories.
        texts: (rows,) str objects, None where missing; None for numbers.
        is_date: whether the numbers are days since 1970-01-01.
        raw: the cells as the file has them; None if the values above are all that is known.
        display: the cells for `verbatim`, where `raw` loses their notation.
        label_codes: for each value label among the cells, the code that a statistics file stores for it.
        variants: by value of `Reading.stored_units`, the column under that setting, if it was left open and matters.
        stored: (rows,) the numbers exactly as the file stores them, where the reader made decimals or dates of them.
        index: spares a pass over `texts`. It is void once they are replaced.
        hashes: the cache of `persons.hash_identifiers`, by the listed missing values.
        utc_offsets_s: (rows,) for Parquet timestamps with a zone, local time minus UTC; NaN where missing.
    """

    name: str
    kind: Kind
    numbers: NDArray[np.float64] | None = None
    texts: NDArray[np.object_] | None = None
    is_date: bool = False
    raw: RawCells | None = field(default=None, repr=False, compare=False)
    display: IndexedCells | None = field(default=None, repr=False, compare=False)
    label_codes: Mapping[Cell, Cell] = field(default_factory=dict, repr=False, compare=False)
    variants: Mapping[bool, "Column"] = field(default_factory=dict, repr=False, compare=False)
    stored: NDArray[np.float64] | None = field(default=None, repr=False, compare=False)
    index: TextIndex | None = field(default=None, repr=False, compare=False)
    hashes: dict[tuple[str, ...], NDArray[np.uint64]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    utc_offsets_s: NDArray[np.float64] | None = field(default=None, repr=False, compare=False)

    def verbatim(self) -> list[str]:
        """Return each row's cell as the file has it; an empty cell is an empty string. Call this before `take`."""
        if self.is_date and self.numbers is not None and self.raw is None and self.display is None:
            times = np.round(self.numbers * 86_400).astype("datetime64[s]")
            return ["" if np.isnat(time) else str(time).replace("T", " ").removesuffix(" 00:00:00") for time in times]
        cells, codes = self.cells() if self.display is None else self.display.distinct()
        texts = [cell_text(cell) for cell in cells]
        return [texts[code] for code in codes.tolist()]

    def cells(self) -> Distinct:
        """Return the distinct cells, uninterpreted if possible, and each row's index into them."""
        if self.raw is not None:
            return self.raw.distinct()
        if self.numbers is not None:
            return NumericCells(self.numbers).distinct()
        assert self.texts is not None, "a column has numbers or texts"
        indices: dict[str, int] = {}
        codes = np.fromiter((indices.setdefault(text or "", len(indices)) for text in self.texts), np.int32)
        return list(indices), codes

    def take(self, rows: NDArray[np.bool_] | NDArray[np.integer]) -> "Column":
        """Select rows by mask or index. The text of numbers that were parsed in bulk is not kept."""
        texts, index = None if self.texts is None else self.texts[rows], None
        if texts is not None and self.index is not None and self.index.texts is self.texts:
            index = TextIndex(texts, self.index.values, self.index.codes[rows])
        return replace(
            self,
            numbers=None if self.numbers is None else self.numbers[rows],
            texts=texts,
            index=index,
            raw=IndexedCells(self.raw.values, self.raw.codes[rows]) if isinstance(self.raw, IndexedCells) else None,
            display=self.display and IndexedCells(self.display.values, self.display.codes[rows]),
            variants={stored: column.take(rows) for stored, column in self.variants.items()},
            stored=None if self.stored is None or not isinstance(self.raw, IndexedCells) else self.stored[rows],
            utc_offsets_s=None if self.utc_offsets_s is None else self.utc_offsets_s[rows],
        )


def text_column(name: str, values: NDArray[np.object_], codes: NDArray[np.integer]) -> Column:
    """Build a categorical column from texts, which may repeat or be None, and each row's index into them."""
    texts = values.take(codes)
    return Column(name, Kind.CATEGORY, texts=texts, index=TextIndex(texts, values, codes))


@dataclass(frozen=True, slots=True)
class Ambiguity:
    """A part of a table's file that can be read in several ways. The reader has chosen the most likely one.

    Attributes:
        column: the affected column; None for the whole file.
        question: a sentence that describes the ambiguity, with the value or cell that causes it.
        remedy: how to resolve the ambiguity, usually a line of TOML that sets a field of `Reading`.
    """

    column: str | None
    question: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Vote:
    """A setting for the whole file that was chosen by counting rows.

    Attributes:
        setting: the field of `Reading` that would fix the choice.
        value: the choice.
        margin: a lower bound on the rows that must be removed to change the choice.
    """

    setting: str
    value: str
    margin: int


@dataclass(slots=True)
class Structure:
    """The reader's guesses about a file's structure, which `parsing` verifies before training.

    Attributes:
        votes: settings that were chosen by counting rows.
        skipped: number and cells of each row that was taken for a title, units, a total or a footer.
        summaries: rows that were kept although they start like a total, by their index in the table.
        places: each column's index among a row's cells.
        likely_decimal: the decimal mark that usually goes with the file's separator.
        row_notes: with `Reading.for_prediction`, a note for each row that may not be a record, by its index.
        other_units: the value of `Reading.stored_units` that would change some cells, if that setting was left open.
        lacks_formats: whether a workbook's number formats could not be read, which matters under one such value.
    """

    votes: list[Vote] = field(default_factory=list)
    skipped: list[tuple[int, Sequence[Cell]]] = field(default_factory=list)
    summaries: dict[int, tuple[int, Sequence[Cell]]] = field(default_factory=dict)
    places: dict[str, int] = field(default_factory=dict)
    likely_decimal: str = "."
    row_notes: dict[int, str] = field(default_factory=dict)
    other_units: bool | None = None
    lacks_formats: bool = False


@dataclass(frozen=True, slots=True)
class Remarks:
    """What is said about a file while it is read; see `Table`."""

    notes: list[str] = field(default_factory=list)
    doubts: list[Ambiguity] = field(default_factory=list)
    structure: Structure = field(default_factory=Structure)


@dataclass(frozen=True, slots=True)
class Reading:
    """What a person said about a file; what they left out is found out from the file.

    Attributes:
        encoding: of a file that is not Unicode, such as `cp1252`.
        separator: the character between two cells.
        header: the row that has the columns' names, counted from 1 as spreadsheets do; 0 if none has.
        names: of all columns in their order, instead of those in the file.
        decimal: the decimal mark, `.` or `,`.
        day_first: whether 03/04/2024 is in April.
        missing: by a column's name, what means "missing" there; an empty list if only empty cells do.
        sheet: a workbook's.
        usual: what was said about an earlier file, which counts where this one leaves it open.
        decimal_in: by column, the decimal mark of ambiguous numbers, whatever other cells suggest.
        suffix: by column, the unit of measurement beside its numbers; numbers with another one are missing.
        keep_all_rows: whether to turn off the search for titles, units, totals and footers among the records.
        for_prediction: whether every row below the header is kept, even an empty one, and cells keep their spaces.
        stored_units: whether a workbook's 40% is 0.4 and a Parquet duration is in the file's unit, as schemas of
            version 1 expect; otherwise they are 40 and in days. None gives 0.4 and days, and a table that is converted
            when it meets a schema of either version.
        max_columns: the limit on columns.
        quoting: `double` if double quotes enclose cells, as in CSV; `none` if they are ordinary characters.
        known_names: columns that the schema or the command names. A row that has them is the header.
        time_zone: by column, whether times with a zone count in `UTC` or as `local` time.
    """

    encoding: str | None = None
    separator: str | None = None
    header: int | None = None
    names: tuple[str, ...] = ()
    decimal: str | None = None
    day_first: bool | None = None
    missing: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    sheet: str | None = None
    usual: "Reading | None" = None
    decimal_in: Mapping[str, str] = field(default_factory=dict)
    suffix: Mapping[str, str] = field(default_factory=dict)
    keep_all_rows: bool = False
    for_prediction: bool = False
    stored_units: bool | None = None
    max_columns: int = MAX_COLUMNS
    quoting: str | None = None
    known_names: tuple[str, ...] = field(default=(), compare=False)
    time_zone: Mapping[str, str] = field(default_factory=dict)

    def missing_in(self, name: str) -> tuple[str, ...] | None:
        """Return the missing-value codes stated for a column, here or for an earlier file."""
        stated = setting_for(name, self.missing)
        return self.usual.missing_in(name) if stated is None and self.usual is not None else stated


@dataclass(frozen=True, slots=True)
class Table:
    """What a file holds.

    Attributes:
        path: of the file.
        columns: in the file's order, with names that differ.
        rows: how many records.
        notes: what was left out or changed, one sentence each.
        doubts: what a person should answer before the table is used.
        structure: the reader's guesses about the whole file.
        parsed: by name in a schema, the column parsed as the schema's type; filled by `parsing`.
        unit: the column that identifies the person; empty if none is declared.
        units: (rows,) hashes of that column.
        is_by_row: whether the owner has said that each row is a different person.
        reading: the settings with which the file was read.
    """

    path: Path
    columns: tuple[Column, ...]
    rows: int
    notes: tuple[str, ...] = ()
    doubts: tuple[Ambiguity, ...] = ()
    structure: Structure = field(default_factory=Structure, repr=False, compare=False)
    parsed: Mapping[str, Column] = field(default_factory=dict, repr=False)
    unit: str = ""
    units: NDArray[np.uint64] | None = field(default=None, repr=False)
    is_by_row: bool = field(default=False, kw_only=True)
    reading: Reading = field(default_factory=Reading, kw_only=True)
    _by_key: dict[str, list[Column]] = field(default_factory=dict, init=False, repr=False, compare=False)

    def _similar(self, name: str) -> list[Column]:
        """Return the columns with the same `name_key`, from an index that is built on first use."""
        if not self._by_key:
            for column in self.columns:
                self._by_key.setdefault(name_key(column.name), []).append(column)
        return self._by_key.get(name_key(name), [])

    def rows_where(self, is_kept: NDArray[np.bool_]) -> "Table":
        """The same table with some of its rows only."""
        # A parsed column is often the file's column itself, and is copied only once.
        taken = {id(column): column.take(is_kept) for column in self.columns}
        return replace(
            self,
            columns=tuple(taken[id(column)] for column in self.columns),
            rows=int(is_kept.sum()),
            parsed={name: taken.get(id(column)) or column.take(is_kept) for name, column in self.parsed.items()},
            units=None if self.units is None else self.units[is_kept],
        )

    def in_units(self, *, stored: bool) -> "Table":
        """Return the table as if read with that `Reading.stored_units`, unless the setting was stated."""
        if not any(stored in column.variants for column in self.columns):
            return self
        return replace(
            self, columns=tuple(replace(one.variants.get(stored, one), name=one.name) for one in self.columns)
        )

    def has(self, name: str) -> bool:
        """Whether a column has that name, or one that `column` takes for it."""
        return bool(self._similar(name))

    def column(self, name: str) -> Column:
        """The column of that name, or else the only one whose name differs in no more than `name_key` leaves out.

        Raises:
            DatasetError: none has the name, or several.
        """
        similar = self._similar(name)
        found = [column for column in similar if column.name == name] or similar
        if len(found) == 1:
            return found[0]
        if found:
            raise DatasetError(
                f"{self.path}: {' and '.join(repr(column.name) for column in found)} could both be {name!r}: rename one"
            )
        named = ", ".join(printable(column.name) for column in self.columns[:MAX_NAMED_COLUMNS])
        more = f" and {len(self.columns) - MAX_NAMED_COLUMNS} more" if len(self.columns) > MAX_NAMED_COLUMNS else ""
        raise DatasetError(f"{self.path} has no column {name!r}: it has {named}{more}")


def setting_for(name: str, settings: Mapping[str, _Setting]) -> _Setting | None:
    """Look up a column's setting by its exact name, or else by `name_key`."""
    if name in settings:
        return settings[name]
    return dict(zip(map(_cached_key, settings), settings.values(), strict=True)).get(name_key(name))


def name_key(name: str) -> str:
    """A column's name as it is compared: without letter case, spaces, underscores, hyphens and forms of one letter."""
    kept = fold_case(normalise("NFKC", name))
    return "".join(letter for letter in kept if not letter.isspace() and letter not in "_-")


_cached_key = lru_cache(MAX_COLUMNS)(name_key)


MIN_PERSONS = 5
"""Persons who must share a value before a draft names it: the usual minimum cell size in published statistics."""
