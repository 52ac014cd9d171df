"""Stores scikit-learn's histogram gradient boosting as a `trees` model, which can be served and exported.

scikit-learn has no public form of these trees, so this reads `_predictors`; a test compares the predictions.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.forest import BINS, MAX_DEPTH, MAX_TREES, forest_tensors, packed
from bflnode.fl.tensors.weights import Tensor


def storable_settings(iterations: int, scores: int) -> dict[str, int]:
    """The estimator's settings with which its trees fit into a `trees` model."""
    return {"max_bins": BINS, "max_depth": MAX_DEPTH, "max_iter": min(iterations, MAX_TREES // scores)}


def tree_tensors(estimator: Any, is_used: NDArray[np.bool_], classes: int) -> dict[str, Tensor]:
    """All tensors but the decision layer's. The first summed leaves are the estimator's raw predictions.

    Args:
        estimator: fitted with `storable_settings`.
        is_used: for each input, whether the estimator has seen it. Each input becomes a column of its own.
        classes: the model's outputs.
    """
    trees = [(score, tree.nodes) for iteration in estimator._predictors for score, tree in enumerate(iteration)]
    nodes, inputs = np.concatenate([own for _, own in trees]), np.flatnonzero(is_used)
    depth = max(1, int(nodes["depth"].max()))
    specs = forest_tensors(len(is_used), classes, len(trees), depth)
    tensors: dict[str, Tensor] = {spec.name: np.zeros(spec.shape, spec.dtype.numpy) for spec in specs}
    tensors["inputs.column"][:] = np.arange(len(is_used))
    tensors["inputs.weight"][:] = 1
    tensors["columns.edges"][:] = np.finfo(np.float32).max
    splits = nodes[nodes["is_leaf"] == 0]
    for feature, column in enumerate(inputs):
        edges = np.unique(_first_above(splits["num_threshold"][splits["feature_idx"] == feature]))
        tensors["columns.edges"][column, : len(edges)] = edges
    for tree, (score, own) in enumerate(trees):
        tensors["leaves"][tree, :, score] = _place_tree(tensors, tree, own, inputs, depth)
    start = np.ravel(estimator._baseline_prediction)
    tensors["leaves"][0, :, : len(start)] += start
    return tensors


def _place_tree(
    tensors: dict[str, Tensor], tree: int, nodes: NDArray[Any], inputs: NDArray[np.intp], depth: int
) -> NDArray[np.float64]:
    """Write one tree's splits, and return its leaves. Below an early leaf, all rows go left."""
    leaves, edges = np.zeros(2**depth), _first_above(nodes["num_threshold"])
    waiting = [(0, 0)]  # a node's index, and its position within its level
    while waiting:
        index, position = waiting.pop()
        node, level = nodes[index], int(nodes["depth"][index])
        if node["is_leaf"]:
            leaves[position << (depth - level)] = node["value"]
            continue
        place, column = 2**level - 1 + position, inputs[node["feature_idx"]]
        last_left_bin = np.searchsorted(tensors["columns.edges"][column], edges[index])
        tensors["splits.column"][tree, place] = column
        tensors["splits.right"][tree, place] = packed(np.arange(BINS) > last_left_bin)
        tensors["splits.gain"][tree, place] = node["gain"]
        waiting += [(int(node["left"]), 2 * position), (int(node["right"]), 2 * position + 1)]
    return leaves


def _first_above(thresholds: NDArray[np.float64]) -> NDArray[np.float32]:
    """The smallest float32 values that go right: scikit-learn tests `>`, and a `trees` model `>=`."""
    rounded = thresholds.astype(np.float32)
    return np.where(rounded > thresholds, rounded, np.nextafter(rounded, np.float32(np.inf)))
