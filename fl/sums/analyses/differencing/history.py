"""Combines the pins of other tasks into a site's history, on the rows of the present dataset."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np

from bflnode.fl.sums.ring import Vector

from .columns import Columns, Keys, Positions, positions_in
from .leverage import HISTORY_WIDTH, History, Membership, isolates, per_person, projection
from .pins import Pin

MIN_RISE = 0.1
"""The rise of a person's leverage from which a warning blames empty cells."""


@dataclass(frozen=True, slots=True)
class Earlier:
    """Sets of another task.

    Attributes:
        task: its id, which seeds the projection.
        sets: indices among the pin's sets.
        positions: of the pin's rows in the present dataset; see `pins.Comparison`.
    """

    task: bytes
    pin: Pin
    sets: tuple[int, ...]
    positions: Positions


def history_of(own: Pin, present: Columns, earlier: Iterable[Earlier], min_cell: int) -> History:
    """The history for the leverage rule. It omits rows that a task lacks only because their target cell is empty.

    Those of earlier tasks are omitted only if they are few, since the rule does not protect an omitted row.
    """
    earlier = list(earlier)
    history, gone = _combined(len(present), earlier, "chosen")
    few = (one.pin.unlabelled for one in earlier if len(one.pin.unlabelled) < min_cell)
    omitted = positions_in(np.concatenate([present.keys, gone]), np.unique(np.concatenate([own.unlabelled, *few])))
    return History(history.bits, history.weights, history.gone, omitted[omitted >= 0])


def empty_cell_rows(own: Pin, present: Columns, persons: Keys | None, earlier: Iterable[Earlier], min_cell: int) -> int:
    """The number of people whom the sets isolate within this site only because of empty cells."""
    earlier = list(earlier)
    histories = history_of(own, present, earlier, min_cell), _combined(len(present), earlier, "actual")[0]
    found = []
    for bits, history in zip((own.chosen, own.actual), histories, strict=True):
        sets = np.empty((len(bits), len(present)), np.bool_)
        sets[:, present.order] = np.unpackbits(bits, axis=1, count=len(present))
        weights = projection(b"", len(sets)) if len(sets) > HISTORY_WIDTH else None
        membership = Membership(history, sets, weights)
        found.append(per_person(membership.leverages(membership.intersections(), range(membership.width)), persons))
    chosen, actual = found
    return int(np.count_nonzero(isolates(actual, min_cell) & (actual >= chosen + MIN_RISE)))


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
