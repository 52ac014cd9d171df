"""Records what `leave_out` rules keep, to notice a new value such as `declined` beside `yes` in a consent column.

A dataset names only the values that `is_anonymous` allows, and counts the others.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from typing import TypedDict

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Shard
from bflnode.fl.tables.schemas.columns import comparable
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.persons import count_persons, likely_persons
from bflnode.fl.tables.schemas.translation import left_out_rows, matching_labels
from bflnode.fl.tables.values.cells import as_text, is_missing, is_missing_word
from bflnode.fl.tables.values.table import MIN_PERSONS, Table, name_key

from .mapped_cells import is_anonymous, is_refusal, names_persons

MAX_ANSWERS = 2
"""If `MIN_PERSONS` have further values, the column is a category such as the ward, where new values are ordinary."""


class _Kept(TypedDict):
    """The values of a filtered column in the rows that are kept.

    Attributes:
        persons: by anonymous value, how many have it at least; the most frequent first.
        distinct: the number of all values.
        is_category: see `MAX_ANSWERS`.
        is_idle: whether the rule names real values, and no row has any of them.
    """

    persons: dict[str, int]
    distinct: int
    is_category: bool
    is_idle: bool


@dataclass(frozen=True, slots=True)
class FilterRecord:
    """The effect of the `leave_out` rules on a table, a labels table or texts; the fields are as in `Shard`."""

    filtered: int = 0
    filtered_keys: NDArray[np.uint64] | None = field(default=None, compare=False, repr=False)
    kept_values: bytes = b""

    def added_to(self, shard: Shard) -> Shard:
        """The dataset with this record."""
        return replace(shard, filtered=self.filtered, filtered_keys=self.filtered_keys, kept_values=self.kept_values)


NO_FILTER = FilterRecord()


def filter_record(table: Table, mapping: ColumnMapping) -> FilterRecord:
    """The record of a table with all its rows."""
    is_left_out = left_out_rows(table, mapping)
    names = [name for name in mapping.leave_out if not names_persons(table, name)]
    columns = {name_key(name): _kept(table, name, mapping.leave_out[name], is_left_out) for name in names}
    units = None if table.units is None else table.units[is_left_out]
    return FilterRecord(int(is_left_out.sum()), units, _to_bytes(columns))


def _kept(table: Table, name: str, rule: Collection[str], is_left_out: NDArray[np.bool_]) -> _Kept:
    column, places = table.column(name), dict[str, int]()
    cells, indices = column.cells()
    codes = np.array([places.setdefault(comparable(as_text(cell).strip()), len(places)) for cell in cells], np.int64)
    counts = count_persons(np.where(is_left_out, -1, codes[indices]), likely_persons(table))
    ranked = (+Counter(dict(zip(places, counts.tolist(), strict=False)))).most_common()
    leading = dict(ranked[: MAX_ANSWERS + 1])  # a column of many values must not fill the record
    real = [value for value in rule if not (is_missing(value) or is_missing_word(value))]
    return _Kept(
        persons={value: count for value, count in ranked if is_anonymous(value, leading.get(value, 0))},
        distinct=len(ranked),
        is_category=sum(count for _, count in ranked[MAX_ANSWERS:]) >= MIN_PERSONS,
        is_idle=bool(real) and not matching_labels(column, cells, real).any(),
    )


def without_persons(kept_values: bytes, removed: int) -> bytes:
    """The record after the removal of some persons. Their values are unknown, so each value loses them all."""
    columns = _from_bytes(kept_values)
    for kept in columns.values():
        remaining = {value: max(count - removed, 0) for value, count in kept["persons"].items()}
        kept["persons"] = {value: count for value, count in remaining.items() if is_anonymous(value, count)}
    return _to_bytes(columns)


def new_kept_values(before: bytes, now: bytes, filtered: Collection[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each of the `filtered` columns that keeps unexpected values, with those among them that are anonymous.

    Without an earlier record, a word of refusal is unexpected, and so is a second value under an idle rule.
    """
    earlier, later = _from_bytes(before), _from_bytes(now)
    for name in filtered:
        old, new = earlier.get(name_key(name)), later.get(name_key(name))
        if new is None:
            continue
        values = [value for value in new["persons"] if old is None or value not in old["persons"]]
        if refusals := list(filter(is_refusal, values)):
            yield name, refusals
        elif old is None:
            if new["is_idle"] and new["distinct"] > 1 and not new["is_category"]:
                yield name, values[1:]
        elif not old["is_category"]:
            unnamed = old["distinct"] - len(old["persons"])
            if new["distinct"] > old["distinct"] or len(values) > unnamed:
                yield name, values


def _from_bytes(record: bytes) -> dict[str, _Kept]:
    columns: dict[str, _Kept] = json.loads(record or b"{}")
    return columns


def _to_bytes(columns: dict[str, _Kept]) -> bytes:
    return json.dumps(columns).encode() if columns else b""
