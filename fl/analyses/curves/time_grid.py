"""The intervals of survival curves. Validators run this, so it uses only exactly rounded operations."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

_STEP_DIGITS = ("1", "1.2", "1.5", "2", "2.5", "3", "4", "5", "6", "8")
_STEPS = tuple(float(f"{digits}e{power}") for power in range(-15, 20) for digits in _STEP_DIGITS)
"""Each is at most a third above the previous one, so that rounding a step up loses few intervals."""

EVEN_PART = 0.15
"""The part of the events that a grid expects to be evenly spread, so that late intervals stay short enough."""

MAX_DECAY = 64
"""At this decay, half of the events are expected in the first hundredth of the follow-up."""

LATE_MEAN, LATE_GROWTH = 0.55, 4
"""Evenly spread events have a geometric mean of 0.37 of the end. Above this, a grid expects beta(4, 1)."""


@dataclass(frozen=True, slots=True)
class EventSpread:
    """The expected distribution of event times up to `end`: beta(`growth`, `decay`), of which at least one is 1."""

    end: float
    decay: int
    growth: int = 1

    @classmethod
    def fitted(cls, end: float, mean_exponent: float, *, may_grow: bool = False) -> "EventSpread":
        """From the mean binary exponent of the event times. The geometric mean is about 0.56 end / (decay + 0.5)."""
        logarithm = min(64.0, max(-64.0, mean_exponent - 0.5))
        whole = math.floor(logarithm)
        geometric_mean = math.ldexp(1 + logarithm - whole, whole)
        if may_grow and geometric_mean > LATE_MEAN * end:
            return cls(end, 1, LATE_GROWTH)
        return cls(end, max(1, math.floor(min(MAX_DECAY, 0.56 * end / geometric_mean - 0.25))))

    def share(self, time: float) -> float:
        """The expected part of the events up to this time."""
        part = time / self.end
        if self.growth > 1:
            return EVEN_PART * part + (1 - EVEN_PART) * math.prod([part] * self.growth)
        return EVEN_PART * part + (1 - EVEN_PART) * (1 - math.prod([1 - part] * self.decay))

    def edges(self, ticks: Sequence[float], candidates: Sequence[float], intervals: int, most: int) -> list[float]:
        """The ticks, and candidates between them that give the intervals similar numbers of events.

        A span between ticks with less than half of an even share of the events does not count towards `intervals`,
        or a long follow-up would leave none for the early events. It counts towards `most`.
        """
        quiet = sum(2 * len(ticks) * share < 1 for share in self._shares(ticks))
        if len(ticks) - quiet > intervals:
            return thinned(ticks, intervals)
        spans, shares = list(pairwise([0.0, *ticks])), self._shares(ticks)
        inner = [{edge: self.share(edge) for edge in candidates if start < edge < stop} for start, stop in spans]
        pieces = [1] * len(spans)
        for _ in range(min(most, intervals + quiet) - len(spans)):
            if open_spans := [at for at in range(len(spans)) if pieces[at] <= len(inner[at])]:
                pieces[max(open_spans, key=lambda at: shares[at] / pieces[at])] += 1
        edges = list(ticks)
        for (start, _), share, own, count in zip(spans, shares, inner, pieces, strict=True):
            for piece in range(1, count):
                wanted = self.share(start) + share * piece / count
                edges.append(min((abs(reached - wanted), edge) for edge, reached in own.items())[1])
                del own[edges[-1]]
        return sorted(edges)

    def _shares(self, ticks: Sequence[float]) -> list[float]:
        return [self.share(stop) - self.share(start) for start, stop in pairwise([0.0, *ticks])]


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
