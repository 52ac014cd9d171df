"""Compares a later export of a table or of images with the one that it replaces. The results stay at the site."""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.duplicate_rows import Keys, row_keys
from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, Shard, input_digests, printable
from bflnode.fl.data.splitting import held_out
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, comparable, text_of
from bflnode.fl.tables.schemas.derived import operands
from bflnode.fl.tables.schemas.mapping import EMPTY_MAPPING, parse_mapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.numerals import numeral
from bflnode.fl.tables.values.table import name_key

from .roles import dictionary_of

ROUNDING = 1e-9
"""A smaller relative difference comes from a file format, and is no change."""

FACTOR_ROUNDING = 1e-3
"""The same if a column's conversion factor has changed, because people round those, as 0.0833 for a twelfth."""

CHANCE_DEVIATIONS = 4
"""The standard deviations by which a Poisson count must exceed its mean to be more than chance."""

MANY_SHARE, MIN_MANY = 0.1, 10
"""Corrections affect at most this proportion of the records, or fewer than this number."""

LABEL = "label"
"""The only compared column of images, texts and arrays."""

_Values = NDArray[np.float64]


@dataclass(frozen=True, slots=True)
class ExportChanges:
    """A later export against the one that it replaces. Without identifiers, each distinct record counts as a person.

    Attributes:
        known: the persons in both.
        new: the persons only in the later one.
        gone: the persons only in the earlier one.
        changed: by column, the known persons with another value in any row; largest first, and without zeros.
        uncompared: the later export's columns that the earlier one lacks, or has as another type.
        obstacle: why a table's rows could not be paired by person; empty if they were.
        rewritten: the columns in which more values have changed than corrections explain, each with its most frequent
            change as the earlier value and the later one.
        unmasked: by column, the rows with a missing value code that the later export does not declare.
        rows: the number of the earlier export's records.
        lost_rows: those among them that have no counterpart in the later export.
        renamed_rows: the rows of gone persons that the later export has under a new identifier.
    """

    known: int = 0
    new: int = 0
    gone: int = 0
    changed: Mapping[str, int] = field(default_factory=dict)
    uncompared: tuple[str, ...] = ()
    obstacle: str = ""
    rewritten: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    unmasked: Mapping[str, int] = field(default_factory=dict)
    rows: int = 0
    lost_rows: int = 0
    renamed_rows: int = 0

    @property
    def text(self) -> str:
        """One line about a table, for the site's operator."""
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


def exceeds_corrections(affected: int, records: int) -> bool:
    """Whether a change affects more of the records than ordinary corrections do."""
    return affected >= MIN_MANY and affected > MANY_SHARE * records


def newly_filtered(before: Shard, now: Shard) -> int:
    """The number of rows that `leave_out` rules leave out now, and that the earlier export had.

    A filter may concern only some of a person's rows, so only those count that the person has lost. The datasets'
    `units` must be hashed alike.
    """
    if now.filtered_keys is None or not len(now.filtered_keys):
        return 0
    earlier, later = (Counter(_identities(shard).tolist()) for shard in (before, now))
    return ((earlier - later) & Counter(now.filtered_keys.tolist())).total()


def _identities(shard: Shard) -> Keys:
    """Each row's person in a table, and its original image or text otherwise; empty if the dataset lacks them."""
    columns = (part.units if shard.schema else part.digests for part in (shard.train, held_out(shard)))
    return np.concatenate([np.zeros(0, np.uint64), *(keys for keys in columns if keys is not None)])


