"""Derives from the chain how a round's clusters came about: probe, mean similarities, centroids and queue entrants.

The chain keeps a task's mean similarities only for its next round, so `mean_similarities` replays them.
"""

from collections import Counter
from dataclasses import replace
from functools import cache, partial
from math import sqrt

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.specification import Similarity
from bflnode.consensus.chain.task import Aggregation, LearningRound, SettledRound, Task, held_classes
from bflnode.consensus.chain.terms import Election, has_group_models, has_stable_groups
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.cacc_packing_queue import queue_entrants
from bflnode.consensus.rounds.clustering.base_models import FIRST_SPLIT_ROUND, allowed_clusters, successors
from bflnode.consensus.rounds.clustering.cluster_count import (
    PEER_WEIGHT,
    cluster_history,
    cluster_updates,
    without_sites,
)
from bflnode.consensus.rounds.clustering.roster import Roster, is_comparable
from bflnode.consensus.rounds.clustering.spectral import (
    SIMILARITY_ONE,
    distances_to_means,
    matrix_from_triangle,
    members_by_label,
)
from bflnode.consensus.state.membership import current_key
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.task_tables import ClusterHistory
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.cluster_types import ClusterEvidence, MeanSimilarities, Probe
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError

from .manifests import known_model, task_class_names

MAX_REPLAYED_UPDATES = 10_000
"""Rounds times clients that one request replays, on the thread that also runs consensus."""

MAX_PROBE_BYTES = 32 * 2**20
"""A larger file of samples is not read just to name the probe's class."""


def cluster_evidence(
    state: StateReader,
    blobs: BlobStore,
    found: LearningRound | SettledRound,
    task: Task,
    validators: ValidatorSet | None,
) -> ClusterEvidence:
    """The evidence of a screened round with similarities; `validators` are that round's, if they are known."""
    aggregation, history = found.aggregation, cluster_history(state, task)
    assert aggregation is not None, "the round has similarities"
    accounts = [found.clients[position].account for position in found.included]
    sizes = Counter(aggregation.labels)
    scaled = zip(_scaled_distances(aggregation), aggregation.labels, strict=True)
    is_queued = task.uses_chain_queue or (task.terms is not None and task.terms.election is Election.CACC)
    entrants = None
    if is_queued and task.rotates_queue and validators is not None:
        entrants = [account_text(one) for one in queue_entrants(task, aggregation, accounts, validators)]
    return {
        "probe": _probe(blobs, found, aggregation, task),
        "basis": "round" if history is None else "history",
        "means": None if history is None else mean_similarities(state, found, task),
        "allowed_clusters": allowed_clusters(task.specification, task.terms, found.slot.number),
        "is_fixed": history is None or history.is_fixed,
        "first_split_round": FIRST_SPLIT_ROUND if has_group_models(task.terms) else 1,
        "distances": [sqrt(distance) / (sizes[label] * SIMILARITY_ONE) for distance, label in scaled],
        "centroids": [[account_text(accounts[at]) for at in tied] for tied in tied_centroids(aggregation)],
        "queue_rule": "unused" if not is_queued else "all" if task.queues_all_validators else "centroids",
        "entrants": entrants,
    }


def _scaled_distances(aggregation: Aggregation) -> tuple[int, ...]:
    return distances_to_means(matrix_from_triangle(aggregation.triangle, len(aggregation.labels)), aggregation.labels)


def tied_centroids(aggregation: Aggregation) -> list[list[int]]:
    """For each cluster, the included clients that are as central as its recorded centroid, which comes first."""
    if not aggregation.triangle:
        return [[centroid] for centroid in aggregation.centroids]
    distances = _scaled_distances(aggregation)
    clusters = members_by_label(aggregation.labels, range(len(distances)))
    return [
        [at for at in members if distances[at] == distances[centroid]]
        for members, centroid in zip(clusters, aggregation.centroids, strict=True)
    ]


