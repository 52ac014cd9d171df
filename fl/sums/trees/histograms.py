"""A site's histograms of residuals and curvatures, for the nodes that a step splits. Nobody repeats this work."""

from dataclasses import dataclass
from hashlib import sha256

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.forest import Bins, Forest, decided
from bflnode.fl.sums.linalg import Array
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tensors.weights import Tensors

from .layout import Layout, bin_count

BLOCK_ROWS = 65_536
"""Rows that are counted at once: their arrays stay in the CPU cache, and still outnumber a histogram's cells."""

MAX_REMEMBERED = 2
"""Datasets whose bins and scores a process keeps between rounds. Each takes a byte per value, and 8 per score."""


@dataclass(slots=True)
class _Progress:
    """The bins of a dataset, and the summed leaves of the first `trees` trees, which have the digest `digest`."""

    bins: Bins
    scores: Array
    trees: int = 0
    digest: bytes = b""


_remembered: dict[bytes, _Progress] = {}
"""By the digest of the rows and the bins' definition, oldest first. Without it each round would apply all trees."""


def site_histograms(layout: Layout, step: int, model: Tensors, data: LabelledData) -> Vector:
    """A site's vector in a step from 1 on."""
    forest, vector, growths = Forest.of(model), np.zeros(layout.length), layout.growths(step)
    progress = _progress(forest, step - 1, data)
    for start in range(0, len(data), BLOCK_ROWS):
        span = slice(start, start + BLOCK_ROWS)
        bins = np.ascontiguousarray(progress.bins[:, span])
        weights = (None, *derivatives(layout, decided(model, progress.scores[span]), data, span))
        for growth in growths:
            nodes, firsts = forest.nodes(bins, growth.tree, growth.level), {}
            for column, place in growth.columns:
                width = bin_count(layout.schema.columns[column])
                if width not in firsts:
                    firsts[width] = nodes * width
                cells = firsts[width] + np.minimum(bins[column], np.full(1, width - 1, np.uint8))
                for channel, weight in zip(vector[place].reshape(layout.channels, -1), weights, strict=True):
                    channel[:] += np.bincount(cells, weight, len(channel))
    return vector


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


def _progress(forest: Forest, trees: int, data: LabelledData) -> _Progress:
    """The rows' bins and their scores after so many trees, with the same bits whether or not they were remembered."""
    key = _digest(data.inputs, forest.input_columns, forest.input_weights, forest.edges, forest.leaves[:0])
    progress = _remembered.pop(key, None)
    if progress is None or progress.trees > trees or progress.digest != _trees_digest(forest, progress.trees):
        progress = _Progress(forest.bins(data.inputs), np.zeros((len(data), forest.leaves.shape[2])))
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
