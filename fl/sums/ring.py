"""A site's vector as fixed-point integers modulo 2^64, whose sum is exact in any order and cancels masks.

    little-endian 64-bit words:  round(2^24 value) for each value | the same for the noise variance | 0

The last word is a check: it sums to 0 unless a vector or a mask was wrong.
"""

from collections.abc import Iterable, Sequence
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
    words, sites = _summed(vectors, length, slice(0, length + TRAILER_WORDS))
    return Total(words[:length] / GRID, sites, _noise_variance(words[length:]))


def check_total(vectors: Sequence[bytes | memoryview], length: int) -> None:
    """The checks of `total` that `partial_total` leaves out."""
    _noise_variance(_summed(vectors, length, slice(length, length + TRAILER_WORDS))[0])


def partial_total(vectors: Sequence[bytes | memoryview], length: int, span: slice) -> Vector:
    """A range of the values of `total`, for vectors that are too large to sum in memory; raises as `total`."""
    return _summed(vectors, length, span)[0] / GRID


def _summed(vectors: Iterable[bytes | memoryview], length: int, span: slice) -> tuple[NDArray[np.int64], int]:
    """The signed sum of a range of words, and the number of vectors."""
    words, sites = np.zeros(span.stop - span.start, "<u8"), 0
    for vector in vectors:
        if len(vector) != size_bytes(length):
            raise SpoiltSumError(f"a vector has {len(vector)} bytes instead of {size_bytes(length)}")
        words += np.frombuffer(vector, "<u8")[span]
        sites += 1
    signed, bound = words.view("<i8"), sites * int(GRID * LIMIT)
    if int(signed.max(initial=0)) > bound or int(signed.min(initial=0)) < -bound:
        raise SpoiltSumError("the sum fails its check")
    return signed, sites


def _noise_variance(trailer: NDArray[np.int64]) -> float:
    if trailer[-1] != 0 or trailer[0] < 0:
        raise SpoiltSumError("the sum fails its check")
    return float(trailer[0]) / GRID
