"""Inputs of test vectors that derive from hashes, and so need no storage."""

from hashlib import shake_256

import numpy as np


def integers(seed: str, size: int, limit: int) -> np.ndarray:
    """Integers from -limit to limit. NumPy's generators may change between versions."""
    return np.frombuffer(shake_256(seed.encode()).digest(4 * size), "<u4").astype(np.int64) % (2 * limit + 1) - limit


def dense(seed: str, size: int) -> np.ndarray:
    """Values that use all bits of a float32."""
    return integers(seed, size, 2**24) / 2**26


def whole(seed: str, size: int) -> np.ndarray:
    """Values that tie and cancel, so that the last bits of a float64 survive the rounding to float32."""
    return integers(seed, size, 9).astype(np.float64)


def uneven(seed: str, size: int) -> np.ndarray:
    """Values whose sum depends on the order of addition."""
    return dense(seed, size) + integers(f"{seed} large", size, 1) * 2.0**50


def scaled(seed: str, size: int) -> np.ndarray:
    """Values whose scale differs between tensors."""
    return np.ldexp(dense(seed, size), integers(f"{seed} power", 1, 8))
