"""Anonymous objections: a site replaces an analysis' values, and its check word, with random numbers.

The sum then shows neither the other sites' values nor who objected. The check word sums to 0 only if nobody did.
"""

import hashlib

import numpy as np

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.sums.ring import GRID, Vector

WHOLE_BITS = 53
"""Of a random word that hides an integer part. A float64 holds no more, and fewer would leave the lowest bits plain."""

FRACTION_STEP = 8
"""Fractions fill 48 bits of their words, so the random words span the ring's range instead of its lowest three bits."""


def random_slot(secret: bytes, context: bytes, length: int) -> Vector:
    """Random values for a packed vector of `length` words, followed by a check word that is not 0.

    The same `secret` and `context` give the same values, so that repeating a round shows nothing new.

    Raises:
        DatasetError: there is no secret.
    """
    if not secret:
        raise DatasetError("this site objects to an analysis, but has no secret to hide that with, so it sends nothing")
    stream = hashlib.shake_256(b"bflnode objection" + hashlib.sha256(secret).digest() + context)
    words = np.frombuffer(stream.digest(8 * (length + 1)), "<i8") >> (64 - WHOLE_BITS)
    words[length // 2 : length] *= FRACTION_STEP
    words[-1] = words[-1] or 1
    return words / GRID
