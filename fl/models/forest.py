"""The tensors of a `trees` model, and its predictions without torch.

A row's encoded inputs are first turned into one bin per schema column. Every tree is complete, with its nodes in
breadth-first order, and every split is a set of bins that go right. So numbers, categories and missing values need no
separate cases. A node that does not split sends all rows left, and a tree that is not finished has leaves of 0.

    tensor            shape                 meaning
    inputs.column     (inputs,)             the schema column of each encoded input
    inputs.weight     (inputs,)             a column's value is the weighted sum of its inputs
    columns.edges     (inputs, BINS - 1)    its bin is the number of edges that the value reaches; ascending
    splits.column     (trees, nodes)        the column that a node reads
    splits.right      (trees, nodes, 2)     128 bits, lowest first: the bins that go right
    splits.gain       (trees, nodes)        the reduction of the training loss; 0 if the node does not split
    leaves            (trees, leaves, scores)
    decision.weight   (classes, scores)     with `decision.bias`, maps the summed leaves to logits or to the target

Any finite tensors give a prediction: column numbers are clipped, and edges are sorted.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, as_float
from bflnode.fl.tensors.weights import DType, Tensors, TensorSpec

TREES = "trees"
"""The name of the architecture, and of its method."""

BINS = 128
"""Per column. With 64, the AUC on the Adult table falls by about 0.008."""

DEFAULT_TREES, MAX_TREES = 49, 999
"""A task finishes one tree in each round but the first."""

DEFAULT_DEPTH, MAX_DEPTH = 6, 8
"""Each further level doubles a site's vector."""

DEFAULT_LEARNING_RATE = 0.25
"""Chosen on the tables of `benchmarks/trees.py`: noisy targets prefer less, and complex ones more."""

MAX_CLASSES = 20
"""As many as a drafted schema can have."""

BLOCK_ROWS = 16_384
"""Rows that are processed at once, so that their temporary arrays stay in the CPU cache."""

_STEPS_PER_UNIT = 64
"""The resolution of the table in `_binner`. A power of two, so that scaling by it is exact."""

Bins: TypeAlias = NDArray[np.uint8]
"""(columns, rows)."""

Nodes: TypeAlias = NDArray[np.intp]
"""(rows,), the position of each row's node within its level."""


def score_count(classes: int) -> int:
    """The values in a leaf: one for two classes or a numeric target, else one per class."""
    return classes if classes > 2 else 1


