"""Compares the known persons' values in two exports of a table. The results stay at the site."""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, Shard, printable
from bflnode.fl.data.splitting import held_out
from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn, comparable, text_of
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key

from .roles import dictionary_of

ROUNDING = 1e-9
"""A smaller relative difference comes from a file format or a conversion factor, and is no change."""

REVERSED_SHARE, MIN_REVERSED_PERSONS = 0.9, 20
"""Real corrections and follow-ups hardly ever change more than this fraction of so many persons."""


@dataclass(frozen=True, slots=True)
class Reversal:
    """A column whose codes seem to have another meaning in a later export.

    Attributes:
        column: its name in the schema.
        persons: the known persons whose value has changed.
        example: the most frequent change, as the earlier value and the later one.
    """

    column: str
    persons: int
    example: tuple[str, str]


@dataclass(frozen=True, slots=True)
class ExportChanges:
    """A later export of a table against the one that it replaces.

    Attributes:
        known: the persons in both.
        new: the persons only in the later one.
        gone: the persons only in the earlier one.
        changed: by column, the known persons with another value in any row; largest first, and without zeros.
        uncompared: the later export's columns that the earlier one lacks, or has as another type.
        obstacle: why no rows could be compared; empty if they were.
    """

    known: int = 0
    new: int = 0
    gone: int = 0
    changed: Mapping[str, int] = field(default_factory=dict)
    uncompared: tuple[str, ...] = ()
    obstacle: str = ""

    @property
    def text(self) -> str:
        """One line for the site's operator."""
        if self.obstacle:
            return f"rows could not be compared with the earlier export: {self.obstacle}"
        counts = ", ".join(f"{name} in {count:,}" for name, count in self.changed.items())
        parts = [f"{self.known:,} known person{'s' * (self.known != 1)}, {self.new:,} new, {self.gone:,} gone"]
        parts += [f"changed: {counts}" if counts else "no value changed"] if self.known else []
        parts += [f"not compared: {', '.join(self.uncompared)}"] if self.uncompared else []
        return "; ".join(parts)

    def to_json(self) -> dict[str, Any]:
        """The counts are None if no rows could be compared."""
        counts = {"known": self.known, "new": self.new, "gone": self.gone, "changed": dict(self.changed)}
        counts |= {"uncompared": list(self.uncompared)}
        return {**(dict.fromkeys(counts) if self.obstacle else counts), "text": self.text}


def export_changes(before: Shard, now: Shard) -> ExportChanges | None:
    """Compare two datasets whose `units` are hashed alike; None unless both are tables.

    A person's rows are paired in their order. Rows that only one export has are no change.
    """
    if not (before.schema and now.schema):
        return None
    if obstacle := _obstacle(before, now):
        return ExportChanges(obstacle=obstacle)
    pair = _PairedExports(before, now)
    changed = {}
    for name, old, new in pair.columns():
        is_same = np.isclose(old, new, rtol=ROUNDING, atol=0, equal_nan=True)
        if count := len(np.unique(pair.owners[~is_same])):
            changed[name] = count
    ordered = dict(sorted(changed.items(), key=lambda item: -item[1]))
    counts = pair.known, len(pair.new.persons) - pair.known, len(pair.old.persons) - pair.known
    return ExportChanges(*counts, ordered, pair.uncompared)


def reversals(before: Shard, now: Shard) -> Iterator[Reversal]:
    """The columns in which nearly all known persons have another category, or two values have changed places.

    Each person counts once, with the first row that has a value in both exports. The datasets are as in
    `export_changes`, and have no reversals if they cannot be compared.
    """
    if not (before.schema and now.schema) or _obstacle(before, now):
        return
    pair = _PairedExports(before, now)
    for name, old, new in pair.columns():
        column = pair.new.columns[name]
        levels = column.levels if isinstance(column, CategoryColumn) else ()
        rows = np.flatnonzero((old >= 0 if levels else ~np.isnan(old)) & ~np.isnan(new))
        rows = rows[np.unique(pair.owners[rows], return_index=True)[1]]
        if (found := _reversal(old[rows], new[rows], is_categorical=bool(levels))) is not None:
            persons, *example = found
            earlier, later = (levels[int(value)] if levels else text_of(value) for value in example)
            yield Reversal(name, persons, (earlier, later))


