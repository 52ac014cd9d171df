"""Whether replacing a dataset removes people, and whether other data still holds them.

People are compared by identifiers where both datasets have them, and otherwise by records. Without identifiers a
corrected record looks like a removed one.
"""

from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import input_digests
from bflnode.fl.data.splitting import all_records
from bflnode.fl.tables.values.table import name_key

from .people import People
from .table_matching import linked_rows


class Replacement:
    """The content of a dataset before and after it is replaced."""

    def __init__(self, old: People, new: People) -> None:
        self._old, self._new = old, new

    @cached_property
    def _removed_units(self) -> NDArray[np.uint64] | None:
        """The identifiers that the new content lacks; None if the two have no comparable identifiers."""
        kept = np.union1d(self._new.units, self._new.column_identifiers(_unit(self._old)))
        is_comparable = self._old.has_any(kept) or _have_same_identifiers(self._old, self._new)
        return np.setdiff1d(self._old.units, kept) if is_comparable else None

    @cached_property
    def _kept_records(self) -> int:
        return _records_in(self._old, self._new)

    def removes_people(self) -> bool:
        """Whether anybody in the old content is not found in the new one."""
        if self._removed_units is not None:
            return bool(len(self._removed_units))
        return self._kept_records < _size(self._old)

    def leaves_people_in(self, other: People) -> bool | None:
        """Whether another dataset holds any of the removed people; None if the node cannot tell."""
        if self._removed_units is not None and _have_same_identifiers(self._old, other):
            return other.has_any(self._removed_units)
        before, after = _records_in(other, self._old), _records_in(other, self._new)
        if before > after and (after or not self._kept_records):
            return True
        # Among equal rows, that of a person who stays could stand in for that of a removed one.
        is_contained = 0 < _size(other) == after and (after == _size(self._new) or _has_distinct_rows(other))
        return False if is_contained else None


def _unit(people: People) -> str:
    return "" if people.shard is None else people.shard.unit


def _size(people: People) -> int:
    return 0 if people.shard is None else len(all_records(people.shard))


def _have_same_identifiers(one: People, other: People) -> bool:
    """Whether both identify people by a column of the same name, or with common values."""
    return bool(_unit(one)) and (name_key(_unit(one)) == name_key(_unit(other)) or one.has_any(other.units))


def _has_distinct_rows(people: People) -> bool:
    """Images have no trace, and equal ones are of the same person."""
    tables = (np.stack([column.forms[0] for column in trace], axis=1) for trace in people.traces)
    return all(len(np.unique(rows, axis=0)) == len(rows) for rows in tables)


def _records_in(stored: People, other: People) -> int:
    """The number of a stored dataset's records that are detectably in other data."""
    if stored.shard is None or other.shard is None:
        return 0
    if stored.traces:
        return max((linked_rows(trace, known) for known in stored.traces for trace in other.traces), default=0)
    own, theirs = all_records(stored.shard), all_records(other.shard)
    if own.digests is not None and theirs.digests is not None:
        return int(np.isin(own.digests, theirs.digests).sum())
    return int(np.isin(input_digests(own.inputs), input_digests(theirs.inputs)).sum())
