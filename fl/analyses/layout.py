"""Packs the named sums of a round into one vector for the ring.

Each value takes two words, its integer part and its fraction. One word would resolve 2^-24 and overflow at 2^32, so
that results would depend on the schema's scales. Two words resolve 2^-48 and overflow at 2^56.
"""

from collections.abc import Mapping
from typing import TypeAlias

import numpy as np
from numpy.typing import ArrayLike

from bflnode.fl.sums.ring import GRID, SpoiltSumError, Vector

Layout: TypeAlias = Mapping[str, int]
"""The name and the maximum length of each array of a round, in order."""

Parts: TypeAlias = dict[str, ArrayLike]
Sums: TypeAlias = Mapping[str, Vector]


def packed_length(layout: Layout) -> int:
    """Words that a layout needs."""
    return 2 * sum(layout.values())


def pack(layout: Layout, parts: Parts, length: int) -> Vector:
    """A vector of `length` words. Absent and shorter arrays are filled with zeros."""
    assert parts.keys() <= layout.keys(), "the layout has a place for each part"
    values, offset = np.zeros(length // 2), 0
    for name, size in layout.items():
        part = np.ravel(parts.get(name, ()))
        assert len(part) <= size, f"{name} has {len(part)} values, the layout {size}"
        values[offset : offset + len(part)] = part
        offset += size
    whole = np.rint(values)
    return np.concatenate([whole / GRID, (values - whole) * GRID])


def unpack(layout: Layout, vector: Vector) -> Sums:
    """The arrays in a sum of packed vectors."""
    whole, fraction = np.split(vector, 2)
    arrays = np.split(whole * GRID + fraction / GRID, np.cumsum(list(layout.values())))
    return dict(zip(layout, arrays[:-1], strict=True))


def as_counts(values: Vector) -> Vector:
    """Return summed counts; raise `SpoiltSumError` unless they are whole and not negative."""
    if (values < 0).any() or (values != np.rint(values)).any():
        raise SpoiltSumError("a count is negative or not whole")
    return values
