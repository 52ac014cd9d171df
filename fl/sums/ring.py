"""A site's vector as fixed-point integers modulo 2^64, whose sum is exact in any order and cancels masks.

    little-endian 64-bit words:  round(2^24 value) for each value | the same for the noise variance | 0

The last word is a check: it sums to 0 unless a vector or a mask was wrong.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

Vector: TypeAlias = NDArray[np.float64]
Words: TypeAlias = NDArray[np.uint64]

GRID = 2.0**24
"""Words count in units of 1 / GRID."""

LIMIT = 2.0**32
"""A site's values stay below this magnitude, so that the sum of 64 vectors cannot wrap around."""

TRAILER_WORDS = 2
"""The noise variance and the check word."""


class OutOfRangeError(ValueError):
    """A site's vector does not fit into the ring."""


class SpoiltSumError(ValueError):
    """A sum that honest sites cannot have produced."""


@dataclass(frozen=True, slots=True)
class Total:
    """The sum of a round's vectors.

    Attributes:
        values: (length,).
        sites: how many vectors were summed.
        noise_variance: of the noise in an entry whose sensitivity is 1, as the sites report it; 0 without noise.
    """

    values: Vector
    sites: int
    noise_variance: float = 0.0


def size_bytes(length: int) -> int:
    """The size of an encoded vector of `length` values."""
    return 8 * (length + TRAILER_WORDS)


def encode(values: Vector, noise_variance: float = 0.0) -> Words:
    """The words of a vector.

    Raises:
        OutOfRangeError: a value is not finite, or too large.
    """
    if not (np.abs(values).max(initial=0.0) < LIMIT and 0 <= noise_variance < LIMIT):
        raise OutOfRangeError("a value to be summed is not finite or exceeds 2^32: check the scales of the inputs")
    words = np.zeros(len(values) + TRAILER_WORDS, "<i8")
    words[: len(values)] = np.rint(values * GRID)
    words[len(values)] = round(noise_variance * GRID)
    return words.view("<u8")


def total(vectors: Iterable[bytes | memoryview], length: int) -> Total:
    """Sum encoded vectors, masked or not.

    Raises:
        SpoiltSumError: a vector has the wrong size, the check word is not 0, or a value is out of range.
    """
    words, sites = np.zeros(length + TRAILER_WORDS, "<u8"), 0
    for vector in vectors:
        if len(vector) != words.nbytes:
            raise SpoiltSumError(f"a vector has {len(vector)} bytes instead of {words.nbytes}")
        words += np.frombuffer(vector, "<u8")
        sites += 1
    signed, bound = words.view("<i8"), sites * int(GRID * LIMIT)
    if signed[-1] != 0 or signed[length] < 0 or int(signed.max()) > bound or int(signed.min()) < -bound:
        raise SpoiltSumError("the sum fails its check")
    return Total(signed[:length] / GRID, sites, float(signed[length]) / GRID)
