"""Which model each site trains from, in a task whose clusters keep their own models (`Task.keeps_bases`).

Labels are renumbered in every round, so a site's group is its base model: sites with the same base are one group. A
site without an aggregated update follows the sites that shared its base. With `Terms.has_group_models`, a site may
also name another group. With `Task.newcomers_choose` only a newcomer may, so that skipping a round gains nothing.
"""

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from typing import Generic, TypeVar

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import LearningRound, Participant, RoundClient, SettledRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, Terms, has_group_models
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.sums import previous_round
from bflnode.consensus.state.tree import StateReader

FIRST_SPLIT_ROUND = 3
"""Clusters that have parted rarely merge again, and the first two rounds mostly show label skew."""

FIRST_EXCLUSION_ROUND = 5
"""Until this round a label report only warns, so that an honest minority has time to form its group."""

Model = TypeVar("Model", bound=Hashable)


def allowed_clusters(specification: TaskSpecification, terms: Terms | None, number: int) -> int:
    """The most clusters that a round may have."""
    return 1 if has_group_models(terms) and number < FIRST_SPLIT_ROUND else specification.clusters


def majority_cluster(labels: Sequence[int]) -> int | None:
    """The cluster with more than half of the sites, whose model is the result."""
    label, size = Counter(labels).most_common(1)[0]
    return label if 2 * size > len(labels) else None


def successors(bases: Iterable[Model], labels: Iterable[int]) -> dict[Model, list[int]]:
    """For each base of the aggregated sites, the clusters that they went to: most of them first, then by label."""
    found: dict[Model, list[int]] = {}
    counts = Counter(zip(bases, labels, strict=True))
    for base, label in sorted(counts, key=lambda pair: (-counts[pair], pair[1])):
        found.setdefault(base, []).append(label)
    return found


class AbsenceRule(Generic[Model]):
    """The next base of a site without an aggregated update, on a ledger and in experiments without one.

    `updates` has the base, the label and the newcomer flag of each aggregated site. A newcomer that only borrowed its
    base does not show where that model's sites went, so it counts only with `counts_newcomers`.
    """

    def __init__(self, updates: Iterable[tuple[Model, int, bool]], *, counts_newcomers: bool, is_shrunk: bool) -> None:
        peers = [(base, label) for base, label, is_newcomer in updates if counts_newcomers or not is_newcomer]
        self.went_to = successors((base for base, _ in peers), (label for _, label in peers))
        self._is_shrunk = is_shrunk

    def next_base(self, base: Model, outputs: Sequence[Model] | Mapping[int, Model], default: Model) -> Model:
        """Follow most of the sites that had `base`. If there were none, keep it, or with shrinkage take `default`."""
        if clusters := self.went_to.get(base):
            return outputs[clusters[0]]
        return default if self._is_shrunk else base


def regrouped(
    participants: Sequence[Participant],
    current: LearningRound,
    left_out: Collection[AccountId],
    default: BlobId,
    *,
    can_choose: bool = True,
    is_shrunk: bool = False,
) -> list[Participant]:
    """The participants with their next base models, once a round is screened and settled.

    Args:
        participants: all of the task, also those that have left.
        current: the round.
        left_out: the sites whose updates screening has left out.
        default: the largest cluster's model.
        can_choose: whether any site may choose its base. Otherwise a newcomer only borrows one, so its cluster does
            not show where that model's sites went, and a site whose cluster splits goes with the largest part. A
            screened-out site gets the global model in place of `default`.
        is_shrunk: whether every cluster's model contains the global model. A cluster that misses the whole round then
            gets `default`, because its own model would bring outdated weights into the next global model.
    """
    assert current.aggregation is not None, "the round is settled"
    outputs, labels = current.aggregation.outputs, current.aggregation.labels
    included = [current.clients[position] for position in current.included]
    own = {client.account: (client, label) for client, label in zip(included, labels, strict=True)}
    has_one_model = len({site.base for site in participants}) == len(set(labels)) == 1
    updates = ((client.base, label, client.is_newcomer) for client, label in own.values())
    rule = AbsenceRule(updates, counts_newcomers=can_choose or has_one_model, is_shrunk=is_shrunk)
    newcomers = {client.account for client in current.clients if client.is_newcomer}
    sizes = Counter(participant.base for participant in participants if not participant.is_newcomer)

    def moved(site: Participant) -> Participant:
        client, label = own.get(site.account, (None, 0))
        fallback = outputs[-1] if site.account in left_out and not can_choose else default
        # A site that has registered other data during the round is a newcomer whatever its last update was.
        if client is not None and (client.is_newcomer or not site.is_newcomer):
            return replace(site, base=outputs[label], is_newcomer=False)
        if site.is_newcomer or site.account in newcomers:
            return replace(site, base=fallback, is_newcomer=True)
        parts = len(rule.went_to.get(site.base, ()))
        if not parts and site.account in left_out and sizes[site.base] == 1:  # its model has only its doubtful updates
            return replace(site, base=fallback, is_newcomer=True)
        return replace(site, base=rule.next_base(site.base, outputs, fallback), is_newcomer=can_choose and parts > 1)

    return [moved(site) for site in participants]


