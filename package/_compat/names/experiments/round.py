"""Retired names of `bflnode.node.experiments.round`."""

from bflnode.fl.aggregate.prototypes import CorrelationMatrix
from bflnode.fl.tensors.weights import Tensors

Aggregate = tuple[CorrelationMatrix, list[Tensors]]
"""The clients' similarities, and each cluster's model; a task with terms also has a global model, after those."""
