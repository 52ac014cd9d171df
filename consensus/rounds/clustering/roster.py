"""Which updates are compared, and which clusters make the result, in a task with `Terms.has_stable_groups`.

A `Roster` is fixed once COMMIT ends. It never reads the Participants: a LEAVE that arrives during the aggregation would
otherwise make an honest aggregator's outputs wrong.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from bflnode.consensus.chain.screen_records import ScreenedUpdate
from bflnode.consensus.chain.task import Aggregation, LearningRound, Task, held_classes
from bflnode.consensus.chain.terms import NO_BLOB, has_stable_groups
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.sums import previous_round
from bflnode.consensus.state.tree import StateReader

from .base_models import successors
from .spectral import by_first_appearance


@dataclass(frozen=True, slots=True)
class Roster:
    """The sites that count in a round, whether or not they send an update.

    Attributes:
        uncompared: the clients whose updates are not `is_comparable`.
        clients: each client of the round that is no newcomer, with its base model.
        dropped_bases: as in `LearningRound`.
        last_result: the previous round's last output.
    """

    uncompared: frozenset[AccountId]
    clients: tuple[tuple[AccountId, BlobId], ...]
    dropped_bases: tuple[BlobId, ...] = ()
    last_result: BlobId = NO_BLOB

    def bases_without(self, accounts: Collection[AccountId]) -> list[BlobId]:
        """The base model of every other site."""
        return [*(base for account, base in self.clients if account not in accounts), *self.dropped_bases]


@dataclass(frozen=True, slots=True)
class ResultSource:
    """The clusters whose members make a round's result, or else the earlier model that is `kept` as the result.

    A task without stable groups has neither: its result follows from the labels alone.
    """

    clusters: tuple[int, ...] = ()
    kept: BlobId = NO_BLOB


def is_comparable(*, held: int, classes: int, is_newcomer: bool, number: int) -> bool:
    """Whether an update of round `number`, from a site with `held` of the task's classes, shows the site's group.

    A site with one of several classes trains another loss, and a late newcomer's update lacks the others' momentum.
    """
    return not (held == 1 < classes or (is_newcomer and number > 1))


def round_roster(reader: StateReader, task: Task, current: LearningRound) -> Roster | None:
    """The roster of a running round; None in a task without stable groups."""
    if not has_stable_groups(task.terms):
        return None
    classes, number, last = task.specification.classes, current.slot.number, previous_round(reader, task)
    uncompared = frozenset(
        one.account
        for one in current.clients
        if not is_comparable(
            held=len(held_classes(one.classes)), classes=classes, is_newcomer=one.is_newcomer, number=number
        )
    )
    clients = tuple((one.account, one.base) for one in current.clients if not one.is_newcomer)
    last_result = NO_BLOB if last is None or last.aggregation is None else last.aggregation.outputs[-1]
    return Roster(uncompared, clients, current.dropped_bases, last_result)


def place_uncompared(
    compared: dict[int, int], bases: Sequence[BlobId], absent_bases: Collection[BlobId], max_clusters: int
) -> tuple[int, ...]:
    """The labels of all accepted updates, given those of the compared ones by index into `bases`.

    An update whose group is absent gets the next label, up to `max_clusters`. In another group's cluster, the absent
    sites would follow it, and lose their model. If no update was compared, the first such label is 0, which the updates
    without an absent group also get: they share one cluster. That is a consensus rule of edition 10.
    """
    sizes = Counter(compared.values())
    by_size = sorted(sizes, key=lambda label: (-sizes[label], label))
    followed, count = dict[BlobId, int](), len(sizes)
    for base in dict.fromkeys(bases):
        if peers := [label for index, label in compared.items() if bases[index] == base]:
            followed[base] = max(by_size, key=peers.count)
        elif base in absent_bases and count < max_clusters:
            followed[base], count = count, count + 1
        else:
            followed[base] = by_size[0] if by_size else 0
    return by_first_appearance([compared.get(index, followed[base]) for index, base in enumerate(bases)])


def result_source(
    roster: Roster | None,
    accounts: Sequence[AccountId],
    bases: Sequence[BlobId],
    verdicts: Sequence[ScreenedUpdate],
    labels: Sequence[int],
) -> ResultSource:
    """The majority's model; else the mean of the groups, without the sites that are alone; else the mean of all.

    Args:
        roster: None in a task without stable groups.
        accounts: the clients of all available updates.
        bases: the base model of each account.
        verdicts: one for each account; empty without screening.
        labels: the cluster of each accepted update.
    """
    if roster is None:
        return ResultSource()
    accepted = {accounts[at]: base for at, base in enumerate(bases) if not verdicts or verdicts[at].is_accepted}
    went_to, silent = successors(accepted.values(), labels), set(roster.bases_without(set(accounts)))
    present, absent = Counter(labels), Counter[BlobId]()
    # As in `base_models.regrouped`: a site becomes a newcomer if its peers part, or if it is alone and screened out.
    for base, size in Counter(roster.bases_without(accepted)).items():
        if len(went_to.get(base, ())) == 1:
            present[went_to[base][0]] += size
        elif base not in went_to and (size > 1 or base in silent):
            absent[base] = size

    total = present.total() + absent.total()
    if majority := tuple(label for label, size in present.items() if 2 * size > total):
        return ResultSource(majority)
    for base, size in absent.most_common(1):
        if size > 1:
            return ResultSource(kept=base if 2 * size > total else roster.last_result)
    groups = [label for label, size in present.items() if size > 1]
    return ResultSource(tuple(sorted(groups or present)))


def recorded_source(aggregation: Aggregation) -> ResultSource:
    """The `result_source` that the chain derived when it accepted an aggregation."""
    return ResultSource(aggregation.result_clusters, aggregation.outputs[-1] if aggregation.keeps_result else NO_BLOB)
