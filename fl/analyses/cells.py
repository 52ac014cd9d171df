"""Coarse grids and the suppression of small cells. Validators run this, so it uses only exactly rounded operations."""

import math

import numpy as np

from bflnode.fl.sums.ring import Vector

from .limits import MIN_CELL

SUPPRESSED = -1.0
"""Stands for a count that is not reported."""

_ROUND_STEPS = tuple(float(f"{digits}e{power}") for power in range(-30, 31) for digits in ("1", "2", "2.5", "5"))


def round_step(least: float) -> float:
    """The smallest step such as 0.5, 20 or 250 that is at least `least`."""
    return next((step for step in _ROUND_STEPS if step >= least), least)


def power_sums(values: Vector) -> list[float]:
    """A site's sum and sum of squares."""
    return [float(values.sum()), float(values @ values)]


def mean_and_deviation(sums: Vector, rows: float, centre: float = 0.0, scale: float = 1.0) -> tuple[float, float]:
    """The mean and the sample standard deviation in original units, from `power_sums` of standardised values."""
    total, squares = float(sums[0]), float(sums[1])
    return centre + scale * total / rows, scale * math.sqrt(max(0.0, squares - total * total / rows) / (rows - 1))


def merged_ends(counts: Vector) -> list[int]:
    """The exclusive ends of runs of adjacent cells that each hold at least `MIN_CELL`. A remainder joins the last.

    Args:
        counts: (cells,), or (series, cells) if every series must reach the minimum.
    """
    series = np.atleast_2d(counts)
    ends, pending = [], np.zeros(len(series))
    for end, cell in enumerate(series.T, 1):
        pending = pending + cell
        if pending.min() >= MIN_CELL:
            ends.append(end)
            pending = np.zeros(len(series))
    return [*ends[:-1], series.shape[1]]


def run_totals(values: Vector, ends: list[int]) -> list[float]:
    """The sum of each run of `merged_ends`."""
    return [math.fsum(run) for run in np.split(values, ends[:-1])]


def suppressed(counts: Vector) -> Vector:
    """Hide small counts, and further ones until the known total no longer gives them away."""
    result, hidden = counts.copy(), 0.0
    for index in np.argsort(counts, kind="stable"):
        if 0 < counts[index] < MIN_CELL or 0 < hidden < MIN_CELL:
            hidden += counts[index]
            result[index] = SUPPRESSED
    return result
