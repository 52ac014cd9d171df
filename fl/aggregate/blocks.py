"""Computes the blocks of a round's models in parallel. Callers add the results in order, so the bits never change."""

import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.threads import ordered_map

Item = TypeVar("Item")
Value = TypeVar("Value")

MAX_BLOCKS = 512
"""A thread holds a block of every client, so more clients get fewer threads: 16 for 32 clients, and 2 for 256."""


def map_blocks(function: Callable[[Item], Value], items: Sequence[Item], clients: int) -> Generator[Value, None, None]:
    """`ordered_map` for a function that reads one block of each client's model."""
    return ordered_map(function, items, MAX_BLOCKS // clients)


class BlockBuffer(threading.local):
    """Memory for one block of each client. Every thread has its own, which its next call reuses."""

    def __init__(self) -> None:
        self._buffer = np.empty(0)

    def rows(self, clients: int, size: int) -> NDArray[np.float64]:
        """An uninitialised array of shape (clients, size)."""
        if len(self._buffer) < clients * size:
            self._buffer = np.empty(clients * size)
        return self._buffer[: clients * size].reshape(clients, size)


def subtract_into(row: NDArray[np.float64], sent: NDArray[Any], start: NDArray[np.float64]) -> None:
    """Store `sent - start` in `row`. Two passes are faster than one subtraction of mixed types."""
    row[:] = sent
    row -= start
