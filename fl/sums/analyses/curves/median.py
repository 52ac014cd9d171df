"""Median survival from the points of a curve. Not part of consensus."""

from collections.abc import Sequence
from itertools import pairwise

from bflnode.fl.sums.analyses.results import Findings, MedianSurvival


def add_medians(found: Findings, *, has_report_times: bool) -> None:
    """Add each curve's median, with the interval of Brookmeyer and Crowley (1982) from the curve's own intervals.

    Report times can be too far apart to interpolate between them.
    """
    if has_report_times:
        if any(point["survival"] <= 0.5 for curve in found["curves"] for point in curve["points"]):
            found["notes"].append("Median survival needs the even grid of times: remove report_times.")
        return
    for curve in found["curves"]:
        points = curve["points"]
        curve["median"] = MedianSurvival(
            time=_crossing([(point["time"], point["survival"]) for point in points]),
            low=_crossing([(point["time"], point["low"]) for point in points]),
            high=_crossing([(point["time"], point["high"]) for point in points]),
        )


def _crossing(points: Sequence[tuple[float, float]]) -> float | None:
    for (start, above), (end, below) in pairwise([(0.0, 1.0), *points]):
        if below <= 0.5:
            return start + (end - start) * (above - 0.5) / (above - below)
    return None
