"""Applies a growing `trees` model to the same rows in every round, at the cost of only its new trees."""

import numpy as np

from bflnode.fl.data.samples import Inputs
from bflnode.fl.models.forest import Bins, Forest, decided
from bflnode.fl.sums.linalg import Array
from bflnode.fl.tensors.weights import Tensors

_BINNING = ("inputs.column", "inputs.weight", "columns.edges")
_PER_TREE = ("splits.column", "splits.right", "leaves")


class IncrementalOutputs:
    """`forest_outputs` for one fixed set of rows, with the same bits for any sequence of models."""

    def __init__(self) -> None:
        self._applied: Tensors = {}
        self._bins: Bins = np.empty((0, 0), np.uint8)
        self._scores: Array = np.empty((0, 0))

    def __call__(self, model: Tensors, inputs: Inputs) -> Array:
        """The model's outputs. `inputs` must be equal in every call."""
        applied, self._applied = self._applied, {}  # an error must not leave a partial sum for the next call
        first = len(applied["leaves"]) if applied and _extends(model, applied) else 0
        finished = int(np.flatnonzero(model["leaves"].any(axis=(1, 2))).max(initial=-1)) + 1
        new = Forest.of(_trees(model, first, finished))
        if not first:
            self._bins, self._scores = new.bins(inputs), np.zeros((len(inputs), new.leaves.shape[2]))
        new.add_leaves(self._scores, self._bins, range(finished - first))
        self._applied = {name: tensor.copy() for name, tensor in _trees(model, 0, finished).items()}
        return decided(model, self._scores)


def _trees(model: Tensors, first: int, end: int) -> Tensors:
    return {name: model[name] for name in _BINNING} | {name: model[name][first:end] for name in _PER_TREE}


def _extends(model: Tensors, applied: Tensors) -> bool:
    start = _trees(model, 0, len(applied["leaves"]))
    return all(np.array_equal(start[name], tensor) for name, tensor in applied.items())