def forest_tensors(inputs: int, classes: int, trees: int, depth: int) -> tuple[TensorSpec, ...]:
    """The tensors of a model, without those of the decision layer."""
    nodes = 2**depth - 1
    return (
        TensorSpec("inputs.column", DType.I64, (inputs,)),
        TensorSpec("inputs.weight", DType.F32, (inputs,)),
        TensorSpec("columns.edges", DType.F32, (inputs, BINS - 1)),
        TensorSpec("splits.column", DType.I64, (trees, nodes)),
        TensorSpec("splits.right", DType.I64, (trees, nodes, BINS // 64)),
        TensorSpec("splits.gain", DType.F32, (trees, nodes)),
        TensorSpec("leaves", DType.F32, (trees, nodes + 1, score_count(classes))),
    )


def level_nodes(level: int) -> slice:
    """The nodes of a level; the root is level 0."""
    return slice(2**level - 1, 2 ** (level + 1) - 1)


def packed(goes_right: NDArray[np.bool_]) -> NDArray[np.int64]:
    """(..., BINS) flags as the words of `splits.right`."""
    return np.packbits(goes_right, axis=-1, bitorder="little").view("<i8")


@dataclass(frozen=True, slots=True)
class Forest:
    """A model's tensors, unpacked for use.

    Attributes:
        input_columns: (inputs,).
        input_weights: (inputs,).
        edges: (columns, BINS - 1).
        split_columns: (trees, nodes).
        goes_right: (trees, nodes, BINS), 0 or 1.
        leaves: (trees, leaves, scores).
    """

    input_columns: NDArray[np.int64]
    input_weights: NDArray[np.float32]
    edges: NDArray[np.float32]
    split_columns: NDArray[np.int64]
    goes_right: NDArray[np.uint8]
    leaves: NDArray[np.float64]

    @classmethod
    def of(cls, model: Tensors) -> "Forest":
        """Unpack the tensors of a `trees` model."""
        owners = np.clip(model["inputs.column"], 0, len(model["inputs.column"]) - 1).astype(np.int64)
        columns = int(owners.max()) + 1
        words = np.ascontiguousarray(model["splits.right"], "<i8")
        return cls(
            owners,
            model["inputs.weight"].astype(np.float32),
            np.sort(model["columns.edges"][:columns].astype(np.float32), axis=1),
            np.clip(model["splits.column"], 0, columns - 1).astype(np.int64),
            np.unpackbits(words.view(np.uint8), axis=-1, bitorder="little"),
            model["leaves"].astype(np.float64),
        )

    @property
    def depth(self) -> int:
        """The levels of splits in a tree."""
        return int(self.split_columns.shape[1]).bit_length()

    def bins(self, inputs: Inputs) -> Bins:
        """The bins of encoded rows."""
        bins = np.empty((len(self.edges), len(inputs)), np.uint8)
        binners = [_binner(edges, len(inputs)) for edges in self.edges]
        for start in range(0, len(inputs), BLOCK_ROWS):
            span = slice(start, start + BLOCK_ROWS)
            values = column_values(inputs[span], self.input_columns, self.input_weights)
            values[np.isnan(values)] = np.inf  # after an overflow; the two kinds of binner would disagree about NaN
            for column, binner in enumerate(binners):
                bins[column, span] = binner(values[column])
        return bins

    def nodes(self, bins: Bins, tree: int, level: int) -> Nodes:
        """Each row's node at a level of a tree, or at `depth` its leaf."""
        rows = bins.shape[1]
        flat, positions, nodes = np.ascontiguousarray(bins).ravel(), np.arange(rows), np.zeros(rows, np.intp)
        for span in map(level_nodes, range(level)):
            found = flat.take((self.split_columns[tree, span] * rows).take(nodes) + positions)
            nodes = 2 * nodes + self.goes_right[tree, span].ravel().take(nodes * BINS + found)
        return nodes

    def add_leaves(self, scores: NDArray[np.float64], bins: Bins, trees: range) -> None:
        """Add the leaves of some trees to `scores` (rows, scores), in the order of the trees."""
        finished = [tree for tree in trees if self.leaves[tree].any()]
        for start in range(0, bins.shape[1] if finished else 0, BLOCK_ROWS):
            block = np.ascontiguousarray(bins[:, start : start + BLOCK_ROWS])
            for tree in finished:
                scores[start : start + BLOCK_ROWS] += self.leaves[tree].take(self.nodes(block, tree, self.depth), 0)


def column_values(inputs: Inputs, columns: NDArray[np.int64], weights: NDArray[np.float32]) -> NDArray[np.float32]:
    """(columns, rows). At most one input of a column is not 0, so the sums are exact."""
    by_input = np.ascontiguousarray(as_float(inputs).reshape(len(inputs), len(columns)).T)
    values = np.zeros((int(columns.max()) + 1, len(inputs)), np.float32)
    with np.errstate(over="ignore", invalid="ignore"):
        for column, weight, row in zip(columns, weights, by_input, strict=True):
            values[column] += weight * row
    return values


def _binner(edges: NDArray[np.float32], rows: int) -> Callable[[NDArray[np.float32]], NDArray[np.intp]]:
    """A function from values to bins. For many rows, a table gives the bin to start from: bisection is much slower."""
    if rows < BLOCK_ROWS:
        return lambda values: np.asarray(edges.searchsorted(values, side="right"), np.intp)
    reach = BINS * _STEPS_PER_UNIT
    starts = edges.searchsorted((np.arange(2 * reach + 1, dtype=np.float32) - reach) / _STEPS_PER_UNIT, side="right")
    starts[0], ends = 0, np.append(edges, np.float32("nan"))

    def bins_of(values: NDArray[np.float32]) -> NDArray[np.intp]:
        cells = np.floor(np.fmin(np.fmax(values, -BINS), BINS) * _STEPS_PER_UNIT).astype(np.intp)
        bins: NDArray[np.intp] = starts.take(cells + reach)
        while (is_beyond := values >= ends.take(bins)).any():
            bins += is_beyond
        return bins

    return bins_of


def decided(model: Tensors, scores: NDArray[np.float64]) -> NDArray[np.float64]:
    """The decision layer's outputs for summed leaves. `einsum` rounds a row the same way in every batch."""
    outputs: NDArray[np.float64] = np.einsum("ij,kj->ik", scores, model["decision.weight"].astype(np.float64))
    return outputs + model["decision.bias"]


def forest_outputs(model: Tensors, inputs: Inputs) -> NDArray[np.float64]:
    """The logits (rows, classes), or the predicted values (rows, 1) of a numeric target."""
    forest = Forest.of(model)
    scores = np.zeros((len(inputs), forest.leaves.shape[2]))
    forest.add_leaves(scores, forest.bins(inputs), range(len(forest.leaves)))
    return decided(model, scores)


@dataclass(frozen=True, slots=True)
class Importance:
    """The feature importance of one column.

    Attributes:
        column: its name.
        gain: its part of the reduction in training loss by all splits, from 0 to 1.
        splits: the number of splits that read it.
    """

    column: str
    gain: float
    splits: int


def importances(model: Tensors, columns: Sequence[str]) -> list[Importance]:
    """The importance of each of the schema's columns in the finished trees, the most important first.

    Raises:
        ValueError: the trees split on encoded inputs instead of columns, as a local-only model's do.
    """
    forest = Forest.of(model)
    if len(forest.edges) > len(columns):
        raise ValueError("these trees split on encoded inputs, not on columns: use the task's global model")
    counts = (model["splits.gain"] > 0) & np.reshape(forest.leaves.any(axis=(1, 2)), (-1, 1))
    used = forest.split_columns[counts]
    gains, splits = np.bincount(used, model["splits.gain"][counts], len(columns)), np.bincount(used, None, len(columns))
    total = float(gains.sum()) or 1.0
    found = (Importance(name, float(gains[at]) / total, int(splits[at])) for at, name in enumerate(columns))
    return sorted(found, key=lambda one: -one.gain)
