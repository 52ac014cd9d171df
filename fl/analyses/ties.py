"""Ties follow-up times that differ only by rounding error, as `aeqSurv` does in R's package survival."""

import numpy as np

from bflnode.fl.sums.ring import Vector

TOLERANCE = 2.0**-26
"""Relative to the mean of the distinct times: the square root of the machine epsilon."""


def tied_times(*columns: Vector) -> list[Vector]:
    """The columns, in which each run of nearly equal times has its smallest value."""
    distinct = np.unique(np.concatenate(columns))
    if len(distinct) < 2:
        return list(columns)
    starts = distinct[np.diff(distinct, prepend=-np.inf) > TOLERANCE * np.abs(distinct).mean()]
    return [starts[np.searchsorted(starts, times, side="right") - 1] for times in columns]
