"""Who may hand in a learning round's aggregation, and when: places in an order, a head start apart.

Nobody has to notice that an aggregator is gone: the next place may begin a head start later, and the first result in a
block counts. Under BFLN's consensus the packing queue has the first places; in a race all are drawn, by stake and by
what the requester's tasks have shown. A contract has a queue of its own, which chooses aggregators alone: else a few
could lead all blocks by a task for themselves.
"""

from collections import Counter
from collections.abc import Iterable

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import MAX_PLACES, Aggregation, Candidate, LearningRound, Phase, Task
from bflnode.consensus.chain.terms import Election, is_compared_by_recipe
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import POINT, reputation_score
from bflnode.consensus.state.tables import (
    QUEUE,
    TASKS,
    Queue,
    current_queue,
    current_rules,
    current_validators,
    task_beacon,
)
from bflnode.consensus.state.task_tables import TASK_QUEUES
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import Workspace
from bflnode.consensus.validators.leaders import acting_aggregators, draw_aggregators, head_start_ms

from .clustering.spectral import distances_to_means, matrix_from_triangle


def packing_queue(reader: StateReader, task: Task) -> tuple[AccountId, ...]:
    """The queue that a task's aggregators come from first."""
    if task.uses_chain_queue:
        return current_queue(reader)
    queue = TASK_QUEUES.get(reader, task.id)
    return () if queue is None else queue.accounts


def put_packing_queue(work: Workspace, task: Task, accounts: Iterable[AccountId]) -> None:
    """Record the queue that a task's aggregators come from first. `staking` keeps the common one to validators."""
    queue = tuple(dict.fromkeys(accounts))
    if task.uses_chain_queue:
        QUEUE.put(work.view, Queue(queue))
    else:
        validators = current_validators(work.view)
        TASK_QUEUES.put(work.view, task.id, Queue(tuple(account for account in queue if account in validators)))


def advance_queue(work: Workspace, current: LearningRound, aggregation: Aggregation, task: Task) -> None:
    """At SETTLE: the aggregator leaves the packing queue, and the round's entrants join its end, unless they wait."""
    waiting = [account for account in packing_queue(work.view, task) if account != aggregation.aggregator]
    clients = [current.clients[position].account for position in current.included]
    validators = current_validators(work.view)
    if task.rotates_queue:
        entrants = queue_entrants(task, aggregation, clients, validators)
    else:
        entrants = _entrants_before_rotation(task, aggregation, clients, validators, waiting)
    put_packing_queue(work, task, waiting + entrants)


def queue_entrants(
    task: Task, aggregation: Aggregation, clients: list[AccountId], validators: ValidatorSet
) -> list[AccountId]:
    """The included validators, by rank in their cluster, then larger cluster first, then by key; the aggregator last.

    A validator's rank is the number of more central validators in its cluster. BFLN (section 4.3) queues only
    centroids, so a stable cluster elects the same site in every round. PAA keeps that, as rank 0.
    """
    labels = aggregation.labels
    distances = (0,) * len(clients)  # a round on sums has no similarities
    if aggregation.triangle:
        distances = distances_to_means(matrix_from_triangle(aggregation.triangle, len(clients)), labels)
    candidates = [index for index, account in enumerate(clients) if account in validators]
    sizes, ranked = Counter(labels), []
    for index in candidates:
        account, label = clients[index], labels[index]
        rank = sum(labels[other] == label and distances[other] < distances[index] for other in candidates)
        if rank == 0 or task.queues_all_validators:
            ranked.append((account == aggregation.aggregator, rank, -sizes[label], account))
    return [account for *_, account in sorted(ranked)]


def _entrants_before_rotation(
    task: Task, aggregation: Aggregation, clients: list[AccountId], validators: ValidatorSet, waiting: list[AccountId]
) -> list[AccountId]:
    """Up to edition 7: the centroids that validate, larger cluster first, then by key.

    Where the data has chosen one cluster, the next validator after its centroid that is not queued joins too.
    """
    sizes = Counter(aggregation.labels)
    ranked = sorted((-sizes[label], clients[centroid]) for label, centroid in enumerate(aggregation.centroids))
    entrants = [account for _, account in ranked if account in validators]
    if len(sizes) == 1 and task.terms is not None and task.terms.adapts_clusters:
        start = aggregation.centroids[0]
        others = [account for account in clients[start:] + clients[:start] if account not in waiting + entrants]
        entrants += [account for account in others if account in validators][:1]
    return entrants


def miss_turn(work: Workspace, task: Task, accounts: Iterable[AccountId]) -> None:
    """Take aggregators that had their turn, and handed in nothing that counts, out of the packing queue."""
    queue, gone = packing_queue(work.view, task), set(accounts)
    if gone.intersection(queue):
        put_packing_queue(work, task, (account for account in queue if account not in gone))


