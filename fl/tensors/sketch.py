"""The fingerprint of frozen torch tensors, for both kinds of recipe.

A hash would refuse honest sites, because random initialisation differs in the last bits between CPUs. This is a count
sketch instead: sums of the values with pseudorandom signs. It detects mistakes, not forgery.

A recipe's process gets a copy of this file beside its runner, so it imports NumPy and nothing of bflnode.
"""

import hashlib
import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

FINGERPRINT_SUMS = 8
"""Numbers in the fingerprint of frozen tensors. One could agree by chance."""

SMALL_VALUE = 0.01
"""Differences count relatively above this magnitude, and absolutely below it, so no large value hides the others."""

UNIT = 1e-4
"""The sums are whole multiples of this, because a manifest is canonical JSON."""

TOLERANCE = 5
"""In units. A change of 1 % throughout one tensor moves a sum by about 35; float32's last bit by about 0.0004."""

HALF_PRECISION_UNITS = 40
"""bfloat16's largest relative rounding error, 2^-8, in units. Rounding a tensor moves a sum with a standard deviation
of 6 to 8 units; float16 moves it an eighth as far."""

CHUNK_VALUES = 2**18
"""Converted at once, so that a large tensor needs little extra memory. The signs depend on this."""

OTHER_FROZEN_WEIGHTS = (
    "build_model gives other frozen weights here than at the task's requester. Compare the base model's revision or "
    "file hashes, any quantisation, and the library versions: install the requester's pretrained "
    "weights, or publish a recipe that loads them from its folder"
)


def fingerprint(tensors: Iterable[tuple[str, Any]]) -> tuple[int, ...]:
    """The fingerprint of named, dense and real torch tensors on any device; empty if there are none."""
    sketches = [_sketch(name, tensor.detach().flatten()) for name, tensor in tensors]
    return tuple(round(math.fsum(column) / UNIT) for column in zip(*sketches, strict=True))


def is_same_fingerprint(built: Sequence[int], expected: Sequence[int], rounded_tensors: int = 0) -> bool:
    """Whether two fingerprints agree, if either side may hold `rounded_tensors` of its tensors in half precision.

    The signs make the tensors' rounding errors independent, so their sum grows with the square root of their number.
    """
    tolerance = TOLERANCE + HALF_PRECISION_UNITS * math.sqrt(rounded_tensors)
    return len(built) == len(expected) and bool(np.allclose(built, expected, rtol=0, atol=tolerance))


def _sketch(name: str, values: Any) -> NDArray[np.float64]:
    """Every tensor has the same influence, whatever its size. SHAKE gives the same signs with any library version."""
    sums = np.zeros(FINGERPRINT_SUMS)
    for number, chunk in enumerate(values.split(CHUNK_VALUES)):
        compressed = np.arcsinh((chunk.cpu().float() / SMALL_VALUE).nan_to_num().numpy())
        random = hashlib.shake_128(f"{name}/{number}".encode()).digest(math.ceil(len(chunk) / 8))
        signs = 1 - 2 * np.unpackbits(np.frombuffer(random, np.uint8), count=len(chunk)).view(np.int8)
        signed = compressed * signs
        sums += [signed[first::FINGERPRINT_SUMS].sum(dtype=np.float64) for first in range(FINGERPRINT_SUMS)]
    return sums / math.sqrt(max(1, len(values)))
