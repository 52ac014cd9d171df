"""Counts for the disclosure checks of a regression whose persons may have several rows, or unequal weights."""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.ring import Vector

Persons = NDArray[np.uint64] | None
"""A key for each row; None if each row is its own person."""


def varying_persons(values: Vector, persons: Persons) -> int:
    """The fewest persons without whom all rows have one value."""
    if not len(values):
        return 0
    if persons is None:
        return len(values) - int(np.unique(values, return_counts=True)[1].max())
    _, first, clusters = np.unique(persons, return_index=True, return_inverse=True)
    is_constant = np.bincount(clusters, values != values[first][clusters]) == 0
    return len(first) - int(np.unique(values[first][is_constant], return_counts=True)[1].max(initial=0))


def effective_persons(weights: Vector, persons: Persons) -> int:
    """Kish's effective sample size, rounded: the number of equally weighted persons that give as precise a mean."""
    if not len(weights) or not 0 < weights.max() < np.inf:
        return 0
    weights = weights / weights.max()
    totals = weights if persons is None else np.bincount(np.unique(persons, return_inverse=True)[1], weights)
    return round(float(totals.sum() ** 2 / (totals @ totals)))