def elect_aggregators(work: Workspace, task: Task, *, without: AccountId | None = None) -> tuple[AccountId, ...]:
    """The aggregators of a task's next attempt, the first one first.

    Args:
        work: what the block is executed on.
        task: the task, with that attempt.
        without: who gets no place.
    """
    members = tuple(entry for entry in current_validators(work.view).validators if entry.account != without)
    if is_compared_by_recipe(task.specification, task.terms):  # the others may be unable to compute prototypes
        members = tuple(entry for entry in members if entry.account in task.accepted) or members
    validators, beacon = ValidatorSet(members), task_beacon(work.view, task)
    earlier = _earlier_committee(work, task)
    if task.terms is None or task.terms.election is Election.CACC:
        return draw_aggregators(packing_queue(work.view, task), validators, beacon, task.slot, earlier)
    if task.terms.election is Election.STAKE:
        return draw_aggregators((), validators, beacon, task.slot, earlier)
    weights = ValidatorSet(_weighed(work, task, validators.validators))
    weighed = _weighed(work, task, earlier or ())
    return draw_aggregators((), weights, beacon, task.slot, weighed, length=MAX_PLACES)


def with_election(
    work: Workspace, current: LearningRound, task: Task, *, without: AccountId | None = None
) -> LearningRound:
    """A learning round with newly drawn places and the record of their election; arguments as `elect_aggregators`."""
    places = elect_aggregators(work, task, without=without)
    if not work.rules.records_elections:
        return current.with_places(places)
    election = Election.CACC if task.terms is None else task.terms.election
    queue = packing_queue(work.view, task) if election is Election.CACC else ()
    stakes = {entry.account: entry.stake for entry in current_validators(work.view).validators}
    stakes |= {entry.account: entry.stake for entry in _earlier_committee(work, task) or ()}
    candidates = tuple(
        Candidate(
            account=account,
            stake=stakes[account],
            is_queued=account in queue,
            standing=reputation_score(work.view, task.requester, account) if election is Election.RACE else 0,
        )
        for account in places
    )
    return replace(current.with_places(places), candidates=candidates)


def _earlier_committee(work: Workspace, task: Task) -> tuple[Validator, ...] | None:
    """The stakes that a draw uses first; see `draw_aggregators`."""
    ended = work.ended_committees.get(task.id, ()) if work.rules.runs_concurrently else work.ended_committee
    return ended if work.rules.draws_line_by_scale else None


def require_place(work: Workspace, current: LearningRound, sender: AccountId, start_ms: int) -> None:
    """Check that an account may hand in its aggregation now, where places are `start_ms` apart.

    Of several in one block the first place counts, whoever proposes the block. Head starts are over by the time of the
    block before: else a proposer could set its clock ahead and take a later place's result, its own, at once.

    Raises:
        Premature: its head start isn't over.
        Rejection: NOT_AGGREGATOR, DUPLICATE.
    """
    places = current.places
    if sender not in places:
        raise Rejection(Reason.NOT_AGGREGATOR, sender=sender, first=places[0])
    place = places.index(sender)
    if current.aggregation is not None and place >= places.index(current.aggregation.aggregator):
        raise Rejection(Reason.DUPLICATE, sender=sender)
    parent_ms = (
        work.parent_clocks_ms.get(current.slot.task, 0) if work.rules.runs_concurrently else work.parent_clock_ms
    )
    wait_ms = current.opened_ms + place * start_ms - max(parent_ms, current.opened_ms)
    if wait_ms > 0:
        raise Premature(Reason.NOT_AGGREGATOR, sender=sender, place=place, wait_ms=wait_ms)


def next_end_ms(reader: StateReader, current: LearningRound) -> int:
    """When a learning round needs a block, on its clock: at its phase's deadline, or when the next place may begin."""
    task, rules = TASKS.get(reader, current.slot.task), current_rules(reader)
    start_ms = None if task is None else head_start_ms(rules, task)
    if task is None or start_ms is None or current.phase is not Phase.AGGREGATE:
        return current.deadline_ms
    started = len(acting_aggregators(rules, task, current))
    if started == len(current.places):
        return current.deadline_ms
    return min(current.deadline_ms, current.opened_ms + started * start_ms)


def _weighed(work: Workspace, task: Task, validators: tuple[Validator, ...]) -> tuple[Validator, ...]:
    """Validators with their stake times what the requester's tasks have shown of them.

    Heads don't count: ten accounts with little stake would have most of the first places.
    """
    return tuple(
        replace(entry, stake=race_weight(entry.stake, reputation_score(work.view, task.requester, entry.account)))
        for entry in validators
    )


def race_weight(stake: int, score: int) -> int:
    """A validator's weight in a race, from its reputation score in thousandths of a point."""
    return stake * (POINT + max(0, score)) // POINT
