"""Counts for the disclosure checks of a regression whose persons may have several rows, or unequal weights."""

import math

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.linalg import dot
from bflnode.fl.sums.ring import Vector

Persons = NDArray[np.uint64] | None
"""A key for each row; None if each row is its own person."""

WEIGHT_BINS = 100
"""Powers of two around 1. The sums cannot represent weights beyond them."""

ORDINARY_EXPONENT = 10
"""Weights within this many powers of two from 1 need no scaling."""


def varying_persons(values: Vector, persons: Persons) -> int:
    """The fewest persons without whom all rows have one value."""
    if not len(values):
        return 0
    if persons is None:
        return len(values) - int(np.unique(values, return_counts=True)[1].max())
    _, first, clusters = np.unique(persons, return_index=True, return_inverse=True)
    is_constant = np.bincount(clusters, values != values[first][clusters]) == 0
    return len(first) - int(np.unique(values[first][is_constant], return_counts=True)[1].max(initial=0))


def person_totals(values: Vector, persons: Persons) -> Vector:
    """The sum over each person's rows."""
    if persons is None:
        return values
    return np.bincount(np.unique(persons, return_inverse=True)[1], values).astype(np.float64)


def weight_histogram(weights: Vector, persons: Persons) -> Vector:
    """The number of persons by the binary exponent of their total weight."""
    exponents = np.frexp(person_totals(weights, persons))[1] + WEIGHT_BINS // 2
    return np.bincount(np.clip(exponents, 0, WEIGHT_BINS - 1), minlength=WEIGHT_BINS).astype(np.float64)


def effective_persons(histogram: Vector) -> float:
    """Kish's effective sample size of a pooled `weight_histogram`, in exactly rounded operations."""
    weights = np.ldexp(1.0, np.arange(WEIGHT_BINS))
    total = dot(histogram, weights)
    return total * total / dot(histogram, weights * weights) if total else 0.0


def weight_unit(histogram: Vector) -> float:
    """A power of two near the mean weight of a pooled `weight_histogram`; 1 for weights of an ordinary size."""
    mean = dot(histogram, np.ldexp(1.0, np.arange(WEIGHT_BINS))) / math.fsum(histogram)
    exponent = math.frexp(mean)[1] - WEIGHT_BINS // 2 - 1
    return math.ldexp(1.0, exponent) if abs(exponent) > ORDINARY_EXPONENT else 1.0
