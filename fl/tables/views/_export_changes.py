"""Counts the known persons whose values differ between two exports of a table. The counts stay at the site."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, Shard, printable
from bflnode.fl.data.splitting import held_out
from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn, comparable
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key

from .roles import dictionary_of

ROUNDING = 1e-9
"""A smaller relative difference comes from a file format or a conversion factor, and is no change."""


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
    old, new = _Export(before), _Export(now)
    known, old_places, new_places = np.intersect1d(old.persons, new.persons, assume_unique=True, return_indices=True)
    sizes = np.minimum(old.sizes[old_places], new.sizes[new_places])
    owners = np.repeat(np.arange(len(known)), sizes)
    offsets = np.arange(len(owners)) - (sizes.cumsum() - sizes)[owners]
    old_rows, new_rows = old.rows(old_places[owners], offsets), new.rows(new_places[owners], offsets)
    changed, uncompared = {}, []
    for name, column in new.columns.items():
        if type(earlier := old.columns.get(name)) is not type(column):
            uncompared.append(name)
            continue
        values = old.values(name)[old_rows]
        if isinstance(earlier, CategoryColumn) and isinstance(column, CategoryColumn):
            values = _as_levels_of(values, earlier, column)
        is_same = np.isclose(values, new.values(name)[new_rows], rtol=ROUNDING, atol=0, equal_nan=True)
        if count := len(np.unique(owners[~is_same])):
            changed[name] = count
    ordered = dict(sorted(changed.items(), key=lambda item: -item[1]))
    counts = len(known), len(new.persons) - len(known), len(old.persons) - len(known)
    return ExportChanges(*counts, ordered, tuple(uncompared))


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
