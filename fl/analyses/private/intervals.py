"""Estimates from noisy sums, with 95 % noise intervals: they cover the value that the sums without noise would give.

A *form* is a linear function of the sums: an array of its value, and then its coefficient on each independent standard
normal noise term. Linear combinations of forms are forms, so their variances and covariances are exact.
"""

from collections.abc import Iterable, Sequence
from math import fsum, inf, sqrt
from statistics import NormalDist
from typing import NamedTuple

import numpy as np

from bflnode.fl.sums.ring import Vector

from .blocks import Measured

QUANTILE = NormalDist().inv_cdf(0.975)

SIGNIFICANT = 3.0
"""Standard deviations by which a count must exceed 0 before anything is divided by it or concluded from it."""

MAX_WIDTH = 0.5
"""An estimate is withheld if its interval covers more than this part of the possible values."""


class Estimate(NamedTuple):
    """A value within its interval."""

    value: float
    low: float
    high: float

    def scaled(self, factor: float, offset: float = 0.0) -> "Estimate":
        """In other units; `factor` is positive."""
        return Estimate(*(offset + factor * number for number in self))

    def within(self, lowest: float, highest: float = inf) -> "Estimate":
        """Restricted to the possible values, which never loses the true one."""
        return Estimate(*(min(max(number, lowest), highest) for number in self))


def pooled_total(partitions: Iterable[Measured]) -> Measured:
    """The inverse-variance mean of the totals of blocks that each count every person once."""
    totals = [(fsum(one.values), len(one.values) * one.deviation**2) for one in partitions]
    if not all(variance for _, variance in totals):
        return Measured(np.array([totals[0][0]]), 0.0)
    precision = fsum(1 / variance for _, variance in totals)
    return Measured(np.array([fsum(total / variance for total, variance in totals) / precision]), precision**-0.5)


def forms(blocks: Sequence[Measured]) -> list[Vector]:
    """(cells, 1 + all cells) for each block: its cells as forms over the noise of all these blocks."""
    values = np.concatenate([block.values for block in blocks])
    deviations = np.concatenate([np.full(len(block.values), block.deviation) for block in blocks])
    ends = np.cumsum([len(block.values) for block in blocks])
    return np.split(np.column_stack([values, np.diag(deviations)]), ends[:-1])


def adding_up(cells: Vector, total: Vector) -> Vector:
    """The least-squares estimates of a partition's cells, given the form of the `pooled_total`.

    The cells' differences from their mean are independent of their sum, and so of the pooled total.
    """
    return np.asarray(cells - cells.mean(axis=0) + total / len(cells))


def deviation(form: Vector) -> float:
    """The standard deviation of a form's noise."""
    return float(np.linalg.norm(form[1:]))


def is_significant(form: Vector, deviations: float = SIGNIFICANT) -> bool:
    """Whether a count is clearly more than noise, and than rounding."""
    return bool(form[0] > max(deviations * deviation(form), 1e-3))


def count(form: Vector) -> Estimate:
    """A number of persons."""
    value, margin = float(form[0]), QUANTILE * deviation(form)
    return Estimate(value, value - margin, value + margin).within(0.0)


def ratio(numerator: Vector, denominator: Vector) -> Estimate | None:
    """A ratio with Fieller's interval, which is exact for Gaussian noise; None if the denominator may be 0."""
    if not is_significant(denominator):
        return None
    value = float(numerator[0] / denominator[0])
    residual, noise = (numerator - value * denominator)[1:], denominator[1:]
    # The interval has each value + t for which (t d)² <= z² |residual - t noise|².
    square = float(denominator[0] ** 2 - QUANTILE**2 * (noise @ noise))
    linear, constant = QUANTILE**2 * float(residual @ noise), QUANTILE**2 * float(residual @ residual)
    root = sqrt(linear * linear + square * constant)
    return Estimate(value, value - (linear + root) / square, value + (root - linear) / square)


def informative(estimate: Estimate | None, lowest: float = 0.0, highest: float = 1.0) -> Estimate | None:
    """An estimate within its possible values; None if it is mostly noise."""
    if estimate is None or estimate.high - estimate.low > MAX_WIDTH * (highest - lowest):
        return None
    return estimate.within(lowest, highest)


def proportion(part: Vector, whole: Vector) -> Estimate | None:
    """A ratio between 0 and 1; None if it is mostly noise."""
    return informative(ratio(part, whole))


def root(estimate: Estimate) -> Estimate:
    """The square root of a quantity that cannot be negative."""
    return Estimate(*map(sqrt, estimate.within(0.0)))


def centred_squares(total: Vector, squares: Vector, persons: Vector) -> Vector:
    """The sum of squares about the mean, to first order in the noise. `persons` must be significant."""
    mean = total[0] / persons[0]
    return np.asarray(squares - 2 * mean * total + mean * mean * persons)
