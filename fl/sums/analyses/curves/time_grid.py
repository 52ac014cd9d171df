"""The intervals of survival curves. Validators run this, so it uses only exactly rounded operations."""

import math
from collections.abc import Sequence
from itertools import pairwise

_STEP_DIGITS = ("1", "1.2", "1.5", "2", "2.5", "3", "4", "5", "6", "8")
_STEPS = tuple(float(f"{digits}e{power}") for power in range(-15, 20) for digits in _STEP_DIGITS)
"""Each is at most a third above the previous one, so that rounding a step up loses few intervals."""


def follow_up_end(mean_end: float, *, is_whole: bool) -> float:
    """The end of the grid, from the mean of the sites' ends. A common end such as 365 or 365.25 is kept.

    Any other mean is rounded down to two digits, and to a whole number if all times are whole.
    """
    end = float(f"{mean_end:.6g}")
    if abs(end - mean_end) > 1e-11 * mean_end:
        digits, _, power = f"{mean_end:.12e}".partition("e")
        end = float(f"{digits[:3]}e{power}")
    return float(math.floor(end)) if is_whole else end


def even_edges(end: float, intervals: int, *, is_whole: bool) -> list[float]:
    """The upper edges of at most so many intervals of a round length. The last one is `end`.

    Whole times get whole edges: a censored row's fraction of an interval is then its share of the possible event times.
    """
    step = next((step for step in _STEPS if step * intervals >= end and (step % 1 == 0 or not is_whole)), end)
    multiples = (float(f"{step * multiple:.12g}") for multiple in range(1, intervals))
    return [*(edge for edge in multiples if edge <= end - step / 4), end]


def refined_edges(times: Sequence[float], intervals: int, *, is_whole: bool) -> list[float]:
    """The report times, with edges between them as far as `intervals` allows. Too many times are thinned out."""
    if intervals <= len(times):
        return thinned(times, intervals)
    spans = list(pairwise([0.0, *times]))
    pieces = [1] * len(spans)
    for _ in range(intervals - len(spans)):
        pieces[max(range(len(spans)), key=lambda at: (spans[at][1] - spans[at][0]) / pieces[at])] += 1
    inner = [
        start + (stop - start) * piece / count
        for (start, stop), count in zip(spans, pieces, strict=True)
        for piece in range(1, count)
    ]
    return sorted({*times, *(float(round(edge)) if is_whole else edge for edge in inner)} - {0.0})


def thinned(edges: Sequence[float], count: int) -> list[float]:
    """At most `count` of the edges, evenly chosen, with the last one among them."""
    count = min(count, len(edges))
    return [edges[(2 * len(edges) * number + count) // (2 * count) - 1] for number in range(1, count + 1)]
