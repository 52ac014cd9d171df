"""Chooses the number of clusters from similarities that are averaged over rounds. Start at `choose_clusters`.

    history + this round's matrix -> weighted means -> set outliers apart -> the finest well-separated partition

BFLN clusters each round's matrix into a fixed number, which splits sites that have one distribution at random. Here its
spectral clustering only proposes partitions. This is a consensus rule, so all arithmetic is in integers. Similarities,
gaps and weights are in units of 1e-4; `benchmarks.scorecard.grid` measures the effect of the thresholds.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from functools import lru_cache
from statistics import median_low

import numpy as np

from bflnode.consensus.chain.task import Exclusion, LearningRound, Participant, Task
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import MAX_CLIENTS, AccountId, BlobId
from bflnode.consensus.state.membership import current_key
from bflnode.consensus.state.task_tables import CLUSTER_HISTORIES, ClusterHistory, ComparedSite
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import Workspace

from .base_models import allowed_clusters, successors
from .roster import Roster, place_uncompared, round_roster
from .separation import find_groups, mean_between, pair_range, separation
from .spectral import (
    SIMILARITY_ONE,
    Integers,
    by_first_appearance,
    cluster,
    matrix_from_triangle,
    members_by_label,
    spectral_partitions,
    triangle_from_matrix,
)

CONVERGED_SIMILARITY = 2_000
"""A round weighs the excess of its median nearest-peer similarity over this. Below it, updates mostly fit each site's
sampling error, which is the same in every round and would look like lasting evidence."""

ESTABLISHED_WEIGHT = 12_500
"""The weight from which a site helps to form groups: two to four rounds. Label skew shows most in the first ones."""

PEER_WEIGHT = 2_500
"""The weight from which a site counts as another's nearest peer. A newcomer after convergence resembles even noise."""

ROUND_WEIGHT = 4_200
"""With the scale-free test, every round weighs this until the task has converged: three of them establish a site.
Momentum adds a common part to all updates, and weights by similarity would favour the rounds in which it is largest."""

MAX_WEIGHT = 25_000
"""The most that the past weighs: about four early rounds, so that a change at a site still shows."""

SPLIT_GAP, MERGE_GAP = 1_200, 800
"""The separation that creates a further group, and the one that keeps it. Only without the scale-free test."""

ISOLATION_GAP, RETURN_GAP = 2_500, 2_000
"""The same for outliers. A site with a tenth of the others' data is up to 0.2 behind them."""

UNRELATED_SIMILARITY, UNRELATED_GAP = 1_500, 1_000
"""Below this similarity, this gap makes an outlier at once. Otherwise noise would be paid in full at first."""

MAX_ABSENCE = 10
"""Rounds for which an absent site is remembered in a task without stable groups."""

MIN_PEERS = 3
"""The fewest sites with a majority against an outlier."""


def empty_history(
    *, adapts_clusters: bool, has_group_models: bool, has_stable_groups: bool = False
) -> ClusterHistory | None:
    """A task's first history; None if it clusters each round's similarities alone.

    Group models need one also for a fixed number: once each group's model has converged, a round's similarities are
    noise, and clustering them would mix the groups.
    """
    if not adapts_clusters and not has_group_models:
        return None
    return ClusterHistory(
        is_scale_free=has_group_models, is_fixed=not adapts_clusters, keeps_absent_sites=has_stable_groups
    )


def cluster_history(reader: StateReader, task: Task) -> ClusterHistory | None:
    """The history before a task's current round, if it keeps one."""
    if (terms := task.terms) is None:
        return None
    empty = empty_history(
        adapts_clusters=terms.adapts_clusters,
        has_group_models=terms.has_group_models,
        has_stable_groups=terms.has_stable_groups,
    )
    return None if empty is None else CLUSTER_HISTORIES.get(reader, task.id) or empty


def round_history(reader: StateReader, task: Task, current: LearningRound) -> ClusterHistory | None:
    """The `cluster_history` without a round's newcomers, whose earlier updates say nothing about them now."""
    history = cluster_history(reader, task)
    newcomers = {client.account for client in current.clients if client.is_newcomer}
    return None if history is None else without_sites(history, newcomers)


def without_sites(history: ClusterHistory, accounts: Collection[AccountId]) -> ClusterHistory:
    """A history that has forgotten these accounts."""
    if not accounts:
        return history
    return _with_only(history, [index for index, site in enumerate(history.sites) if site.account not in accounts])


