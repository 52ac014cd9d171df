"""Quartiles from version 3 on: each round divides the intervals that hold their order statistics.

The edges are round numbers, as tied values usually are, and an interval's lower end gets a bin of its own. Validators
run this, so it uses only exactly rounded operations.
"""

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.sums.ring import Vector

from .quartiles import ABOVE_ZERO, Distribution

MAX_PARTS, MAX_DECADES = 16, 5
"""Even and geometric divisions of one interval. Six intervals then fit into `MAX_CELLS`."""

NARROW = 0.1
"""An interval with few rows is not divided once its width is this part of its ends."""

RESOLUTION = 1e-9
"""No interval is divided below this part of its ends."""

_STEPS = tuple(float(f"{digit}e{power}") for power in range(-30, 31) for digit in (1, 2, 5))


class Bracket(NamedTuple):
    """An interval from `low` to below `high` with `rows` values, and `below` smaller ones."""

    low: float
    high: float
    below: float
    rows: float
    is_open: bool


@dataclass(frozen=True, slots=True)
class QuartileSearch(Distribution):
    """The search in one column and group. It keeps a `Bracket` for each order statistic that a quartile needs."""

    def narrowed(self, edges: Sequence[float], counts: Vector, earlier: Sequence[Bracket] = ()) -> list[Bracket]:
        """The brackets after a histogram."""
        ranks = [rank for own, _ in self._ranks() for rank in own]
        return [
            earlier[at] if earlier and not earlier[at].is_open else self._bracket(edges, counts, rank)
            for at, rank in enumerate(ranks)
        ]

    def next_edges(self, brackets: Sequence[Bracket]) -> list[float]:
        """The edges of the next histogram; empty if the search has ended."""
        edges = set()
        for one in (one for one in brackets if one.is_open):
            edges |= {one.low, self._successor(one.low), *self._inner_edges(one), one.high}
        return sorted(edges)

    def estimates(self, brackets: Sequence[Bracket]) -> Vector:
        """(3, 3): each quartile's interpolated value, and its lower and upper bound."""
        remaining, quartiles = iter(brackets), []
        for ranks, weight in self._ranks():
            found = np.array([self._estimate(next(remaining), rank) for rank in ranks])
            quartiles.append(found[0] + weight * (found[-1] - found[0]))
        return np.sort(quartiles, axis=0)

    def _successor(self, value: float) -> float:
        if self.is_whole:
            return value + 1
        return math.nextafter(value, math.inf) if value else ABOVE_ZERO

    def _is_single(self, low: float, high: float) -> bool:
        return high <= self._successor(low)

    def _bracket(self, edges: Sequence[float], counts: Vector, rank: int) -> Bracket:
        """The bin of an order statistic. A value that fewer than `MIN_CELL` rows have is blurred."""
        first = last = self._cell(counts, rank)
        is_single = self._is_single(*self._clipped(edges, first, last))
        if is_single:
            while math.fsum(counts[first : last + 1]) < MIN_CELL:
                first, last = _widened(edges, first, last)
        elif first > 1 and not self.is_whole and self._is_single(edges[first - 2], edges[first - 1]):
            first -= int(counts[first - 1] < MIN_CELL)
        low, high = self._clipped(edges, first, last)
        rows, size = math.fsum(counts[first : last + 1]), max(abs(low), abs(high))
        needed = MIN_CELL if self.is_whole or high - low > NARROW * size else ROWS_PER_BIN
        is_open = not is_single and rows >= needed and high - low > RESOLUTION * size
        return Bracket(low, high, math.fsum(counts[:first]), rows, is_open)

    def _clipped(self, edges: Sequence[float], first: int, last: int) -> tuple[float, float]:
        (low, high), (least, most) = self._span(edges, first, last), self._bounds()
        return max(low, least), min(high, most)

    def _inner_edges(self, bracket: Bracket) -> list[float]:
        """Multiples of a round step. Values near 0 may span orders of magnitude, so they also get powers of ten."""
        low, high = bracket.low, bracket.high
        parts = max(2, min(MAX_PARTS, int(bracket.rows) // MIN_CELL))
        coarsest = min(len(_STEPS) - 1, bisect_left(_STEPS, (high - low) / parts))
        edges: list[float] = []
        for step in reversed(_STEPS[: coarsest + 1]):
            start = math.floor(low / step)
            multiples = (float(f"{(start + count) * step:.14g}") for count in range(MAX_PARTS + 1))
            if edges := [edge for edge in multiples if low < edge < high]:
                break
        if edges and low >= 0:
            edges += [power for power in _STEPS[::3] if low < power < edges[0]][-min(parts, MAX_DECADES) :]
        return [edge for edge in edges if edge % 1 == 0 or not self.is_whole]

    def _estimate(self, bracket: Bracket, rank: int) -> tuple[float, float, float]:
        low, high = bracket.low, bracket.high
        if self._is_single(low, high):
            return low, low, low
        value = low + (high - low) * (rank - bracket.below + 0.5) / bracket.rows
        if self.is_whole:
            return float(math.floor(value)), low, high - 1
        return value, 0.0 if low == ABOVE_ZERO else low, high


def read_brackets(values: Vector) -> list[Bracket]:
    """The brackets in an array of the state."""
    return [Bracket._make(row) for row in values.reshape(-1, len(Bracket._fields)).tolist()]


def _widened(edges: Sequence[float], first: int, last: int) -> tuple[int, int]:
    """A run of bins with the narrower of its two neighbours."""
    left = edges[first - 1] - edges[first - 2] if first > 1 else math.inf
    right = edges[last + 1] - edges[last] if last + 1 < len(edges) else math.inf
    is_leftward = last == len(edges) or (first > 0 and (left < right or (left == right and (last - first) % 2 == 1)))
    return (first - 1, last) if is_leftward else (first, last + 1)
