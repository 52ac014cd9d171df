"""Types of the evidence of a round's clusters. Similarities are in units of 1e-4."""

from typing import Literal, TypedDict


class Probe(TypedDict):
    """The samples from which a round's prototypes were computed."""

    source: Literal["aggregator", "public"]
    file: str
    """Content id of the aggregator's samples, or of the task's probe set."""
    psi: int
    """The task's maximum number of samples."""
    samples: int | None
    category: str | None
    """The samples' class. Both are None if the answering node has not read the file."""


class MeanSimilarities(TypedDict):
    """The clients' weighted mean similarities over the rounds so far, which the answering node has recomputed."""

    similarities: list[list[int | None]]
    """None for a client that was compared too little, and was placed by the model from which it trained."""
    is_confirmed: bool
    """Whether the clustering rule gives the round's recorded clusters from these means."""


class ClusterEvidence(TypedDict):
    """The steps from a round's models to its clusters, centroids and packing queue."""

    probe: Probe | None
    """None if the task compares updates instead of prototypes."""
    basis: Literal["round", "history"]
    """Whether the clusters follow from this round's similarities, or from their means over the rounds."""
    means: MeanSimilarities | None
    """None for the basis `round`, and where the task has too many rounds to recompute them."""
    allowed_clusters: int
    is_fixed: bool
    """Whether the task asks for exactly `allowed_clusters`; otherwise the data chooses their number."""
    first_split_round: int
    """Earlier rounds have one cluster."""
    distances: list[float]
    """Each client's Euclidean distance from its row of this round's correlations to its cluster's mean row."""
    centroids: list[list[str]]
    """For each cluster, all members with the smallest distance. The recorded `centroid` is the first."""
    queue_rule: Literal["centroids", "all", "unused"]
    entrants: list[str] | None
    """The validators that the round sends to the packing queue, in order; None where they are unknown."""