def record_similarities(work: Workspace, current: LearningRound, task: Task) -> None:
    """Add a round that is being settled to its task's history. `current.included` has the accepted updates."""
    history = round_history(work.view, task, current)
    if history is None or current.aggregation is None:
        return
    accounts = tuple(current.clients[position].account for position in current.included)
    clusters = allowed_clusters(task.specification, task.terms, current.slot.number)
    bases = tuple(current.clients[position].base for position in current.included)
    roster = round_roster(work.view, task, current)
    _, updated = cluster_updates(history, accounts, current.aggregation.triangle, clusters, bases, roster)
    if not history.is_scale_free:  # with group models, such a site becomes a newcomer
        mislabelled = {client.account for client in current.clients if client.exclusion is Exclusion.LABELS}
        updated = _without_isolated(updated, mislabelled)
    CLUSTER_HISTORIES.put(work.view, task.id, updated)


def rename_replaced_keys(work: Workspace, task: Task) -> None:
    """Give each heir its predecessor's place in the history of stable groups. Not for a round past COMMIT."""
    history = CLUSTER_HISTORIES.get(work.view, task.id)
    if history is None or not history.keeps_absent_sites:
        return
    sites = tuple(replace(site, account=current_key(work.view, site.account)) for site in history.sites)
    if sites != history.sites:
        order = sorted(range(len(sites)), key=lambda index: sites[index].account)
        CLUSTER_HISTORIES.put(work.view, task.id, _with_only(replace(history, sites=sites), order))


def keep_members(work: Workspace, task: Task, members: Sequence[Participant]) -> None:
    """At OPEN, reduce the history of stable groups to these sites.

    A group that has left no longer counts in `groups`, or the other sites could split without the significance test.
    """
    rename_replaced_keys(work, task)
    if (history := CLUSTER_HISTORIES.get(work.view, task.id)) is None:
        return
    bases = {member.account: member.base for member in members}
    kept = [index for index, site in enumerate(history.sites) if site.account in bases]
    if len(kept) < len(history.sites):
        sizes = Counter(bases[history.sites[index].account] for index in kept)
        groups = min(history.groups, max(1, sum(size > 1 for size in sizes.values())))
        CLUSTER_HISTORIES.put(work.view, task.id, replace(_with_only(history, kept), groups=groups))


def _with_only(history: ClusterHistory, kept: list[int]) -> ClusterHistory:
    if not kept:
        return replace(history, sites=(), triangle=b"")
    means = matrix_from_triangle(history.triangle, len(history.sites))[np.ix_(kept, kept)]
    return replace(history, sites=tuple(history.sites[index] for index in kept), triangle=triangle_from_matrix(means))


def _without_isolated(history: ClusterHistory, accounts: Collection[AccountId]) -> ClusterHistory:
    """Forget those of the sites that resemble no other. They would stay outliers after correcting their labels.

    A site with a close peer more likely belongs to a group that the joint model has not learned yet.
    """
    if not accounts or not history.sites:
        return history
    means = matrix_from_triangle(history.triangle, len(history.sites))
    nearest = _nearest(means, range(len(history.sites)))
    typical = median_low(nearest)
    kept = [
        index
        for index, site in enumerate(history.sites)
        if site.account not in accounts or typical - nearest[index] < UNRELATED_GAP
    ]
    return _with_only(history, kept)


def cluster_updates(
    history: ClusterHistory,
    accounts: tuple[AccountId, ...],
    triangle: bytes,
    max_clusters: int,
    bases: tuple[BlobId, ...],
    roster: Roster | None,
) -> tuple[tuple[int, ...], ClusterHistory]:
    """`choose_clusters` for the comparable updates. The others follow their base models, and leave no history."""
    if roster is None or roster.uncompared.isdisjoint(accounts):
        return choose_clusters(history, accounts, triangle, max_clusters, bases)
    observed = matrix_from_triangle(triangle, len(accounts))
    kept = [index for index, account in enumerate(accounts) if account not in roster.uncompared]
    labels: tuple[int, ...] = ()
    if kept:
        among = triangle_from_matrix(observed[np.ix_(kept, kept)])
        labels, history = choose_clusters(
            history, tuple(accounts[at] for at in kept), among, max_clusters, tuple(bases[at] for at in kept)
        )
    compared = dict(zip(kept, labels, strict=True))
    return place_uncompared(compared, bases, roster.bases_without(set(accounts)), max_clusters), history


