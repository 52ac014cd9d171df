"""The public range to which a numeric column is clipped, and its histogram's bins. They follow from the schema."""

import math
from dataclasses import dataclass

import numpy as np

from bflnode.fl.analyses.cells import round_step
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.schemas.columns import NumberColumn

from .blocks import Entries

CLIP_SCALES = 4.0
"""Values are clipped this many scales from the centre. The noise of a mean grows in proportion."""

CLIP_TRANSFORMED = 3.0
"""The same after the transform for heavy tails: ten scales."""

HISTOGRAM_SCALES = 2.5
"""Bin edges lie within this many scales of the centre; the outer bins are open."""

MAX_EDGES = 12
"""Each bin gets the same noise, so finer bins would mostly show noise."""

MAX_MAGNITUDE = 1e100
"""Of a range's ends, so that their squares stay finite."""


@dataclass(frozen=True, slots=True)
class ClippingRange:
    """The values that enter sums unchanged, and the bin edges between them."""

    low: float
    high: float
    edges: tuple[float, ...]

    @staticmethod
    def of(column: NumberColumn) -> "ClippingRange":
        """The range for a column. One with bounds but without a centre and a scale gets its bounds."""
        lowest, highest = column.limits
        low, high = column.clipping_range(CLIP_TRANSFORMED if column.transform else CLIP_SCALES)
        first, last = (column.centre + sign * HISTOGRAM_SCALES * column.scale for sign in (-1, 1))
        if (column.centre, column.scale) == (0, 1) and math.isfinite(highest - lowest):
            low, high, first, last = lowest, highest, lowest, highest
        low, high, first, last = max(low, lowest), min(high, highest), max(first, lowest), min(last, highest)
        if not (-MAX_MAGNITUDE < low < high < MAX_MAGNITUDE and first < last):
            raise UnsupportedTaskError(
                f"with an epsilon, {column.name} is clipped around its centre, but its centre, scale and bounds leave "
                "no usable range: correct them in the schema"
            )
        step = round_step((last - first) / MAX_EDGES)
        multiples = range(math.ceil(first / step), math.floor(last / step) + 1)[: MAX_EDGES + 1]
        edges = sorted({float(f"{multiple * step:.14g}") for multiple in multiples})
        return ClippingRange(low, high, tuple(edge for edge in edges if low < edge < high))

    @property
    def middle(self) -> float:
        """The value that `scaled` maps to 0."""
        return (self.low + self.high) / 2

    @property
    def radius(self) -> float:
        """Half the width."""
        return (self.high - self.low) / 2

    def moments(self, values: Vector) -> tuple[Entries, Entries]:
        """The entries z and 2 z² - 1 for values that are scaled to z in [-1, 1]. A missing value adds nothing."""
        scaled = np.clip((values - self.middle) / self.radius, -1.0, 1.0)
        return Entries(values=scaled), Entries(values=2 * scaled * scaled - 1)

    def __str__(self) -> str:
        return f"{self.low:.6g} to {self.high:.6g}"
