"""The text and similarity matrices with which all front ends explain a round's clusters.

`queries.cluster_evidence` derives the evidence from the chain.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations
from statistics import fmean
from typing import TYPE_CHECKING

from bflnode.node.api.cluster_types import ClusterEvidence, MeanSimilarities, Probe
from bflnode.node.support.formatting import listed, natural_order, short

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import Clusters

UNIT = 10_000
"""A correlation of 1."""

EXACT_CLIENTS = 12
"""Up to this many clients, a matrix has room for all four decimals."""


@dataclass(frozen=True, slots=True)
class Matrix:
    """A similarity matrix for display: clients are ordered by cluster and name, and values are correlations.

    Attributes:
        title: what the values are.
        caption: what follows from them.
        accounts: the rows and columns.
        labels: each account's cluster.
        rows: the values; None where there is none.
        mean_rows: each cluster's mean row, if the centroids follow from this matrix.
    """

    title: str
    caption: str
    accounts: tuple[str, ...]
    labels: tuple[int, ...]
    rows: tuple[tuple[float | None, ...], ...]
    mean_rows: tuple[tuple[float, ...], ...] = ()


def evidence_facts(found: "Clusters") -> list[tuple[str, str]]:
    """The steps up to the clusters, as topics and sentences that name accounts by their short ids."""
    if (evidence := found.get("evidence")) is None:
        return []
    if (probe := evidence["probe"]) is None:
        steps = [("compared", "the clients' updates; this task uses no probe samples and no prototypes")]
    else:
        prototypes = (
            "each model's mean embedding of the probe (BFLN, eq. 1). The chain records only their correlations, "
            "which validators recompute"
        )
        steps = [("probe", _probe_text(probe, found["aggregator"])), ("prototypes", prototypes)]
    return [*steps, ("clustering", _clustering_text(evidence, found["number"]))]


def _probe_text(probe: Probe, aggregator: str) -> str:
    samples = f"{probe['samples']} sample{'s' * (probe['samples'] != 1)} of class {probe['category']}"
    if probe["samples"] is None:
        samples = "samples of one class"
    origin = "drawn after the reveals from the task's public probe set"
    if probe["source"] == "aggregator":
        origin = f"from the data of the aggregator {short(aggregator)}, published as file"
    return f"{samples} (psi = {probe['psi']} at most), {origin} {short(probe['file'])}"


def _clustering_text(evidence: ClusterEvidence, number: int) -> str:
    if number < evidence["first_split_round"]:
        return f"none yet: all clients share one cluster before round {evidence['first_split_round']}"
    if evidence["allowed_clusters"] == 1:
        return "none: the task has one cluster"
    count = f"into {evidence['allowed_clusters']} clusters"
    if not evidence["is_fixed"]:
        count = f"into at most {evidence['allowed_clusters']} clusters, if they are clearly separated"
    if evidence["basis"] == "round":
        return f"spectral, of this round's matrix, {count}"
    missing = ". The task has too many rounds to recompute those means here" * (evidence["means"] is None)
    return f"spectral, of the mean correlations over the rounds so far, {count}{missing}"


def matrices(found: "Clusters", name: Callable[[str], str]) -> list[Matrix]:
    """The matrix on which the clusters rest, followed by the round's own if that is another one."""
    if not found["similarities"]:
        return []
    clients, evidence, number = found["clients"], found.get("evidence"), found["number"]
    order = sorted(range(len(clients)), key=lambda at: (found["labels"][at], natural_order(name(clients[at]))))
    accounts, labels = tuple(clients[at] for at in order), tuple(found["labels"][at] for at in order)

    def ordered(values: Sequence[Sequence[int | None]]) -> tuple[tuple[float | None, ...], ...]:
        return tuple(tuple(None if (one := values[y][x]) is None else one / UNIT for x in order) for y in order)

    own = ordered(found["similarities"])
    members = [[at for at in order if found["labels"][at] == label] for label in dict.fromkeys(labels)]
    mean_rows = tuple(tuple(fmean(found["similarities"][y][x] for y in rows) / UNIT for x in order) for rows in members)
    subject = "clients" if evidence is None else "updates" if evidence["probe"] is None else "prototypes"
    title = f"Pearson correlation of {subject} in round {number}"
    if evidence is None or evidence["basis"] == "round" or number == 1:
        return [Matrix(title, _separation_text(own, labels), accounts, labels, own, mean_rows)]
    caption = "This round's matrix decides the centroids, and is only one term of the means that decide the clusters."
    if len(members) > 1:
        caption += " Once a cluster's model has converged, its members' updates cancel, and can correlate negatively."
    latest = Matrix(title, caption, accounts, labels, own, mean_rows)
    if (means := evidence["means"]) is None:
        return [latest]
    rows = ordered(means["similarities"])
    title = f"Mean Pearson correlation of {subject}, rounds 1 to {number}"
    caption = " ".join(filter(None, (_separation_text(rows, labels), *_means_sentences(means, accounts, rows))))
    return [Matrix(title, caption, accounts, labels, rows), latest]