@lru_cache(maxsize=4)
def choose_clusters(
    history: ClusterHistory,
    accounts: tuple[AccountId, ...],
    triangle: bytes,
    max_clusters: int,
    bases: tuple[BlobId, ...] = (),
) -> tuple[tuple[int, ...], ClusterHistory]:
    """Cluster the sites of a round. Cached, because one aggregation is checked, proposed, applied and settled.

    `history.is_scale_free` holds in tasks with group models, the default. The fixed gaps of `_groups` serve the other
    tasks, such as those with shrinkage or from before edition 9.

    Args:
        history: of the task's earlier rounds.
        accounts: the sites with an accepted update.
        triangle: their similarities in this round, as in an AGGREGATE.
        max_clusters: the upper bound, outliers included.
        bases: the accounts' base models, which place a newcomer while its similarities say nothing.

    Returns:
        Each account's label, numbered by first appearance, and the history with this round.

    Raises:
        Rejection: MALFORMED, for an invalid triangle.
    """
    observed = matrix_from_triangle(triangle, len(accounts))
    sites = _remembered_sites(history, accounts)
    index_of = {site.account: index for index, site in enumerate(sites)}
    present = [index_of[account] for account in accounts]
    means = _earlier_means(history, index_of)
    if len(present) > 1:
        weight = _round_weight(history, observed)
        means = _updated_means(means, sites, present, observed, weight)
        for index in present:
            sites[index] = replace(sites[index], weight=min(MAX_WEIGHT, sites[index].weight + weight))

    outliers = frozenset[int]() if history.is_fixed else _outliers(means, sites)
    core = [index for index, site in enumerate(sites) if site.weight >= ESTABLISHED_WEIGHT and index not in outliers]
    if history.is_fixed:
        groups = _fixed_groups(means, sites, max_clusters)
    elif history.is_scale_free:
        partition = find_groups(means[np.ix_(core, core)], history.groups, max_clusters - bool(outliers))
        groups = [[core[place] for place in group] for group in partition]
    else:
        groups = _groups(means, core, history.groups, max_clusters - bool(outliers))

    labels = {index: label for label, group in enumerate(groups) for index in group}
    for label, index in enumerate(sorted(outliers.intersection(present)), start=len(groups)):
        labels[index] = min(label, max_clusters - 1)
    if history.is_scale_free and bases:
        labels = _by_base(sites, dict(zip(present, bases, strict=True)), groups) | labels
    found = [labels[index] if index in labels else _closest_group(means, index, groups) for index in present]
    marked = tuple(replace(site, is_outlier=index in outliers) for index, site in enumerate(sites))
    return by_first_appearance(found), replace(
        history, sites=marked, triangle=triangle_from_matrix(means), groups=len(groups)
    )


def _round_weight(history: ClusterHistory, observed: Integers) -> int:
    excess = median_low(_nearest(observed, range(len(observed)))) - CONVERGED_SIMILARITY
    if not history.is_scale_free:
        return max(1, excess)
    is_early = all(site.weight < ESTABLISHED_WEIGHT for site in history.sites)
    return ROUND_WEIGHT if excess > 0 or is_early else 1


def _fixed_groups(means: Integers, sites: Sequence[ComparedSite], count: int) -> list[list[int]]:
    """BFLN's spectral clusters of the sites that were compared before convergence, absent ones included."""
    peers = [index for index, site in enumerate(sites) if site.weight >= PEER_WEIGHT]
    return members_by_label(cluster(means[np.ix_(peers, peers)], count), peers) if peers else [peers]


def _by_base(sites: Sequence[ComparedSite], bases: dict[int, BlobId], groups: list[list[int]]) -> dict[int, int]:
    """The group of each site that has joined after convergence: the one whose model it has trained from."""
    members = [(bases[index], label) for label, group in enumerate(groups) for index in group if index in bases]
    followed = successors((base for base, _ in members), (label for _, label in members))
    return {
        index: followed[base][0]
        for index, base in bases.items()
        if sites[index].weight < PEER_WEIGHT and base in followed
    }


def _remembered_sites(history: ClusterHistory, accounts: Sequence[AccountId]) -> list[ComparedSite]:
    """The round's sites and the most recently seen others, in key order."""
    sites = {site.account: replace(site, absence=site.absence + 1) for site in history.sites}
    for account in accounts:
        sites[account] = replace(sites.get(account, ComparedSite(account)), absence=0)
    latest = sorted(sites.values(), key=lambda site: (site.absence, site.account))[:MAX_CLIENTS]
    kept = (site for site in latest if history.keeps_absent_sites or site.absence <= MAX_ABSENCE)
    return sorted(kept, key=lambda site: site.account)


