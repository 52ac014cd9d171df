"""The similarity of clients' updates, by which clients are clustered under feature shift. No torch.

With logit adjustment by the local label prior, prototypes barely separate groups with rotated images, but updates do
(Sattler et al. 2020, "Clustered Federated Learning"). Sattler et al. take the cosine of the whole update. This module
takes Pearson's correlation, as PAA does, and only of the feature extractor's update, so that label skew matters less.
The separation of the resulting clusters determines the global model's weight in each cluster model.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from fractions import Fraction
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.roles import TensorRoles, roles_by_name
from bflnode.fl.support.threads import single_threaded_blas
from bflnode.fl.tensors.arithmetic import CHUNK_ELEMENTS, gram_matrix
from bflnode.fl.tensors.parts import elements, sizes, spans, wide_elements
from bflnode.fl.tensors.weights import Tensors

from .blocks import BlockBuffer, map_blocks, subtract_into
from .paa_prototypes import CORRELATION_SCALE, CorrelationMatrix, matrix_of_covariances
from .strategies import AggregationRule

CONSTANT_SPREAD = 1e-3
"""Spread of a client's steps relative to their size below which they are constant; of honest ones it is about 1.

From there on similarities grow from nothing to what they are at twice this variance. With an edge, steps could be made
whose similarities are 0 on one kind of processor and 1 on another: their sums differ in the last bits.
"""


def update_correlations(
    sent: Sequence[Tensors], received: Sequence[Tensors], roles: TensorRoles | None = None
) -> CorrelationMatrix:
    """Pearson's correlation of all pairs of steps of the representation, as integers.

    Sums are float64 in BLAS's order, so last bits may differ between machines, as those of prototypes may. A client
    that sent what it had received correlates with nobody, and so does one whose steps are all alike up to
    `CONSTANT_SPREAD`: what is left of them would be noise, another on each machine. Just above, it correlates less.
    Where a decision layer is all there is, that is compared.

    Args:
        sent: by each client, all with the same names and shapes.
        received: what each had received.
        roles: of the tensors; None for those of a built-in network.

    Returns:
        (clients, clients) int16 in [-10000, 10000].
    """
    sums = UpdateSums(received, roles)

    def block_sums(block: tuple[str, slice]) -> BlockSums:
        return sums.of_block(*block, [elements(model, *block) for model in sent])

    blocks = [(name, span) for name, size in sums.compared.items() for span in spans(size)]
    with single_threaded_blas():
        for found in map_blocks(block_sums, blocks, (span.stop - span.start for _, span in blocks), len(sent)):
            sums.add_block(found)
    return sums.correlations()


class BlockSums(NamedTuple):
    """The sum of each client's steps in one block, their Gram matrix, and the number of elements."""

    sums: NDArray[np.float64]
    products: NDArray[np.float64]
    size: int


class UpdateSums:
    """The sums behind `update_correlations`, to which a caller adds each range of the models once.

    Attributes:
        compared: the size of each tensor that counts.
        buffer: scratch memory, which a caller may use between calls.
    """

    def __init__(self, received: Sequence[Tensors], roles: TensorRoles | None = None) -> None:
        clients, roles = len(received), roles_by_name(received[0]) if roles is None else roles
        floats = {
            name: size for name, size in sizes(received[0], floats_only=True).items() if name not in roles.statistics
        }
        self.compared = {name: size for name, size in floats.items() if name not in roles.class_rows} or floats
        self._received = received
        self._sums, self._products, self._count = np.zeros(clients), np.zeros((clients, clients)), 0
        self._ones = np.ones(min(CHUNK_ELEMENTS, max(self.compared.values(), default=0)))
        self.buffer = BlockBuffer()

    def add(self, name: str, span: slice, sent: Iterable[NDArray[Any]]) -> None:
        """Add at most `CHUNK_ELEMENTS` elements of each client's tensor, unless that tensor is not compared."""
        if name in self.compared:
            self.add_block(self.of_block(name, span, sent))

    def of_block(self, name: str, span: slice, sent: Iterable[NDArray[Any]]) -> BlockSums:
        """The sums of one range of a compared tensor. Several threads may call this at once."""
        size = span.stop - span.start
        steps = self.buffer.rows(len(self._received), size)
        for step, values, base in zip(steps, sent, wide_elements(self._received, name, span), strict=True):
            subtract_into(step, values, base)
        return BlockSums(np.dot(steps, self._ones[:size]), gram_matrix(steps), size)

    def add_block(self, block: BlockSums) -> None:
        """Add a result of `of_block`. The order of the calls decides the last bits."""
        self._sums += block.sums
        self._products += block.products
        self._count += block.size

    def correlations(self) -> CorrelationMatrix:
        """The result of `update_correlations`, once everything has been added."""
        covariances = self._products - np.outer(self._sums, self._sums) / self._count
        variances, constant = np.diagonal(covariances), CONSTANT_SPREAD**2 * np.diagonal(self._products)
        shares = np.clip((variances - constant) / np.where(constant > 0, constant, 1.0), 0.0, 1.0)
        faded = covariances * np.outer(shares, shares)
        np.fill_diagonal(faded, np.where(shares > 0, variances, 0.0))
        return matrix_of_covariances(faded)


def sharing_by_evidence(rule: AggregationRule, matrix: CorrelationMatrix, labels: Sequence[int]) -> AggregationRule:
    """The rule with the `common_part` as what clusters share, where that is more than the rule's own."""
    return replace(rule, shared=max(rule.shared, common_part(matrix, labels)))


def common_part(matrix: CorrelationMatrix, labels: Sequence[int]) -> float:
    """How much of everybody's step is good for a cluster: 1 where clusters differ no more than their members do.

    The mean of a few members' steps has the noise of few, that of all lacks what the cluster has of its own. The best
    linear mixture gives the latter a part of 1 / F, where F is the ratio of the mean squares between and within
    clusters (Fisher 1925, one-way analysis of variance; Efron and Morris 1973, "Stein's estimation rule and its
    competitors", the grand mean as what is shrunk to), but at most 1. Steps are taken as of one length, so that their
    products are their correlations. Deviation: clusters are found from the same steps, so F is somewhat too large.

    Exact up to one rounding, so the same on every machine.

    Args:
        matrix: (clients, clients) of `update_correlations`.
        labels: the cluster of each client.

    Returns:
        0 to 1; 1 for one cluster, and for as many as clients: there is nothing to compare.
    """
    table, own = matrix.astype(np.int64), np.asarray(labels)
    groups = [own == label for label in sorted(set(labels))]
    clients, clusters = len(own), len(groups)
    if not 1 < clusters < clients:
        return 1.0
    explained = sum(Fraction(int(table[np.ix_(group, group)].sum()), int(group.sum())) for group in groups)
    between = (explained - Fraction(int(table.sum()), clients)) / (clusters - 1)
    within = (clients * CORRELATION_SCALE - explained) / (clients - clusters)
    return 1.0 if within >= between else float(within / between)