def _probe(blobs: BlobStore, found: LearningRound | SettledRound, aggregation: Aggregation, task: Task) -> Probe | None:
    specification, opening = task.specification, aggregation.opening
    if specification.similarity is not Similarity.PROTOTYPES:
        return None
    file = specification.probe_set if opening is None else opening.samples
    probe: Probe = {
        "source": "public" if opening is None else "aggregator",
        "file": file.hex(),
        "psi": specification.psi,
        "samples": None,
        "category": None,
    }
    from bflnode.fl.aggregate.paa_prototypes import choose_probe, sample_labels

    try:
        if not blobs.has(file) or blobs.size(file) > MAX_PROBE_BYTES:
            return probe
        labels = sample_labels(blobs.get(file), specification.classes)
    except StorageError:  # pruned meanwhile, or damaged
        return probe
    if labels is None or (opening is not None and labels.min() != labels.max()):
        return probe
    choice = choose_probe(found.probe_seed, labels, specification.psi)  # of an aggregator's file, that is all
    names = dict(enumerate(task_class_names(task, known_model(blobs, task))))
    return {**probe, "samples": len(choice.indices), "category": names.get(choice.category, str(choice.category))}


def mean_similarities(state: StateReader, found: LearningRound | SettledRound, task: Task) -> MeanSimilarities | None:
    """The means that a round was clustered by, in the order of its included clients; None if that takes too long."""
    assert found.aggregation is not None, "the round has similarities"
    if found.slot.number * len(found.clients) > MAX_REPLAYED_UPDATES:
        return None
    replay = _Replay(state, task)
    for number in range(1, found.slot.number):
        earlier = SETTLED.get(state, settled_key(task.id, number))
        if earlier is not None and earlier.aggregation is not None:
            replay.add(earlier, max_clusters=1)  # the means do not depend on the clustering, which is the slow part
    labels = replay.add(found, max_clusters=allowed_clusters(task.specification, task.terms, found.slot.number))
    history = replay.history
    means = matrix_from_triangle(history.triangle, len(history.sites)).tolist() if history.sites else []
    known = {
        site.account: index
        for index, site in enumerate(history.sites)
        if site.weight >= PEER_WEIGHT or not history.is_scale_free
    }
    places = [known.get(replay.key(found.clients[position].account)) for position in found.included]
    return {
        "similarities": [[None if y is None or x is None else means[y][x] for x in places] for y in places],
        "is_confirmed": labels == found.aggregation.labels,
    }


class _Replay:
    """A task's `ClusterHistory`, rebuilt with the consensus rule from the records of its rounds.

    A record does not say which clients were newcomers, so that is inferred from their base models, as
    `consensus.rounds.clustering.base_models.regrouped` assigns them.
    """

    def __init__(self, state: StateReader, task: Task) -> None:
        stored = cluster_history(state, task)
        assert stored is not None, "the task keeps a history"
        self.history: ClusterHistory = replace(stored, sites=(), triangle=b"", groups=1)
        self.key = cache(partial(current_key, state) if stored.keeps_absent_sites else AccountId)
        self._task = task
        self._bases: dict[AccountId, BlobId] = {}
        """The next base model of each site that belongs to a group."""

    def add(self, found: LearningRound | SettledRound, *, max_clusters: int) -> tuple[int, ...]:
        """Add the next aggregated round, and return the labels that the rule gives it."""
        aggregation, task = found.aggregation, self._task
        assert aggregation is not None, "only an aggregated round has similarities"
        clients = {self.key(one.account): one for one in found.clients}
        newcomers = {key for key, one in clients.items() if task.keeps_bases and self._bases.get(key) != one.base}
        accounts = tuple(self.key(found.clients[position].account) for position in found.included)
        bases = tuple(clients[account].base for account in accounts)
        roster = None
        if has_stable_groups(task.terms):
            comparable = partial(is_comparable, classes=task.specification.classes, number=found.slot.number)
            uncompared = frozenset(
                key
                for key, one in clients.items()
                if not comparable(held=len(held_classes(one.classes)), is_newcomer=key in newcomers)
            )
            roster = Roster(uncompared, tuple(one for one in self._bases.items() if one[0] not in newcomers))
        groups = max(1, sum(size > 1 for size in Counter(self._bases.values()).values()))
        history = replace(without_sites(self.history, newcomers), groups=groups)
        labels, self.history = cluster_updates(history, accounts, aggregation.triangle, max_clusters, bases, roster)
        went_to = successors(bases, aggregation.labels)
        followers = {
            key: aggregation.outputs[went_to[base][0]] if base in went_to else base
            for key, base in self._bases.items()
            if key not in newcomers and len(went_to.get(base, ())) <= 1
        }
        own = zip(accounts, aggregation.labels, strict=True)
        self._bases = followers | {account: aggregation.outputs[label] for account, label in own}
        return labels
