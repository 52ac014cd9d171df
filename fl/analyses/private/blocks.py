"""The parts of a private analysis' vector, and their sensitivity. The privacy guarantee rests on this module.

A row adds a value in [-1, 1] to at most one cell of each block, and the weights of a person's rows add up to 1. So a
person changes a block by an L2 norm of at most 1, whatever the values and the cells are. A block with the share s of a
round's budget has the sensitivity 1 / sqrt(s), and the shares add up to 1.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import fsum, sqrt
from typing import TypeAlias

import numpy as np
from numpy.typing import ArrayLike, NDArray

from bflnode.fl.sums.ring import Vector

ROUNDING_MARGIN = 1 + 1e-6
"""Sensitivities are this much larger, to allow for rounding in the sums."""


@dataclass(frozen=True, slots=True)
class Block:
    """Cells that share a part of the privacy budget.

    Attributes:
        size: the number of cells.
        weight: the block's part of the round's budget, relative to the other blocks of its analysis.
    """

    size: int
    weight: float


@dataclass(frozen=True, slots=True)
class Entries:
    """For each row, or for all rows alike: the cell of a block, and the value that is added to it."""

    cells: ArrayLike = 0
    values: ArrayLike = 1.0


@dataclass(frozen=True, slots=True)
class Measured:
    """A block's pooled sums, and the standard deviation of the independent noise in each."""

    values: Vector
    deviation: float


Blocks: TypeAlias = Mapping[str, Block]
Measurements: TypeAlias = Mapping[str, Measured]


def person_weights(persons: NDArray[np.uint64] | None, rows: int) -> Vector:
    """The weight of each row: 1 / k for a person with k rows. None stands for one person per row."""
    if persons is None:
        return np.ones(rows)
    _, person, counts = np.unique(persons, return_inverse=True, return_counts=True)
    return np.asarray(1 / counts[person])


def block_sums(block: Block, entries: Entries, weights: Vector) -> Vector:
    """A site's sums. Values and cells are forced into their ranges: an error would show that some row caused it."""
    cells = np.clip(np.broadcast_to(np.asarray(entries.cells, np.intp), weights.shape), 0, block.size - 1)
    values = np.clip(np.nan_to_num(np.asarray(entries.values, np.float64)), -1.0, 1.0)
    return np.bincount(cells, values * weights, block.size).astype(np.float64)


def sensitivities(blocks: Blocks, share: float) -> dict[str, float]:
    """The sensitivity of each block's cells, for an analysis that has this share of the round's budget."""
    whole = fsum(block.weight for block in blocks.values())
    return {name: ROUNDING_MARGIN * sqrt(whole / (share * block.weight)) for name, block in blocks.items()}