def _earlier_means(history: ClusterHistory, index_of: dict[AccountId, int]) -> Integers:
    """The stored means in the new order. A known site starts with its average similarity to a new one."""
    means = np.zeros((len(index_of), len(index_of)), dtype=np.int64)
    old = [index for index, site in enumerate(history.sites) if site.account in index_of]
    if len(old) > 1:
        new = [index_of[history.sites[index].account] for index in old]
        stored = matrix_from_triangle(history.triangle, len(history.sites))[np.ix_(old, old)]
        averages = (stored.sum(axis=1) - SIMILARITY_ONE) // (len(old) - 1)
        means[new, :] = averages[:, np.newaxis]
        means[:, new] = averages
        means[np.ix_(new, new)] = stored
    np.fill_diagonal(means, SIMILARITY_ONE)
    return means


def _updated_means(
    means: Integers, sites: Sequence[ComparedSite], present: Sequence[int], observed: Integers, weight: int
) -> Integers:
    """The weighted means with one more round.

    All similarities rise and fall together during training. This common drift is applied to every pair alike, since
    otherwise sites would look different merely because they took part in different rounds. Sums stay below 2^46.
    """
    block = np.ix_(present, present)
    site_weights = np.array([sites[index].weight for index in present], dtype=np.int64)
    pair_weights = np.minimum.outer(site_weights, site_weights)
    np.fill_diagonal(pair_weights, 0)
    changes = observed - means[block]
    drift = int((pair_weights * changes).sum()) // max(1, int(pair_weights.sum()))
    updated = means + _weighted_step(np.array(drift), weight, pair_weights.max())
    updated[block] += _weighted_step(changes - drift, weight, pair_weights)
    np.fill_diagonal(updated, SIMILARITY_ONE)
    clipped: Integers = np.clip(updated, -SIMILARITY_ONE, SIMILARITY_ONE)
    return clipped


def _weighted_step(changes: Integers, weight: int, past_weights: Integers | np.int64) -> Integers:
    """The step of a weighted mean, rounded towards zero: rounding errors must not add up in a long task."""
    steps: Integers = np.sign(changes) * (np.abs(changes) * weight // (past_weights + weight))
    return steps


def _nearest(matrix: Integers, peers: Sequence[int]) -> list[int]:
    """Each site's highest similarity to another site among `peers`."""
    others = matrix.copy()
    np.fill_diagonal(others, -SIMILARITY_ONE)
    return [int(value) for value in others[:, list(peers)].max(axis=1)]


def _outliers(means: Integers, sites: Sequence[ComparedSite]) -> frozenset[int]:
    """The largest minority whose nearest-peer similarities are all far below those of every other site."""
    if len(sites) < MIN_PEERS:
        return frozenset()
    peers = [index for index, site in enumerate(sites) if site.weight >= PEER_WEIGHT]
    nearest = _nearest(means, peers if len(peers) >= MIN_PEERS else range(len(sites)))
    order = sorted(range(len(sites)), key=nearest.__getitem__)
    for count in range((len(sites) - 1) // 2, 0, -1):
        reference = nearest[order[count]]
        if all(_is_far_below(sites[index], nearest[index], reference) for index in order[:count]):
            return frozenset(order[:count])
    return frozenset()


def _is_far_below(site: ComparedSite, similarity: int, reference: int) -> bool:
    gap = reference - similarity
    if similarity < UNRELATED_SIMILARITY:
        return gap >= UNRELATED_GAP
    if site.is_outlier:
        return gap >= RETURN_GAP
    return site.weight >= ESTABLISHED_WEIGHT and gap >= ISOLATION_GAP


def _groups(means: Integers, core: list[int], earlier_count: int, max_count: int) -> list[list[int]]:
    """The spectral partition of the core sites into the most groups that are well separated; else one group."""
    core_means = means[np.ix_(core, core)]
    if not _may_separate(core_means, earlier_count):
        return [core]
    for labels in spectral_partitions(core_means, min(max_count, len(core) // 2)):
        groups = members_by_label(labels, core)
        if separation(means, groups) >= _required_gap(len(groups), earlier_count):
            return groups
    return [core]


def _required_gap(count: int, earlier_count: int) -> int:
    return SPLIT_GAP if count > earlier_count else MERGE_GAP


def _may_separate(means: Integers, earlier_count: int) -> bool:
    """Whether any partition could be well separated. If not, skipping the spectral clustering changes no result.

    Every mean over pairs lies between the lowest and the highest similarity, also when rounded down. No lead, and so no
    separation, exceeds their difference. Two groups need the smallest gap.
    """
    return pair_range(means) >= _required_gap(2, earlier_count)


def _closest_group(means: Integers, index: int, groups: Sequence[Sequence[int]]) -> int:
    """The group of a site that is not established yet; ties go to the first."""
    if len(groups) == 1:
        return 0
    return max(range(len(groups)), key=lambda label: mean_between(means, [index], groups[label]))
