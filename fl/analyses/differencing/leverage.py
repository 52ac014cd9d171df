"""The leverage rule: no linear combination of the row sets of all analyses may isolate a few people.

Let A have a row for each row of data, and a 0/1 column for each row set. Sites sum G = A'A, the sizes of the sets'
pairwise intersections. A combination of sets that is non-zero for only k people forces one of them to have a leverage
a'G⁺a of at least 1/k, so a site objects if one of its people reaches 1/4.

The sets of earlier tasks get no columns of their own. Each is added to `HISTORY_WIDTH` columns with pseudo-random
weights that depend on its task. This keeps the column space, and so every leverage, while the rank of the earlier sets
is below that width. Sites therefore need no common list of earlier sets, and a repeated set takes no room.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import shake_128

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.ring import Vector

Mask = NDArray[np.bool_]
Bits = NDArray[np.uint8]

HISTORY_WIDTH = 128
"""Columns for the sets of earlier tasks. Their matrix adds 130 kB to the vector of every analysis."""

SPARE_COLUMNS = 8
"""Columns beyond the rank that a projection needs to be well conditioned."""

MAX_RANK = HISTORY_WIDTH - SPARE_COLUMNS
"""Linearly independent row sets of earlier tasks that the rule can check."""

MAX_WEIGHT = 15
"""Of a projection. Sums stay exact in float64 for a million rows that are each in 100,000 sets."""

NOISE = 1e-14
"""An eigenvalue below this fraction of the largest is rounding error."""

BLOCK_ROWS = 4096
"""Rows that are unpacked at once; a multiple of 8."""


def projection(seed: bytes, sets: int, width: int = HISTORY_WIDTH) -> Vector:
    """(sets, width) whole weights that every site derives alike."""
    drawn = np.frombuffer(shake_128(b"row sets/" + seed).digest(sets * width), np.uint8).reshape(sets, width)
    return (drawn % (2 * MAX_WEIGHT + 1)).astype(np.float64) - MAX_WEIGHT


@dataclass(frozen=True, slots=True)
class History:
    """A site's row sets of other tasks. Its rows are those of the present dataset, then those that are gone.

    Attributes:
        bits: (distinct sets, bytes), each set's packed membership.
        weights: (distinct sets, `HISTORY_WIDTH`), the sum of the projections of a set's occurrences.
        gone: the number of rows that only other tasks have.
        omitted: indices of the rows that the rule leaves out. That can only raise the leverage of the others.
    """

    bits: Bits = field(default_factory=lambda: np.zeros((0, 0), np.uint8))
    weights: Vector = field(default_factory=lambda: np.zeros((0, HISTORY_WIDTH)))
    gone: int = 0
    omitted: NDArray[np.intp] = field(default_factory=lambda: np.zeros(0, np.intp))


class Membership:
    """A site's rows of the matrix A: `HISTORY_WIDTH` columns for other tasks, then the columns of this task."""

    def __init__(self, history: History, sets: Mask, weights: Vector | None = None) -> None:
        """`sets` is (sets, rows); `weights` projects them to fewer columns."""
        self._history, self._sets, self._weights = history, sets, weights
        self.rows = sets.shape[1] + history.gone
        self.width = HISTORY_WIDTH + (len(sets) if weights is None else weights.shape[1])

    def intersections(self) -> Vector:
        """The site's part of G."""
        matrix = np.zeros((self.width, self.width))
        for block in self._blocks():
            matrix += block.T @ block
        return matrix

    def leverages(self, pooled: Vector, columns: Sequence[int]) -> Vector:
        """Each row's leverage in these columns of the pooled matrix."""
        values, vectors, scales = _spectrum(pooled[np.ix_(columns, columns)])
        # Directions without variance get a floor instead of no weight, so a matrix that lacks a row fails the rule.
        whitening = np.zeros((self.width, len(columns)))
        whitening[columns] = vectors / np.sqrt(np.maximum(values, NOISE * max(1.0, values[-1]))) / scales[:, None]
        return np.concatenate([np.zeros(0), *(np.square(block @ whitening).sum(axis=1) for block in self._blocks())])

    def _blocks(self) -> Iterator[Vector]:
        history, is_kept = self._history, np.ones(self.rows, np.bool_)
        is_kept[history.omitted] = False
        for start in range(0, self.rows, BLOCK_ROWS):
            end = min(start + BLOCK_ROWS, self.rows)
            block = np.zeros((end - start, self.width))
            if len(history.bits):
                earlier = np.unpackbits(history.bits[:, start // 8 : (end + 7) // 8], axis=1, count=end - start)
                block[:, :HISTORY_WIDTH] = earlier.T @ history.weights
            own = self._sets[:, start:end].T
            block[: len(own), HISTORY_WIDTH:] = own if self._weights is None else own @ self._weights
            block[~is_kept[start:end]] = 0
            yield block


def rank(matrix: Vector) -> int:
    """The rank of a matrix of intersection sizes."""
    values = _spectrum(matrix)[0]
    return int(np.count_nonzero(values > NOISE * max(1.0, values[-1])))


def per_person(leverages: Vector, persons: NDArray[np.uint64] | None) -> Vector:
    """The sum over each person's rows. Rows beyond `persons` count as one person each."""
    if persons is None:
        return leverages
    codes = np.unique(persons, return_inverse=True)[1]
    return np.concatenate([np.bincount(codes, leverages[: len(persons)]), leverages[len(persons) :]])


def isolates(leverages: Vector, min_cell: int) -> Mask:
    """Whether a leverage allows a combination of sets with fewer than `min_cell` people."""
    return ~(leverages < (1 - 1e-6) / (min_cell - 1))


def _spectrum(matrix: Vector) -> tuple[Vector, Vector, Vector]:
    """Ascending eigenvalues and eigenvectors of the matrix with a unit diagonal, and the scales that give it."""
    scales = np.sqrt(np.maximum(np.diag(matrix), 1.0))
    values, vectors = np.linalg.eigh(matrix / scales / scales[:, None])
    return values, vectors, scales
