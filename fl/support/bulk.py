"""Hashing, sorting and deduplication of millions of identifiers."""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Any

import numpy as np
from numpy.typing import NDArray

FIRST_ROWS = 1000
"""Rows that usually suffice to show that a column has more than a few values."""


def short_hashes(start: blake2b, contents: Iterable[bytes]) -> NDArray[np.uint64]:
    """Hash each content with a copy of `start`, whose digests have 8 bytes and are read as big-endian numbers."""
    digests = bytearray()
    for content in contents:
        state = start.copy()
        state.update(content)
        digests += state.digest()
    return np.frombuffer(digests, ">u8").astype(np.uint64)


def sorted_distinct(integers: NDArray[Any]) -> NDArray[Any]:
    """As `np.unique` of a vector, which since NumPy 2.3 is many times slower if most integers are distinct."""
    ordered = np.sort(integers)
    return ordered[_run_starts(ordered)]


def stable_order(hashes: NDArray[np.uint64]) -> NDArray[np.intp]:
    """As a stable `np.argsort`, but by the unstable one, which is vectorised."""
    order = np.argsort(hashes)
    is_first = _run_starts(hashes[order])
    return order if is_first.all() else np.sort(is_first.cumsum() * len(order) + order) % len(order)


def first_rows(hashes: NDArray[np.uint64]) -> NDArray[np.intp]:
    """The first index of each distinct hash, in ascending order of the hashes."""
    order = stable_order(hashes)
    return order[_run_starts(hashes[order])]


def _run_starts(ordered: NDArray[Any]) -> NDArray[np.bool_]:
    is_first = np.ones(len(ordered), np.bool_)
    is_first[1:] = ordered[1:] != ordered[:-1]
    return is_first


def has_distinct(values: NDArray[Any], count: int) -> bool:
    """Whether a vector without NaN has at least `count` distinct values."""
    return any(len(sorted_distinct(part)) >= count for part in (values[:FIRST_ROWS], values))
