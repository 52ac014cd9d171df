"""Measures a private sum for screening. The limits are in `consensus.rounds.screening.sum_bounds`.

The committee compares these integers, so they come from exactly rounded operations in a fixed order.
"""

from collections.abc import Iterable
from math import ceil, sqrt
from typing import NamedTuple

import numpy as np

from .engine import BoundedEngine, RoundStart
from .linalg import dot, ordered_sum
from .ring import GRID, Total

SCALE = 1000
"""The integer that stands for 1."""

MAX_MEASUREMENT = 2**53 - 1
"""Larger measurements are recorded as this one."""


class Measurement(NamedTuple):
    """The fields of the chain's `SumMeasurement`, in their order."""

    norm: int
    noise: int
    deficit: int
    dimensions: int
    noise_factor: int


def measure(engine: BoundedEngine, start: RoundStart, total: Total) -> Measurement:
    """Measure one site's vector, or the sum of masked vectors; raises `SpoiltSumError` for an invalid solver state."""
    return measure_all(engine, start, [total])[0]


def measure_all(engine: BoundedEngine, start: RoundStart, totals: Iterable[Total]) -> tuple[Measurement, ...]:
    """`measure` for each total of a round. The solver state is parsed once, which is most of the cost."""
    bounds = engine.bounds(start)
    is_used = bounds.sensitivity > 0
    # Rounding moves each value of a vector by at most one grid step. `noisy_words` raises the noise to cover that.
    steps = 1 / (GRID * bounds.sensitivity[is_used])
    rounding = sqrt(dot(steps, steps))

    def measured(total: Total) -> Measurement:
        scaled = total.values / np.where(is_used, bounds.sensitivity, 1.0)
        counted = float(ordered_sum(scaled[bounds.counts])) / sqrt(max(1, len(bounds.counts)))
        return Measurement(
            norm=_integer(sqrt(dot(scaled, scaled)) - total.sites * rounding),
            noise=_integer(sqrt(total.noise_variance)),
            deficit=_integer(-counted - total.sites * rounding),
            dimensions=len(steps),
            noise_factor=_integer((1 + rounding) * (1 + rounding) / engine.budget_share(start.number)),
        )

    return tuple(map(measured, totals))


def _integer(value: float) -> int:
    return ceil(min(max(value, 0.0) * SCALE, MAX_MEASUREMENT))
