"""Median survival, interpolated linearly. Validators run `half_time`, which uses only exactly rounded operations."""

from collections.abc import Sequence
from itertools import pairwise

from bflnode.fl.sums.analyses.results import Findings, MedianSurvival, add_note


def add_medians(found: Findings, times: Sequence[float | None], *, has_report_times: bool) -> None:
    """Add each curve's median, with the interval of Brookmeyer and Crowley (1982) from the curve's own intervals.

    `times` are the curves' medians. Report times can be too far apart to interpolate the interval between them.
    """
    if has_report_times:
        if any(point["survival"] <= 0.5 for curve in found["curves"] for point in curve["points"]):
            add_note(found, "no-median", "Median survival needs the even grid of times: remove report_times.")
        return
    for curve, time in zip(found["curves"], times, strict=True):
        low = half_time([(point["time"], point["low"]) for point in curve["points"]])
        high = half_time([(point["time"], point["high"]) for point in curve["points"]])
        if time is not None:
            low, high = min(low or time, time), high and max(high, time)
        curve["median"] = MedianSurvival(time=time, low=low, high=high)


def half_time(points: Sequence[tuple[float, float]]) -> float | None:
    """When a line from survival 1 through these times and survivals first reaches one half; None if never."""
    for (start, above), (end, below) in pairwise([(0.0, 1.0), *points]):
        if below <= 0.5:
            return start + (end - start) * (above - 0.5) / (above - below)
    return None