def export_changes(before: Shard, now: Shard) -> ExportChanges | None:
    """Compare two datasets whose `units` are hashed alike; None if they have different kinds of records.

    Rows are paired by person, and otherwise by content. A person's equal rows are paired first, and the others in their
    order, so an added row changes nothing, wherever it stands.
    """
    if bool(before.schema) != bool(now.schema):
        return None
    obstacle = _obstacle(before, now) if now.schema else ""
    if now.schema and (before.train.exact is None or now.train.exact is None):
        return ExportChanges(obstacle=obstacle)
    old, new = _Export(before), _Export(now)
    names = [name for name in new.levels if name in old.levels and bool(old.levels[name]) == bool(new.levels[name])]
    old_values, new_values = old.values(names, new.levels), new.values(names, new.levels)
    for place, name in enumerate(names):
        if old.factor(name) != new.factor(name):
            old_values[:, place] = _aligned(old_values[:, place], new_values[:, place])
    old_keys, new_keys = (row_keys(_rounded(values)) for values in (old_values, new_values))
    if not now.schema:
        persons = _record_identities(before, now)
    else:
        persons = (old_keys, new_keys) if obstacle else (_identities(before), _identities(now))
    if persons is None:
        return None
    old_persons, new_persons = persons
    old_rows, new_rows = _paired_rows(old_persons, old_keys, new_persons, new_keys)
    owners = old_persons[old_rows]
    changed, rewritten, unmasked = {}, {}, {}
    for place, name in enumerate(names):
        earlier, later = old_values[old_rows, place], new_values[new_rows, place]
        tolerance = ROUNDING if old.factor(name) == new.factor(name) else FACTOR_ROUNDING
        is_changed = ~np.isclose(earlier, later, rtol=tolerance, atol=0, equal_nan=True)
        if is_changed.any():
            changed[name] = len(np.unique(owners[is_changed]))
        if _is_rewritten(earlier, is_changed, owners):
            stated = old.values([name], old.levels)[old_rows, 0]
            rewritten[name] = _usual_change(stated[is_changed], later[is_changed], old.levels[name], new.levels[name])
        if rows := _new_code_rows(earlier, later):
            unmasked[name] = rows
        elif codes := old.missing_codes(name) - new.missing_codes(name):
            # A date or an operand of an expression is not stored as it is written, so only its effect shows.
            filled = int((np.isnan(earlier) & is_changed).sum())
            is_many = exceeds_corrections(filled, int(np.isnan(earlier).sum()))
            if rows := int(np.isin(new_values[:, place], new.stored(name, codes)).sum()) or (filled if is_many else 0):
                unmasked[name] = rows
    known = len(np.unique(owners))
    reappears = np.isin(old_keys, new_keys[~np.isin(new_persons, owners)])
    return ExportChanges(
        known=known,
        new=len(np.unique(new_persons)) - known,
        gone=len(np.unique(old_persons)) - known,
        changed=dict(sorted(changed.items(), key=lambda item: -item[1])),
        uncompared=tuple(name for name in new.levels if name not in names),
        obstacle=obstacle,
        rewritten=rewritten,
        unmasked=unmasked,
        rows=len(old_persons),
        lost_rows=len(old_persons) - len(old_rows),
        renamed_rows=_renamed_rows(reappears, np.isin(old_persons, owners)) if now.schema else 0,
    )


def _new_code_rows(earlier: _Values, later: _Values) -> int:
    """Count the rows whose missing value has become one value that no row had before; 0 unless that is most of them."""
    was_missing = np.isnan(earlier)
    filled = later[was_missing & ~np.isnan(later) & ~np.isin(later, earlier)]
    rows = int(np.unique(filled, return_counts=True)[1].max(initial=0))
    return rows if rows >= MIN_MANY and 2 * rows > was_missing.sum() and not was_missing.all() else 0


def _renamed_rows(reappears: NDArray[np.bool_], is_known: NDArray[np.bool_]) -> int:
    """Count the gone persons' rows that reappear as new persons' rows; 0 if chance explains them.

    In a table of few values, different persons have equal rows. The known persons' rows show how often.
    """
    renamed = int(reappears[~is_known].sum())
    by_chance = float(reappears[is_known].mean()) * int((~is_known).sum()) if is_known.any() else 0.0
    return renamed if renamed > by_chance + CHANCE_DEVIATIONS * by_chance**0.5 else 0


def _is_rewritten(earlier: _Values, is_changed: NDArray[np.bool_], owners: Keys) -> bool:
    """Whether many persons lose their value, among all or among those with one value, such as a rare outcome.

    Filling in a missing value loses nothing.
    """
    is_known = ~np.isnan(earlier)
    is_lost = is_changed & is_known
    if len(np.unique(owners[is_lost])) < MIN_MANY:
        return False
    if exceeds_corrections(int(is_lost.sum()), int(is_known.sum())):
        return True
    values, counts = np.unique(earlier[is_lost], return_counts=True)
    return any(
        exceeds_corrections(len(np.unique(owners[is_lost & (earlier == value)])), int((earlier == value).sum()))
        for value in values[counts >= MIN_MANY]
    )


def _usual_change(
    earlier: _Values, later: _Values, old_levels: tuple[str, ...], new_levels: tuple[str, ...]
) -> tuple[str, str]:
    """The most frequent change of a known value, as two texts; a missing value is the empty text."""
    is_known = ~np.isnan(earlier)
    pairs = zip(earlier[is_known].tolist(), np.nan_to_num(later[is_known], nan=np.inf).tolist(), strict=True)
    first, second = Counter(pairs).most_common(1)[0][0]

    def text(value: float, levels: tuple[str, ...]) -> str:
        return levels[int(value)] if levels else text_of(value)

    return text(first, old_levels), "" if np.isinf(second) else text(second, new_levels)


def _obstacle(before: Shard, now: Shard) -> str:
    if not now.unit or now.train.units is None:
        return "no column identifies the person; give --unit COLUMN if the file has one"
    if not before.unit or before.train.units is None:
        return "it had no privacy unit"
    if name_key(before.unit) != name_key(now.unit):
        return f"its persons were identified by {printable(before.unit)}, and not by {printable(now.unit)}"
    return "it was stored without exact values" if before.train.exact is None or now.train.exact is None else ""


def _record_identities(before: Shard, now: Shard) -> tuple[Keys, Keys] | None:
    """Hashes of the original images or texts, or else of the inputs; None if equal records would hash differently."""
    if before.train.digests is not None and now.train.digests is not None:
        return _identities(before), _identities(now)
    if (before.input_shape, before.preprocessing) != (now.input_shape, now.preprocessing) or not all(now.input_shape):
        return None
    earlier, later = ([input_digests(part.inputs) for part in (one.train, held_out(one))] for one in (before, now))
    return np.concatenate(earlier), np.concatenate(later)


