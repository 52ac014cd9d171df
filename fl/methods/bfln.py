"""BFLN's three rules as a `Mechanism`, so that an experiment can replace one and keep the others."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from .mechanism import Mechanism
from .method import AggregationInput, AggregationResult, MethodError
from .paa import Paa, correlations

MAX_RHO = 8
"""The largest exponent that a ledger accepts."""


@dataclass(frozen=True, kw_only=True)
class Bfln(Mechanism, Paa):
    """Prototype clustering, pay by cluster size and the packing queue (BFLN 2024, sections 4.2 and 4.3).

    The rules are those of `paa` on a ledger, which also draws its own probes and leaves out copied models.

    Attributes:
        rho: the exponent of the cluster size in the reward (eq. 7).
    """

    name = "bfln"
    source = "BFLN 2024 (arXiv 2407.05276), eq. 1 to 9"
    rho: int = 2

    def __post_init__(self) -> None:
        super().__post_init__()
        if not 1 <= self.rho <= MAX_RHO:
            raise MethodError(f"rho is {self.rho}: give 1 to {MAX_RHO}")

    def cluster(self, gathered: AggregationInput) -> Iterable[int]:
        """Cluster the prototypes' correlations spectrally (eq. 1 to 3)."""
        return self._labels(gathered)

    def pay(self, gathered: AggregationInput, result: AggregationResult) -> Mapping[int, float]:
        """Pay by cluster size (eq. 7), less each client's part of the fee (eq. 9), in units of kappa."""
        labels = _labels(gathered, result)
        sizes = Counter(labels)
        return {
            update.client: sizes[label] ** (self.rho - 1) - 1 / len(labels)
            for update, label in zip(gathered.sent, labels, strict=True)
        }

    def fee(self, gathered: AggregationInput, result: AggregationResult) -> float:
        """Give the aggregator kappa (eq. 8 and 9)."""
        sizes = Counter(_labels(gathered, result)).values()
        return 1 / int(sum(size**self.rho for size in sizes)) if sizes else 0.0

    def elect(self, gathered: AggregationInput, result: AggregationResult) -> int:
        """Append the clusters' centroids to the packing queue, and elect its first client (eq. 4 to 6)."""
        waiting = [client for client in gathered.state.get("packing_queue", []) if client != gathered.aggregator]
        queue = list(dict.fromkeys([*waiting, *self._centroids(gathered, _labels(gathered, result))]))
        gathered.state["packing_queue"] = queue
        return int(queue[0]) if queue else super().elect(gathered, result)

    def _centroids(self, gathered: AggregationInput, labels: Sequence[int]) -> list[int]:
        """Larger clusters come first, and the present aggregator last. Equally central clients all count."""
        if not labels:
            return []
        matrix, ranked = correlations(gathered, self.similarity).astype(np.int64), []
        for label in set(labels):
            members = np.flatnonzero(np.equal(labels, label))
            distances = np.square(len(members) * matrix[members] - matrix[members].sum(axis=0)).sum(axis=1)
            clients = (gathered.sent[index].client for index in members[distances == distances.min()])
            ranked += [(client == gathered.aggregator, -len(members), client) for client in clients]
        return [client for *_, client in sorted(ranked)]


def _labels(gathered: AggregationInput, result: AggregationResult) -> Sequence[int]:
    return [0] * len(gathered.sent) if result.labels is None else list(result.labels)