def _reversal(
    old: NDArray[np.float64], new: NDArray[np.float64], *, is_categorical: bool
) -> tuple[int, float, float] | None:
    """The number of changed persons and the most frequent change, if one column's values seem to be reversed."""
    is_changed = old != new
    if (changed := int(is_changed.sum())) <= REVERSED_SHARE * MIN_REVERSED_PERSONS:
        return None
    sizes = Counter(old.tolist())
    moves = Counter(zip(old[is_changed].tolist(), new[is_changed].tolist(), strict=True))
    if is_categorical and len(old) >= MIN_REVERSED_PERSONS and changed > REVERSED_SHARE * len(old):
        return changed, *moves.most_common(1)[0][0]
    for (first, second), count in moves.most_common():
        is_swap = count > REVERSED_SHARE * sizes[first] and moves[second, first] > REVERSED_SHARE * sizes[second]
        if is_swap and sizes[first] + sizes[second] >= MIN_REVERSED_PERSONS:
            return changed, first, second
    return None


def _obstacle(before: Shard, now: Shard) -> str:
    if not now.unit or now.train.units is None:
        return "no column identifies the person; give --unit COLUMN if the file has one"
    if not before.unit or before.train.units is None:
        return "it had no privacy unit"
    if name_key(before.unit) != name_key(now.unit):
        return f"its persons were identified by {printable(before.unit)}, and not by {printable(now.unit)}"
    return "it was stored without exact values" if before.train.exact is None or now.train.exact is None else ""


def _as_levels_of(places: NDArray[np.float64], own: CategoryColumn, other: CategoryColumn) -> NDArray[np.float64]:
    """Level indices in terms of another column's levels; -1 for a level that it lacks."""
    index = {comparable(level): place for place, level in enumerate(other.levels)}
    translation = np.array([*(index.get(comparable(level), -1) for level in own.levels), np.nan])
    return translation[np.nan_to_num(places, nan=-1).astype(np.intp)]


class _PairedExports:
    """The rows that two exports have of the same persons.

    Attributes:
        known: the number of those persons.
        owners: each pair of rows' person, as a number below `known`, in ascending order.
        uncompared: as in `ExportChanges`.
    """

    def __init__(self, before: Shard, now: Shard) -> None:
        self.old, self.new = old, new = _Export(before), _Export(now)
        _, old_places, new_places = np.intersect1d(old.persons, new.persons, assume_unique=True, return_indices=True)
        sizes = np.minimum(old.sizes[old_places], new.sizes[new_places])
        self.known, self.owners = len(sizes), np.repeat(np.arange(len(sizes)), sizes)
        offsets = np.arange(len(self.owners)) - (sizes.cumsum() - sizes)[self.owners]
        self._old_rows = old.rows(old_places[self.owners], offsets)
        self._new_rows = new.rows(new_places[self.owners], offsets)
        self.uncompared = tuple(
            name for name, column in new.columns.items() if type(old.columns.get(name)) is not type(column)
        )

    def columns(self) -> Iterator[tuple[str, NDArray[np.float64], NDArray[np.float64]]]:
        """Each comparable column's name, earlier values and later values. Level indices are the later export's."""
        for name, column in self.new.columns.items():
            if name not in self.uncompared:
                earlier, values = self.old.columns[name], self.old.values(name)[self._old_rows]
                if isinstance(earlier, CategoryColumn) and isinstance(column, CategoryColumn):
                    values = _as_levels_of(values, earlier, column)
                yield name, values, self.new.values(name)[self._new_rows]


class _Export:
    """A dataset's rows by person. `persons` are its distinct identifiers, and `sizes` their numbers of rows."""

    def __init__(self, shard: Shard) -> None:
        schema, parts = Schema.from_bytes(shard.schema), (shard.train, held_out(shard))
        self.columns: dict[str, SchemaColumn] = {column.name: column for column in dictionary_of(schema).columns}
        self._places = {column.name: place for place, column in enumerate(schema.columns)}
        self._places |= {schema.target: EXACT_TARGET} | ({schema.time.name: EXACT_TIME} if schema.time else {})
        self._tables = [part.exact for part in parts if part.exact is not None]
        units = np.concatenate([part.units for part in parts if part.units is not None])
        self._order = np.argsort(units, kind="stable")
        self.persons, self._starts, self.sizes = np.unique(units[self._order], return_index=True, return_counts=True)

    def rows(self, persons: NDArray[np.intp], offsets: NDArray[np.intp]) -> NDArray[np.intp]:
        """For each index into `persons`, the person's row with that number."""
        return self._order.take(self._starts[persons] + offsets)

    def values(self, name: str) -> NDArray[np.float64]:
        """A column's numbers or level indices."""
        return np.concatenate([table[:, self._places[name]] for table in self._tables])
