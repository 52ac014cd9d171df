"""Computes the blocks of a round's models in parallel. Callers add the results in order, so the bits never change."""

import threading
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.threads import GROUP_ELEMENTS, grouped_map

Item = TypeVar("Item")
Value = TypeVar("Value")

MAX_BLOCKS = 512
"""A thread holds a block of every client, so more clients get fewer threads: 16 for 32 clients, and 2 for 256."""

MAX_GROUPED = 16
"""Small blocks that a thread takes together. Their results grow with the square of the clients, whatever their size."""


def max_threads(clients: int) -> int:
    """The threads whose blocks fit into `MAX_BLOCKS`."""
    return MAX_BLOCKS // clients


def map_blocks(
    function: Callable[[Item], Value], items: Sequence[Item], sizes: Iterable[int], clients: int
) -> Generator[Value, None, None]:
    """`grouped_map` for a function that reads one block of each client's model."""
    padded = (max(size, GROUP_ELEMENTS // MAX_GROUPED) for size in sizes)
    return grouped_map(function, items, padded, max_threads(clients))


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