def _aligned(earlier: _Values, later: _Values) -> _Values:
    """Replace each earlier value by the nearest later one within `FACTOR_ROUNDING`, so that equal rows hash alike."""
    values = np.unique(later[~np.isnan(later)])
    if not len(values):
        return earlier
    nearest = values[np.searchsorted((values[:-1] + values[1:]) / 2, earlier)]
    return np.where(np.isclose(earlier, nearest, rtol=FACTOR_ROUNDING, atol=0), nearest, earlier)


def _rounded(values: _Values) -> _Values:
    """Values without the last digits, which vary with the file format."""
    fractions, exponents = np.frexp(values)
    return np.ldexp(np.round(fractions / ROUNDING) * ROUNDING, exponents)


def _paired_rows(
    old_persons: Keys, old_keys: Keys, new_persons: Keys, new_keys: Keys
) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """The indices of corresponding rows in two exports, given each row's person and the hash of its values."""
    old_equal, new_equal = _matches(old_persons + 2 * old_keys, new_persons + 2 * new_keys)
    old_rest = np.delete(np.arange(len(old_keys)), old_equal)
    new_rest = np.delete(np.arange(len(new_keys)), new_equal)
    old_places, new_places = _matches(old_persons[old_rest], new_persons[new_rest])
    return np.concatenate([old_equal, old_rest[old_places]]), np.concatenate([new_equal, new_rest[new_places]])


def _matches(old: Keys, new: Keys) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """The indices of equal keys. The nth occurrence of a key in `old` goes with its nth occurrence in `new`."""
    old_order, new_order = np.argsort(old, kind="stable"), np.argsort(new, kind="stable")
    old, new = old[old_order], new[new_order]
    places = np.searchsorted(new, old) + np.arange(len(old)) - np.searchsorted(old, old)
    has_match = places < np.searchsorted(new, old, side="right")
    return old_order[has_match], new_order[places[has_match]]


class _Export:
    """A dataset's columns. `levels` has each column's levels by its name, and none for a numeric column."""

    def __init__(self, shard: Shard) -> None:
        parts = shard.train, held_out(shard)
        self._mapping, self._numbers = EMPTY_MAPPING, dict[str, NumberColumn]()
        with suppress(DatasetError):  # a foreign .npz file may have any text
            self._mapping = parse_mapping(shard.answers, Path("the stored column mapping"))
        self._is_table = bool(shard.schema)
        if not shard.schema:
            self.levels, self._places = {LABEL: shard.train.class_names}, {LABEL: 0}
            self._tables = [part.labels[:, None].astype(np.float64) for part in parts]
            return
        schema = Schema.from_bytes(shard.schema)
        columns = dictionary_of(schema).columns
        self.levels = {one.name: one.levels if isinstance(one, CategoryColumn) else () for one in columns}
        self._numbers = {one.name: one for one in columns if isinstance(one, NumberColumn)}
        self._places = {column.name: place for place, column in enumerate(schema.columns)}
        self._places |= {schema.target: EXACT_TARGET} | ({schema.time.name: EXACT_TIME} if schema.time else {})
        self._tables = [part.exact for part in parts if part.exact is not None]

    def missing_codes(self, name: str) -> set[str]:
        """The cells that the column mapping or the schema declares as missing in a column, in comparable form."""
        mapping, number = self._mapping, self._numbers.get(name)
        if self._is_table:
            source = mapping.column.get(name, name)
            names, sources = [name], [source, *operands(source), *operands(number.source if number else "")]
        else:  # the name of the label's column is not stored
            names, sources = list(mapping.value), list(mapping.reading.missing)
        codes = [code for source in sources for code in mapping.reading.missing_in(source) or ()]
        codes += [code for name in names for code, meaning in mapping.value.get(name, {}).items() if not meaning]
        return set(map(comparable, [*codes, *map(text_of, number.missing if number else ())]))

    def factor(self, name: str) -> float:
        """The factor by which the column mapping converts a column."""
        return self._mapping.factor.get(name, 1.0)

    def stored(self, name: str, cells: set[str]) -> list[float]:
        """Those of the `values` of a column that these comparable cells give."""
        if self.levels[name]:
            return [index for index, level in enumerate(self.levels[name]) if comparable(level) in cells]
        factor, offset = self.factor(name), self._mapping.offset.get(name, 0.0)
        return [number.value(".") * factor + offset for number in map(numeral, sorted(cells)) if number is not None]

    def values(self, names: list[str], levels: Mapping[str, tuple[str, ...]]) -> _Values:
        """(rows, names): numbers, or indices into the given levels with -1 for a level that they lack."""
        values = np.concatenate([table[:, [self._places[name] for name in names]] for table in self._tables])
        for place, name in enumerate(names):
            if self.levels[name] != levels[name]:
                index = {comparable(level): number for number, level in enumerate(levels[name])}
                translation = np.array([*(index.get(comparable(level), -1) for level in self.levels[name]), np.nan])
                values[:, place] = translation[np.nan_to_num(values[:, place], nan=-1).astype(np.intp)]
        return values