def offered_bases(reader: StateReader, task: Task, client: RoundClient) -> tuple[BlobId, ...]:
    """The other models that a client may train from: those of the last round's groups, or of all its clusters.

    With a fixed number of clusters, one site may be all that a newcomer's kind of data has, so a cluster of one counts.
    """
    is_first_choice = task.newcomers_choose and client.is_newcomer
    may_choose = (is_first_choice or has_group_models(task.terms)) and not task.only_evaluates
    last = previous_round(reader, task) if may_choose else None
    if last is None or last.aggregation is None:
        return ()
    sizes, outputs = Counter(last.aggregation.labels), last.aggregation.outputs
    models = (outputs[label] for label, size in sizes.items() if is_first_choice or size > 1)
    return tuple(dict.fromkeys(model for model in models if model != client.base))


def with_choice(reader: StateReader, task: Task, current: LearningRound, position: int, base: BlobId) -> LearningRound:
    """The round once a client has named another base, which makes it a newcomer; raises the `Rejection` UNSUPPORTED.

    With group models any client may, because the chain cannot see that a site has replaced its data.
    """
    clients, screen = list(current.clients), current.screen
    if base not in offered_bases(reader, task, clients[position]):
        raise Rejection(Reason.UNSUPPORTED, fault="the base is not another group's model", base=base)
    clients[position] = replace(clients[position], base=base, is_newcomer=True)
    if screen is not None:  # its earlier updates give neither momentum nor a direction to compare with
        sites = list(screen.sites)
        sites[position] = replace(sites[position], previous_base=NO_BLOB, sketch=b"")
        screen = replace(screen, sites=tuple(sites))
    return replace(current, clients=tuple(clients), screen=screen)


def previous_base(last: SettledRound | None, terms: Terms | None, site: Participant | RoundClient) -> BlobId:
    """The model from which a site's momentum looks ahead, or `NO_BLOB`.

    The difference between two groups' models is no direction of progress. So momentum restarts for a site that
    changes its group, and for a whole cluster whose members came from different models. A screened-out site keeps it:
    screening can only compare the directions of updates that start from the same point.
    """
    clients = () if last is None else last.clients
    before = next((client.base for client in clients if client.account == site.account), NO_BLOB)
    if last is None or last.aggregation is None or not has_group_models(terms):
        return before
    outputs = last.aggregation.outputs
    origins = {client.base for client in clients if client.cluster >= 0 and outputs[client.cluster] == site.base}
    return before if origins == {before} else NO_BLOB


def only_warned(task: Task, participants: Sequence[Participant]) -> frozenset[AccountId]:
    """The sites whose label reports exclude nobody: all in the first rounds, then those in one of several groups."""
    if not has_group_models(task.terms):
        return frozenset()
    sizes = Counter(site.base for site in participants)
    groups = {base for base, size in sizes.items() if size > 1}
    is_early = task.round < FIRST_EXCLUSION_ROUND
    return frozenset(site.account for site in participants if is_early or (len(groups) > 1 and site.base in groups))
