"""Finds the rows by which two sums of one column differ because of empty cells.

This complements the leverages in `history`. They miss a person who is alone in a group at this site anyway, or whom an
earlier task has set apart. They also miss the columns of a description, each of which is summed over its own rows.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

import numpy as np

from .columns import Positions
from .leverage import Mask
from .use import Use


@dataclass(frozen=True, slots=True)
class _Sum:
    """The columns that an analysis sums over `rows`. Without empty cells, it would use the rows `chosen`."""

    columns: set[str]
    chosen: Mask
    rows: Mask


def rows_set_apart(use: Use, other: Use, positions: Positions, min_cell: int) -> tuple[Mask, int]:
    """The rows of people in whom a sum of one task differs from a sum of another, if they are fewer than `min_cell`.

    Args:
        use: the present task.
        other: another task on the same source, or the present task again.
        positions: for each row of the other task's pin, its index among the present rows; -1 if it is not there.
        min_cell: the owner's minimum group size.

    Returns:
        A mask over the present rows, and the number of such people whose rows only the other task has.
    """
    places = np.empty_like(positions)
    places[other.columns.order] = positions
    is_shared = places >= 0
    shared = places[is_shared]
    apart, absent = np.zeros(len(use.columns), np.bool_), np.zeros(len(places), np.bool_)
    for own, theirs in product(_sums(use), _sums(other)):
        if not own.columns & theirs.columns or not np.array_equal(own.chosen[shared], theirs.chosen[is_shared]):
            continue
        differs = own.rows.copy()
        differs[shared] ^= theirs.rows[is_shared]
        only_theirs = theirs.rows & ~is_shared
        if _count_people(use, differs) + _count_people(other, only_theirs) < min_cell:
            apart |= differs
            absent |= only_theirs
    return apart, _count_people(other, absent)


def _count_people(use: Use, rows: Mask) -> int:
    persons = use.persons
    return int(np.count_nonzero(rows)) if persons is None else len(np.unique(persons[rows]))


def _sums(use: Use) -> Iterator[_Sum]:
    """One entry for each distinct set of rows."""
    distinct: dict[bytes, _Sum] = {}
    has_value = {key: use.columns.has_value(key) for key in use.columns.keys_of(use.overlaps.columns)}
    for analysis, span in zip(use.overlaps.analyses, use.overlaps.spans, strict=True):
        chosen, used = use.sets[span[0]], use.actual[span[0]]
        for key in use.columns.keys_of(analysis.columns):
            rows = used & has_value[key]
            found = distinct.setdefault(np.packbits([chosen, rows]).tobytes(), _Sum(set(), chosen, rows))
            found.columns.add(key)
    return iter(distinct.values())
