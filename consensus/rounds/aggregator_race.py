"""The aggregator race (Wang et al.): the weights of its draw, and the rule for whose result counts.

The elected aggregators start one head start apart, so nobody has to detect that one has failed. Of the results in a
block, the one from the earliest place counts. Other elections use the same head starts for failover. Unlike the paper,
the order is drawn by stake and reputation.
"""

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.task import LearningRound, Phase, Task
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import POINT, reputation_score
from bflnode.consensus.state.tables import TASKS, current_rules
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import Workspace
from bflnode.consensus.validators.leaders import acting_aggregators, head_start_ms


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


def race_weights(work: Workspace, task: Task, validators: tuple[Validator, ...]) -> tuple[Validator, ...]:
    """Validators with their stake weighted by their reputation score with the task's requester.

    Heads don't count: ten accounts with little stake would have most of the first places.
    """
    return tuple(
        replace(entry, stake=race_weight(entry.stake, reputation_score(work.view, task.requester, entry.account)))
        for entry in validators
    )


def race_weight(stake: int, score: int) -> int:
    """A validator's weight in a race, from its reputation score in thousandths of a point."""
    return stake * (POINT + max(0, score)) // POINT
