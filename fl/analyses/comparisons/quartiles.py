"""Quartiles from two histograms, of which the second divides the bins that hold a quartile.

The target is R's default definition (type 7 of Hyndman and Fan, 1996). Validators run this, so it uses only exactly
rounded operations.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from bflnode.fl.analyses.curves.time_grid import thinned
from bflnode.fl.analyses.description import MAX_BINS
from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.sums.ring import SpoiltSumError, Vector

MIN_VALUES = 4 * MIN_CELL
"""Each quarter of the values reaches the minimum cell size."""

MAX_CELLS = MAX_BINS + 6 * (MAX_BINS + 2)
"""The second histogram's size. Each quartile lies between two order statistics, whose bins may differ."""

ABOVE_ZERO = 1e-300
"""An edge that gives the value 0 its own bin, since many doses and costs are exactly 0."""


@dataclass(frozen=True, slots=True)
class Distribution:
    """The pooled summary of one column in one group, which sets the bins."""

    rows: int
    mean: float
    deviation: float
    is_whole: bool
    has_negatives: bool

    def first_edges(self, common: Sequence[float]) -> list[float]:
        """Some of the edges that all groups share, so that subtracting histograms gives no finer bins."""
        edges = sorted({float(math.ceil(edge)) for edge in common}) if self.is_whole else common
        edges = [edge for edge in edges if edge > 0 or self.has_negatives]
        return thinned([*edges, math.inf], self.rows // ROWS_PER_BIN)[:-1]

    def second_edges(self, edges: Sequence[float], counts: Vector) -> list[float]:
        """The first edges, and further ones within the bins that hold a quartile."""
        refined = set(edges)
        for cell in {self._cell(counts, rank) for ranks, _ in self._ranks() for rank in ranks}:
            (low, high), (least, most) = self._span(edges, cell, cell), self._bounds()
            low, high = max(low, least), min(high, most)
            rows, width = int(counts[cell]), high - low
            parts = max(1, min(MAX_BINS, rows // MIN_CELL))
            if self.is_whole and width <= parts:
                refined.update(low + step for step in range(int(width) + 1))
                continue
            shares = [step / parts for step in range(parts + 1)]
            is_skewed = low == 0 and not self.has_negatives and rows > self.rows / 2  # then most lie near 0
            inner = [low + width * share * (share if is_skewed else 1) for share in shares[:-1]]
            inner += [ABOVE_ZERO] if low == 0 and parts > 1 else []
            refined.update([*(float(math.ceil(edge)) if self.is_whole else edge for edge in inner), high])
        return sorted(refined)

    def quartiles(self, edges: Sequence[float], counts: Vector) -> list[float]:
        """The three quartiles, then 1 if all are exact and else 0."""
        values, is_exact = [], True
        for ranks, weight in self._ranks():
            found = [self._order_statistic(edges, counts, rank) for rank in ranks]
            values.append(found[0][0] + weight * (found[-1][0] - found[0][0]))
            is_exact &= all(exact for _, exact in found)
        return [*sorted(values), float(is_exact)]

    def _ranks(self) -> list[tuple[tuple[int, ...], float]]:
        """For each quartile, the 0-based ranks that it lies between, and the weight of the upper one."""
        places = (divmod((self.rows - 1) * quarter, 4) for quarter in (1, 2, 3))
        return [((rank, rank + 1) if rest else (rank,), rest / 4) for rank, rest in places]

    def _bounds(self) -> tuple[float, float]:
        """By Cantelli's inequality, the quartiles lie within 1.8 standard deviations of the mean."""
        low, high = self.mean - 2 * self.deviation, self.mean + 2 * self.deviation
        low = low if self.has_negatives else max(0.0, low)
        return (float(math.ceil(low)), float(math.floor(high) + 1)) if self.is_whole else (low, high)

    def _cell(self, counts: Vector, rank: int) -> int:
        if math.fsum(counts) != self.rows:
            raise SpoiltSumError("a histogram contradicts the number of values")
        return int(np.searchsorted(np.cumsum(counts), rank, side="right"))

    def _span(self, edges: Sequence[float], first: int, last: int) -> tuple[float, float]:
        low, high = self._bounds()
        return edges[first - 1] if first else low, edges[last] if last < len(edges) else high

    def _order_statistic(self, edges: Sequence[float], counts: Vector, rank: int) -> tuple[float, bool]:
        """The value, and whether it is exact. A value that fewer than `MIN_CELL` rows have is blurred."""
        first = last = self._cell(counts, rank)
        low, high = self._span(edges, first, last)
        is_single = (self.is_whole and high - low == 1) or (low, high) == (0, ABOVE_ZERO)
        if is_single and counts[first] >= MIN_CELL:
            return low, True
        while (rows := math.fsum(counts[first : last + 1])) < MIN_CELL and is_single:
            first, last = max(0, first - 1), min(len(counts) - 1, last + 1)
        (low, high), (least, most) = self._span(edges, first, last), self._bounds()
        low, high = max(low, least), min(high, most)
        value = low + (high - low) * (rank - math.fsum(counts[:first]) + 0.5) / rows
        return float(math.floor(value)) if self.is_whole else value, False


def histogram(values: Vector, edges: Sequence[float]) -> Vector:
    """A site's counts below, between and above the edges. A value on an edge is in the bin that starts there."""
    return np.bincount(np.searchsorted(edges, values, side="right"), minlength=len(edges) + 1).astype(np.float64)
