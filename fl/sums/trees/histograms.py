"""A site's histograms of residuals and curvatures, for the nodes that a step splits. Nobody repeats this work."""

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.forest import BINS, Bins, Forest, decided
from bflnode.fl.sums.linalg import Array
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tensors.weights import Tensors

from .layout import Growth, Layout, bin_count

BLOCK_ROWS = 65_536
"""Rows that are counted at once: their arrays stay in the CPU cache, and still outnumber a histogram's cells."""

MAX_REMEMBERED = 2
"""Datasets whose bins and scores a process keeps between rounds. Each takes a byte per value, and 8 per score
and label."""


@dataclass(slots=True)
class _Progress:
    """A dataset's labels and bins, and the summed leaves of the first `trees` trees, which have the digest `digest`."""

    outcomes: LabelledData
    bins: Bins
    scores: Array
    trees: int = 0
    digest: bytes = b""


_remembered: dict[bytes, _Progress] = {}
"""By the identity of the rows and the bins' definition, oldest first. Without it each round would apply all trees."""


def site_histograms(layout: Layout, step: int, model: Tensors, data: LabelledData) -> Vector:
    """A site's vector in a step from 1 on."""
    identity = _digest(data.inputs, data.labels if data.targets is None else data.targets)
    return remembered_histograms(layout, step, model, identity, lambda: data)


def remembered_histograms(
    layout: Layout, step: int, model: Tensors, identity: bytes, load: Callable[[], LabelledData]
) -> Vector:
    """As `site_histograms`, but loads the rows only if none are remembered under their unique `identity`."""
    forest, vector, growths = Forest.of(model), np.zeros(layout.length), layout.growths(step)
    progress = _progress(forest, step - 1, identity, load)
    for start in range(0, len(progress.outcomes), BLOCK_ROWS):
        span = slice(start, start + BLOCK_ROWS)
        bins = np.ascontiguousarray(progress.bins[:, span])
        pairs = _paired(derivatives(layout, decided(model, progress.scores[span]), progress.outcomes, span))
        for growth in growths:
            nodes = forest.nodes(bins, growth.tree, growth.level).astype(np.uint16)
            _add_growth(vector, layout, growth, bins=bins, nodes=nodes, pairs=pairs)
    return vector


def _paired(weights: Array) -> NDArray[np.complex128]:
    """The last channels as complex numbers, so that one pass sums two. An odd one is paired with the row count."""
    if len(weights) % 2:
        weights = np.concatenate([np.ones_like(weights[:1]), weights])
    pairs = np.empty(weights[::2].shape, np.complex128)
    pairs.real, pairs.imag = weights[::2], weights[1::2]
    return pairs


def _add_growth(
    vector: Vector,
    layout: Layout,
    growth: Growth,
    *,
    bins: Bins,
    nodes: NDArray[np.uint16],
    pairs: NDArray[np.complex128],
) -> None:
    """Add a block of rows to the histograms of one level. Each cell's rows are summed in their order."""
    cells, firsts, channels = np.empty(len(nodes), np.intp), {}, layout.channels
    for column, place in growth.columns:
        width = bin_count(layout.schema.columns[column])
        if width not in firsts:
            firsts[width] = nodes * width  # below 2^MAX_DEPTH * BINS, so 16 bits suffice
        cells[:] = firsts[width] + (bins[column] if width == BINS else bins[column].clip(0, width - 1))
        histogram = vector[place].reshape(channels, -1)
        if channels % 2:
            histogram[0] += np.bincount(cells, minlength=histogram.shape[1])
        for channel, pair in zip(range(channels % 2, channels, 2), pairs, strict=True):
            sums = np.zeros(histogram.shape[1], np.complex128)
            np.add.at(sums, cells, pair)
            histogram[channel] += sums.real
            histogram[channel + 1] += sums.imag


def derivatives(layout: Layout, outputs: Array, data: LabelledData, span: slice) -> Array:
    """(channels - 1, rows): the residuals, and for classes also the curvatures of the log loss."""
    if (target := layout.schema.numeric_target) is not None:
        assert data.targets is not None, "the engine has checked the dataset"
        return (data.targets[None, span] - outputs.T) / target.scale
    expected = probabilities(outputs)[-layout.scores :]
    observed = data.labels[span] == np.arange(layout.classes)[-layout.scores :, None]
    return np.concatenate([observed - expected, expected * (1 - expected)])


def probabilities(logits: Array) -> Array:
    """(classes, rows) for logits (rows, classes)."""
    by_class = np.ascontiguousarray(logits.T)
    odds: Array = np.exp(by_class - by_class.max(axis=0))
    odds /= odds.sum(axis=0)
    return odds


def _progress(forest: Forest, trees: int, identity: bytes, load: Callable[[], LabelledData]) -> _Progress:
    """The rows' bins and their scores after so many trees, with the same bits whether or not they were remembered."""
    key = identity + _digest(forest.input_columns, forest.input_weights, forest.edges, forest.leaves[:0])
    progress = _remembered.pop(key, None)
    if progress is None or progress.trees > trees or progress.digest != _trees_digest(forest, progress.trees):
        data = load()
        no_inputs = np.empty((len(data), 1, 1, 0), np.float32)
        targets = None if data.targets is None else data.targets.copy()
        outcomes = LabelledData(no_inputs, data.labels.copy(), data.class_names, targets=targets)
        progress = _Progress(outcomes, forest.bins(data.inputs), np.zeros((len(data), forest.leaves.shape[2])))
    forest.add_leaves(progress.scores, progress.bins, range(progress.trees, trees))
    progress.trees, progress.digest = trees, _trees_digest(forest, trees)
    _remembered[key] = progress
    for oldest in list(_remembered)[:-MAX_REMEMBERED]:
        del _remembered[oldest]
    return progress


def _trees_digest(forest: Forest, trees: int) -> bytes:
    return _digest(forest.split_columns[:trees], forest.goes_right[:trees], forest.leaves[:trees])


def _digest(*arrays: np.ndarray[tuple[int, ...], np.dtype[np.generic]]) -> bytes:
    digest = sha256(repr([(array.shape, array.dtype.str) for array in arrays]).encode())
    for array in arrays:
        digest.update(np.ascontiguousarray(array).ravel().data)
    return digest.digest()
