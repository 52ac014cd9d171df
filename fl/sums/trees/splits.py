"""The validators' choice of splits and leaves from summed histograms (Chen and Guestrin 2016, equations 5 and 7).

Running sums are integers, the rest is elementwise arithmetic, and ties go to the first candidate. So the result has
the same bits on every CPU. With several classes a tree has one structure and a value per class in each leaf.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.forest import BINS
from bflnode.fl.sums.linalg import Array, ordered_sum
from bflnode.fl.sums.ring import GRID, SpoiltSumError, Vector
from bflnode.fl.tables.schemas.columns import NumberColumn

from .layout import Growth, Layout

MIN_LEAF_ROWS = 5
"""No split leaves fewer training rows on either side, so no published leaf describes fewer."""

RIDGE = 20.0
"""The L2 penalty on a leaf's value, in units of curvature. Chosen together with the learning rate."""

MAX_LOGIT_STEP = 5.0
"""Bound on a leaf's Newton step before the learning rate. A rare class has little curvature, and would overshoot."""

MAX_ROWS = 2**38
"""More than the vectors of a round can count."""

Sums: TypeAlias = NDArray[np.int64]
"""(channels, ...), in units of 1 / `GRID`."""


@dataclass(frozen=True, slots=True)
class Level:
    """The splits of one level of a tree.

    Attributes:
        columns: (nodes,).
        goes_right: (nodes, BINS).
        gains: (nodes,); 0 where no split is allowed or useful, and all rows go left.
        steps: (2 nodes, scores), the Newton step of each child.
    """

    columns: NDArray[np.int64]
    goes_right: NDArray[np.bool_]
    gains: Array
    steps: Array


def whole_counts(values: Vector) -> NDArray[np.int64]:
    """Numbers of rows as integers; raises `SpoiltSumError` for values that cannot be counts."""
    if not ((values >= 0) & (values <= MAX_ROWS) & (values == np.floor(values))).all():
        raise SpoiltSumError("a number of rows is negative or fractional")
    return values.astype(np.int64)


def split_level(layout: Layout, growth: Growth, total: Vector) -> Level:
    """The best split of each node of a level; raises `SpoiltSumError`."""
    nodes = np.arange(2**growth.level)
    histograms = [_histogram(total[span].reshape(layout.channels, len(nodes), -1)) for _, span in growth.columns]
    parents = histograms[0].sum(axis=2)
    if any((histogram[0].sum(axis=1) != parents[0]).any() for histogram in histograms):
        raise SpoiltSumError("the columns have different numbers of rows")
    columns, gains = np.zeros(len(nodes), np.int64), np.zeros(len(nodes))
    goes_right, lefts = np.zeros((len(nodes), BINS), np.bool_), parents.copy()
    for (column, _), histogram in zip(growth.columns, histograms, strict=True):
        is_number = isinstance(layout.schema.columns[column], NumberColumn)
        unordered = slice(1 if is_number or layout.version == 1 else histogram.shape[2])
        for order in _orders(histogram, is_number=is_number):
            running = np.cumsum(np.take_along_axis(histogram, order[None], axis=2), axis=2)
            candidates = _gains(running, parents[:, :, None])
            cuts = candidates.argmax(axis=1)
            better = np.flatnonzero(candidates[nodes, cuts] > gains)
            columns[better], gains[better] = column, candidates[better, cuts[better]]
            lefts[:, better] = running[:, better, cuts[better]]
            goes_right[better] = _right_bins(order[better], cuts[better], histogram[0, better], unordered)
    children = np.stack([lefts, parents - lefts], axis=2).reshape(layout.channels, -1)
    steps = np.where(children[0] >= MIN_LEAF_ROWS * GRID, np.divide(*_derivatives(children)), 0.0).T
    return Level(
        columns, goes_right, gains, steps if layout.classes == 1 else steps.clip(-MAX_LOGIT_STEP, MAX_LOGIT_STEP)
    )


def _histogram(values: Array) -> Sums:
    whole_counts(values[0])
    return np.rint(values * GRID).astype(np.int64)


def _derivatives(sums: Sums) -> tuple[Array, Array]:
    """The summed residuals and the penalised curvatures, both (scores, ...)."""
    scores = len(sums) // 2
    curvatures = sums[:1] if len(sums) == 2 else sums[1 + scores :]
    return sums[1 : 1 + scores] / GRID, np.maximum(curvatures, 0) / GRID + RIDGE


def _quality(sums: Sums) -> Array:
    residuals, curvatures = _derivatives(sums)
    return ordered_sum(residuals * residuals / curvatures)


def _gains(lefts: Sums, parents: Sums) -> Array:
    """(nodes, cuts), the reduction of the loss; 0 for a cut with too few rows on one side."""
    rights = parents - lefts
    is_allowed = np.minimum(lefts[0], rights[0]) >= MIN_LEAF_ROWS * GRID
    return np.where(is_allowed, (_quality(lefts) + _quality(rights) - _quality(parents)) / 2, 0.0)


def _orders(histogram: Sums, *, is_number: bool) -> Iterator[NDArray[np.intp]]:
    """Orders (nodes, bins) whose beginnings are the candidates for the left child.

    A number's missing values may go either way. A category's levels are sorted by their Newton step (Fisher 1958),
    once for each class.
    """
    _, nodes, bins = histogram.shape
    if is_number:
        yield np.tile(np.arange(bins), (nodes, 1))
        if histogram[0, :, 0].any():
            yield np.tile(np.roll(np.arange(bins), -1), (nodes, 1))
    else:
        yield from np.argsort(np.divide(*_derivatives(histogram)), axis=2, kind="stable")


def _right_bins(order: NDArray[np.intp], cuts: NDArray[np.intp], counts: Sums, unordered: slice) -> NDArray[np.bool_]:
    """(nodes, BINS). Each `unordered` bin in which a node has no rows follows the majority.

    These are a number's bin for missing values, and from version 2 on all bins of a category.
    """
    right = np.zeros((len(order), BINS), np.bool_)
    np.put_along_axis(right, order, np.arange(order.shape[1]) > cuts[:, None], axis=1)
    is_larger = 2 * (counts * right[:, : order.shape[1]]).sum(axis=1) > counts.sum(axis=1)
    right[:, unordered] = np.where(counts[:, unordered] == 0, is_larger[:, None], right[:, unordered])
    return right