def _means_sentences(
    means: MeanSimilarities, accounts: Sequence[str], rows: Sequence[Sequence[float | None]]
) -> Iterator[str]:
    yield "Rounds after convergence have almost no weight."
    if unplaced := [short(account) for at, account in enumerate(accounts) if rows[at][at] is None]:
        yield f"Compared too little so far, and placed by the model that it trained from: {listed(unplaced)}."
    if means["is_confirmed"]:
        yield "This node recomputed the means from the rounds' matrices, and they give the recorded clusters."
    else:
        yield (
            "These means are approximate, and do not give the recorded clusters: a round's record omits which sites "
            "had left or replaced their data."
        )


def separation(rows: Sequence[Sequence[float | None]], labels: Sequence[int]) -> tuple[float | None, float | None]:
    """The mean correlation of two clients of one cluster, and of different clusters; None without such a pair."""
    within: list[float] = []
    between: list[float] = []
    for first, second in combinations(range(len(labels)), 2):
        if (value := rows[first][second]) is not None:
            (within if labels[first] == labels[second] else between).append(value)
    return fmean(within) if within else None, fmean(between) if between else None


def _separation_text(rows: Sequence[Sequence[float | None]], labels: Sequence[int]) -> str:
    means = zip(separation(rows, labels), ("within clusters", "between clusters"), strict=True)
    parts = [f"{value:z.2f} {where}" for value, where in means if value is not None]
    return f"On average {' and '.join(parts)}." if parts else ""


def centroid_facts(found: "Clusters") -> list[tuple[str, str]]:
    """The steps from the round's matrix to the packing queue, as in `evidence_facts`."""
    if (evidence := found.get("evidence")) is None:
        return []
    rule = "the member whose row is nearest to its cluster's mean row (BFLN, eq. 4 to 6)"
    if any(len(tied) > 1 for tied in evidence["centroids"]):
        rule += ". Members at the same distance tie, as the two of a pair always do"
    facts, distances = [("centroid", rule)], dict(zip(found["clients"], evidence["distances"], strict=True))
    for cluster in found["clusters"]:
        nearest = sorted(cluster["members"], key=distances.__getitem__)
        text = ", ".join(f"{short(account)} {distances[account]:.4f}" for account in nearest)
        facts.append((f"distances in {cluster['label']}", text))
    return [*facts, ("packing queue", _queue_text(evidence))]


def _queue_text(evidence: ClusterEvidence) -> str:
    if evidence["queue_rule"] == "unused":
        return "not used: this task draws its aggregators from all validators"
    rule = "each cluster's centroid, with its ties, or else its most central validator"
    if evidence["queue_rule"] == "all":
        rule = "every included validator, the most central first and the aggregator last"
    if (entrants := evidence["entrants"]) is None:
        return f"takes {rule}"
    if not entrants:
        return "takes nobody from this round, because none of its clients is a validator"
    return f"takes {rule}: {', '.join(map(short, entrants))}. One that is already queued keeps its place"
