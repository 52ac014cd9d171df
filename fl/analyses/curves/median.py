"""Median survival, interpolated linearly. Validators run `half_time`, which uses only exactly rounded operations."""

from collections.abc import Sequence
from itertools import pairwise

from bflnode.fl.analyses.results import Curve, Findings, MedianSurvival, add_note

MARGIN = 0.02
"""The largest error of a curve's points. A point this near to one half does not bound the median."""

COARSE = 2
"""Between points whose times differ by more than this factor, a straight line says little about the curve."""


def add_medians(found: Findings, times: Sequence[float | None], *, has_report_times: bool) -> None:
    """Add each curve's median, with the interval of Brookmeyer and Crowley (1982) from the curve's own intervals.

    `times` are the curves' medians. Report times can be too far apart to interpolate the interval between them.
    """
    if has_report_times:
        if any(point["survival"] <= 0.5 for curve in found["curves"] for point in curve["points"]):
            add_note(found, "no-median", "Median survival needs the even grid of times: remove report_times.")
        return
    for curve, time in zip(found["curves"], times, strict=True):
        low = _limit([(point["time"], point["low"]) for point in curve["points"]], is_upper=False)
        high = _limit([(point["time"], point["high"]) for point in curve["points"]], is_upper=True)
        if time is not None:
            low, high = time if low is None else min(low, time), high and max(high, time)
            curve["median_bounds"] = _bounds(curve)
        curve["median"] = MedianSurvival(time=time, low=low, high=high)


def _limit(points: Sequence[tuple[float, float]], *, is_upper: bool) -> float | None:
    """A confidence limit. In a coarse interval it is the outer end, because the events may lie anywhere in it."""
    for (start, _), (end, survival) in pairwise([(0.0, 1.0), *points]):
        if survival <= 0.5:
            return half_time(points) if end <= COARSE * start else end if is_upper else start
    return None


def _bounds(curve: Curve) -> list[float | None]:
    before = (point["time"] for point in curve["points"] if point["survival"] > 0.5 + MARGIN)
    after = (point["time"] for point in curve["points"] if point["survival"] < 0.5 - MARGIN)
    return [max(before, default=0.0), min(after, default=None)]


def half_time(points: Sequence[tuple[float, float]]) -> float | None:
    """When a line from survival 1 through these times and survivals first reaches one half; None if never."""
    for (start, above), (end, below) in pairwise([(0.0, 1.0), *points]):
        if below <= 0.5:
            return start + (end - start) * (above - 0.5) / (above - below)
    return None
