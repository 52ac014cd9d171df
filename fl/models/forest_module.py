"""A `trees` model as a torch module, for `load_model` and for export. Importing this imports torch."""

import numpy as np
import torch
from torch import nn

from bflnode.fl.tensors.weights import Tensors

from .forest import BINS, Forest
from .networks import Classifier, empty_layers

_BLOCK_VALUES = 2**24
"""Bound on the temporary arrays of one batch outside an export."""


class SummedLeaves(nn.Module):
    """Gives (rows, scores) for encoded rows, as `Forest` does, with operators that ONNX has."""

    def __init__(self, forest: Forest) -> None:
        super().__init__()
        (trees, nodes), inputs = forest.split_columns.shape, len(forest.input_columns)
        self.depth, self.node_count = forest.depth, nodes
        mixing = np.zeros((inputs, len(forest.edges)), np.float32)
        mixing[np.arange(inputs), forest.input_columns] = forest.input_weights
        self.mixing = nn.Buffer(torch.tensor(mixing))
        self.edges = nn.Buffer(torch.tensor(forest.edges).flatten())
        self.first_edges = nn.Buffer(torch.arange(len(forest.edges)) * (BINS - 1))
        self.split_columns = nn.Buffer(torch.tensor(forest.split_columns).flatten())
        self.goes_right = nn.Buffer(torch.tensor(forest.goes_right).flatten())
        self.leaves = nn.Buffer(torch.tensor(forest.leaves, dtype=torch.float32).flatten(0, 1))
        self.trees = nn.Buffer(torch.arange(trees))

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Walk all trees at once, level by level."""
        if torch.compiler.is_exporting():
            return self._summed(inputs, torch.int64)
        rows = max(1, _BLOCK_VALUES // (len(self.trees) * self.leaves.shape[1] + len(self.first_edges)))
        return torch.cat([self._summed(block, torch.int32) for block in torch.split(inputs, rows)])

    def _summed(self, inputs: torch.Tensor, index_type: torch.dtype) -> torch.Tensor:
        values = inputs.flatten(1) @ self.mixing
        trees, first_edges = self.trees.to(index_type), self.first_edges.to(index_type)
        bins = torch.zeros_like(values, dtype=index_type)
        for power in reversed(range((BINS - 1).bit_length())):  # binary search
            is_reached = values >= _at(self.edges, bins + (first_edges + (2**power - 1)))
            bins = bins.add(is_reached.to(index_type), alpha=2**power)
        nodes = torch.zeros_like(bins[:, :1]) + torch.zeros_like(trees)
        for level in range(self.depth):
            index = nodes + (trees * self.node_count + (2**level - 1))
            found = bins.gather(1, _at(self.split_columns, index))
            nodes = _at(self.goes_right, found.add(index, alpha=BINS)).to(index_type).add(nodes, alpha=2)
        return _at(self.leaves, trees * (self.node_count + 1) + nodes).sum(dim=1)


def _at(table: torch.Tensor, indices: torch.Tensor) -> torch.Tensor:
    """`table[indices]`, which takes twice as long on a CPU."""
    if torch.compiler.is_exporting():
        return table[indices]
    return table.index_select(0, indices.flatten()).view(indices.shape + table.shape[1:])


def load_forest(model: Tensors) -> Classifier:
    """The module of a model's tensors. Its representation is the sum of the leaves."""
    classes, scores = model["decision.weight"].shape
    with empty_layers():
        decision = nn.Linear(scores, classes)
    decision.weight = nn.Parameter(torch.tensor(model["decision.weight"]))
    decision.bias = nn.Parameter(torch.tensor(model["decision.bias"]))
    return Classifier(SummedLeaves(Forest.of(model)), decision)
