"""The grid on which step 0 counts a numeric column, in the units of its encoded input.

Version 1 has equal cells, so all small values of a column with a wide range share one. Version 2 adds logarithmic
cells around the raw value 0 and in both tails. The edges follow from the schema, with the same bits on every CPU.
"""

import math

import numpy as np

from bflnode.fl.sums.linalg import Array
from bflnode.fl.tables.schemas.columns import NumberColumn

from .layout import CELLS

CELLS_PER_SCALE = 256
"""The resolution of the equal cells. In version 1 they reach 8 scales to either side of the centre."""

GRID_OFFSET = 391 / 1024
"""Shifts the grid by a part of a cell. Round values would otherwise lie on edges, where the float32 arithmetic of an
exported model may put them into the other bin."""

_EVEN_SCALES = 5
"""The reach of version 2's equal cells, which is the default `clip`."""

_CELLS_PER_OCTAVE = 16
"""A logarithmic cell spans 3 to 6 % of its value."""

_SMALL_OCTAVES, _TAIL_OCTAVES = range(-36, -4), range(15)
"""Powers of two. From 2^-4 on the equal cells are finer. All edges together must be fewer than `CELLS`."""

_FINEST_CELL = 2.0**-18
"""Relative to the encoded value: at least 32 steps of float32."""

_MAX_ORIGIN = 2.0**20
_LN_2 = 0.6931471805599453


def cell_edges(column: NumberColumn) -> Array:
    """Version 2's `CELLS - 1` ascending edges, exact in float32. A value's cell is the number of edges it reaches."""
    reach = _EVEN_SCALES * CELLS_PER_SCALE
    even = (np.arange(-reach, reach) + GRID_OFFSET) / CELLS_PER_SCALE
    tail = _EVEN_SCALES * _logarithmic_steps(_TAIL_OCTAVES)
    origin, small = _encoded_zero(column), _logarithmic_steps(_SMALL_OCTAVES)
    if (finest := abs(origin) * _FINEST_CELL) > small[0]:
        small = (np.floor(small / finest) + GRID_OFFSET) * finest
    edges = np.unique(np.concatenate([even, tail, -tail, origin + small, origin - small]).astype(np.float32))
    return np.pad(edges, (0, CELLS - 1 - len(edges)), mode="edge").astype(np.float64)


def _logarithmic_steps(octaves: range) -> Array:
    mantissas = 1 + (np.arange(_CELLS_PER_OCTAVE) + GRID_OFFSET) / _CELLS_PER_OCTAVE
    return np.concatenate([np.ldexp(mantissas, octave) for octave in octaves])


def _encoded_zero(column: NumberColumn) -> float:
    distance = min(abs(column.centre) / column.scale, _MAX_ORIGIN)
    if column.transform and distance:
        distance = logarithm(distance + math.sqrt(distance * distance + 1))
    return math.copysign(distance, -column.centre)


def logarithm(value: float) -> float:
    """The natural logarithm by the series of artanh, because `math.log` differs between platforms in the last bit."""
    mantissa, exponent = math.frexp(value)
    ratio, series = (mantissa - 1) / (mantissa + 1), 0.0
    for odd in range(33, 0, -2):
        series = series * ratio * ratio + 1 / odd
    return 2 * ratio * series + exponent * _LN_2
