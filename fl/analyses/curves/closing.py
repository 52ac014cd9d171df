"""Finds the time at which a main study closes, if a few patients are followed beyond it.

Most rows are censored at that time, so a curve cannot pass through an interval that contains it.
"""

import numpy as np

from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.rows import Rows
from bflnode.fl.sums.ring import Vector

MAX_TIME = 2.0**24
"""The square of a later time could overflow the sum."""

MIN_EXTENSION = 1.01
"""If the follow-up ends sooner after the main study, the grid already ends with it."""


def closing_sums(rows: Rows) -> list[float]:
    """1, the time at which two thirds of the site's rows at risk are censored, and its square; else empty."""
    times, counts = np.unique(rows.time[rows.target == 0], return_counts=True)
    if counts.max(initial=0) < max(MIN_CELL, counts.sum() / 3):
        return []
    time = float(times[counts.argmax()])
    is_closing = counts.max() >= 2 * np.count_nonzero(rows.time > time)
    return [1.0, time, time * time] if is_closing and time < MAX_TIME else []


def closing_time(sums: Vector, cohort: int, follow_up: float) -> float | None:
    """The time that two thirds of the sites sent, if no site sent another and the mean follow-up ends later."""
    sites, total, squares = sums.tolist()
    if 3 * sites < 2 * cohort or abs(sites * squares - total * total) > 1e-10 * total * total:
        return None
    # Rounding up would put the censored rows inside the last interval.
    time = float(f"{total / sites:.12g}")
    time = time if abs(time * sites - total) <= 1e-14 * total else time * (1 - 1e-11)
    return time if 0 < MIN_EXTENSION * time < follow_up else None
