"""Combines the pins of other tasks into a site's history, on the rows of the present dataset."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

import numpy as np

from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.sums.ring import Vector

from .columns import Columns, Keys, Positions, positions_in
from .leverage import HISTORY_WIDTH, Bits, History, Mask, Membership, isolates, per_person, projection
from .pins import Pin

MIN_RISE = 0.1
"""The rise of a person's leverage from which a warning blames empty cells, at the default minimum cell size."""

ALONE = 1 - 1e-6
"""The leverage of a person whom a combination of sets has alone, less rounding error."""


@dataclass(frozen=True, slots=True)
class Earlier:
    """Sets of another task.

    Attributes:
        task: its id, which seeds the projection.
        sets: indices among the pin's sets.
        positions: of the pin's rows in the present dataset; see `pins.Comparison`.
        is_change_accepted: whether the owner accepts exposing the people who were removed or added since.
    """

    task: bytes
    pin: Pin
    sets: tuple[int, ...]
    positions: Positions
    is_change_accepted: bool = False


def history_of(own: Pin, present: Columns, earlier: Iterable[Earlier], min_cell: int) -> History:
    """The history for the leverage rule. It omits rows that a task lacks only because their target cell is empty.

    Those of earlier tasks are omitted only if they are few, since the rule does not protect an omitted row.
    An accepted change omits the people whom it exposes anyway, so that the rule goes on protecting all others.
    """
    earlier = list(earlier)
    history, gone = _combined(len(present), earlier, "chosen")
    few = (one.pin.unlabelled for one in earlier if len(one.pin.unlabelled) < min_cell)
    changed = (_changed_keys(one, present, min_cell) for one in earlier if one.is_change_accepted)
    keys = np.unique(np.concatenate([own.unlabelled, *few, *changed]))
    omitted = positions_in(np.concatenate([present.keys, gone]), keys)
    return History(history.bits, history.weights, history.gone, omitted[omitted >= 0])


@dataclass(frozen=True, slots=True)
class Isolated:
    """The people whom a task's sets isolate within one site, and whom the earlier sets did not.

    Attributes:
        by_overlap: people who stand alone only when the task's sets are combined with earlier ones.
        by_empty_cells: people who are isolated only because of empty cells.
    """

    by_overlap: int
    by_empty_cells: int


def newly_isolated(
    own: Pin,
    present: Columns,
    persons: Keys | None,
    earlier: Iterable[Earlier],
    min_cell: int,
    *,
    apart: Mask | None = None,
) -> Isolated:
    """The leverage rule's findings for this site alone. Other sites' people may hide these.

    `apart` marks present rows that empty cells are already known to set apart.
    """
    earlier = list(earlier)

    def leverages(bits: Bits, history: History) -> tuple[Vector, Vector, Vector]:
        """In all sets, in the earlier ones, and in the task's."""
        sets = np.empty((len(bits), len(present)), np.bool_)
        sets[:, present.order] = np.unpackbits(bits, axis=1, count=len(present))
        weights = projection(b"", len(sets)) if len(sets) > HISTORY_WIDTH else None
        membership = Membership(history, sets, weights)
        matrix, columns = membership.intersections(), range(membership.width)
        both, before, alone = (
            per_person(membership.leverages(matrix, part), persons)
            for part in (columns, columns[:HISTORY_WIDTH], columns[HISTORY_WIDTH:])
        )
        return both, before, alone

    history = history_of(own, present, earlier, min_cell)
    chosen, chosen_before, alone = leverages(own.chosen, history)
    with_gaps, gone = _combined(len(present), earlier, "actual")
    if accepted := [_changed_keys(one, present, min_cell) for one in earlier if one.is_change_accepted]:
        with_gaps = replace(
            with_gaps, omitted=positions_in(np.concatenate([present.keys, gone]), np.concatenate(accepted))
        )
    actual, actual_before, _ = leverages(own.actual, with_gaps)
    by_overlap = (chosen >= ALONE) & (np.maximum(chosen_before, alone) < ALONE)
    # A row that every analysis drops only makes its groups smaller, and is in no difference.
    if len(unused := _unused_rows(own, present, with_gaps)):
        chosen = leverages(own.chosen, replace(history, omitted=np.union1d(history.omitted, unused)))[0]
    rise = MIN_RISE * (MIN_CELL - 1) / (min_cell - 1)
    by_empty_cells = isolates(actual, min_cell) & (actual >= np.maximum(chosen, actual_before) + rise)
    if apart is not None:
        by_empty_cells[np.flatnonzero(per_person(apart.astype(np.float64), persons))] = True
    return Isolated(int(np.count_nonzero(by_overlap)), int(np.count_nonzero(by_empty_cells)))


def _unused_rows(own: Pin, present: Columns, history: History) -> Positions:
    """The present rows that no set of the task or its history has."""
    is_used = np.zeros(len(present), np.uint8)
    is_used[present.order] = np.unpackbits(np.bitwise_or.reduce(own.actual), count=len(present))
    if len(history.bits):
        is_used |= np.unpackbits(np.bitwise_or.reduce(history.bits), count=len(present))
    return np.flatnonzero(is_used == 0)


def _changed_keys(earlier: Earlier, present: Columns, min_cell: int) -> Keys:
    """The keys of the rows that are gone since an earlier task, and of the new ones if they are few."""
    is_found = earlier.positions >= 0
    new = np.delete(present.keys, earlier.positions[is_found])
    return np.concatenate([earlier.pin.keys[~is_found], new if len(new) < min_cell else new[:0]])


def _combined(rows: int, earlier: Sequence[Earlier], field: str) -> tuple[History, Keys]:
    """The history without omissions, and the keys of the rows that are gone. Equal sets are stored once."""
    pins: dict[int, tuple[Earlier, Vector]] = {}
    for one in earlier:
        count, sets = len(one.pin.chosen), list(one.sets)
        weights = pins.setdefault(id(one.pin), (one, np.zeros((count, HISTORY_WIDTH))))[1]
        weights[sets] += projection(one.task, count)[sets]
    lost = (one.pin.keys[one.positions < 0] for one, _ in pins.values())
    gone = np.unique(np.concatenate([np.zeros(0, np.uint64), *lost]))
    distinct: dict[bytes, Vector] = {}
    for one, weights in pins.values():
        places = np.where(one.positions < 0, rows + np.searchsorted(gone, one.pin.keys), one.positions)
        for index in np.flatnonzero(weights.any(axis=1)):
            members = np.zeros(rows + len(gone), np.bool_)
            members[places] = np.unpackbits(getattr(one.pin, field)[index], count=len(places))
            key = np.packbits(members).tobytes()
            distinct[key] = distinct.get(key, 0) + weights[index]
    if not distinct:
        return History(gone=len(gone)), gone
    bits = np.array([np.frombuffer(key, np.uint8) for key in distinct])
    return History(bits, np.array(list(distinct.values())), len(gone)), gone
