"""Aggregator failover: replaces an aggregator that submits no result or a rejected one, or that is tombstoned.

`election` sets the initial failover order, and `phases` decides when an aggregator has failed.
"""

from itertools import dropwhile

from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import LearningRound, Phase
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.workspace import EventKind, Workspace
from bflnode.consensus.validators.leaders import head_start_ms

from .cacc_packing_queue import miss_turn
from .copies import remember_models
from .election import with_election
from .settlement import void
from .stragglers import restart

NO_AGGREGATOR = "no aggregator is left in line"


def dismiss(work: Workspace, account: AccountId, why: str = "tombstoned") -> None:
    """Take a tombstoned account out of the line of aggregators; an aggregation that is there is judged as it is.

    Committee and clients stay as they were at OPEN: a verdict must not depend on who is punished meanwhile.
    """
    for current in work.rounds:
        _dismiss_from(work, current, account, why)


def _dismiss_from(work: Workspace, current: LearningRound, account: AccountId, why: str) -> None:
    if has_places(work, current):
        give_up_place(work, current, account, why)
        return
    is_done = current.aggregation is not None  # also where this very block brought it
    turn = current.acting + is_done
    before, waiting = current.line[:turn], current.line[turn:]
    left = tuple(member for member in waiting if member.account != account)
    if left == waiting:
        return
    if current.phase is not Phase.COMMIT and not _is_probe_public(work, current):
        # It is too late to promise a probe, and who comes first now has to have one.
        left = tuple(dropwhile(lambda member: member.probe is None, left))
    work.note(EventKind.AGGREGATOR_REPLACED, current.slot, why, account=account)
    if not left and not is_done:
        remember_models(work, current)
        void(work, current, NO_AGGREGATOR)
        return
    changed = replace(current, line=(*before, *left))
    if current.phase is Phase.AGGREGATE and changed.aggregator != current.aggregator:
        restart(work, changed)
    else:
        work.put_round(changed)


def give_up_place(work: Workspace, current: LearningRound, account: AccountId, why: str) -> None:
    """Take an aggregator out of an attempt; one whose aggregation is there is judged as it is.

    Where nobody is left, others are drawn, or the attempt is void.
    """
    aggregation = current.aggregation
    if account not in current.places or (aggregation is not None and aggregation.aggregator == account):
        return
    work.note(EventKind.AGGREGATOR_REPLACED, current.slot, why, account=account)
    miss_turn(work, work.task(current.slot.task), (account,))
    left = tuple(other for other in current.places if other != account)
    if not left and current.phase is Phase.AGGREGATE:
        void(work, current, NO_AGGREGATOR)
        return
    task = work.task(current.slot.task)
    changed = current.with_places(left) if left else with_election(work, current, task, without=account)
    if current.phase is Phase.AGGREGATE and aggregation is None:
        restart(work, changed)
    else:
        work.put_round(changed)


def next_aggregator(work: Workspace, current: LearningRound, why: str) -> None:
    """Hand the job on, with a whole window, to the next in line that can do it: a missing PROBE is a miss too."""
    replaced = replace_aggregator(work, current, why)
    while replaced is not None and not has_probe(work, replaced):
        replaced = replace_aggregator(work, replaced, "no PROBE")


def replace_aggregator(work: Workspace, current: LearningRound, why: str) -> LearningRound | None:
    """Take the acting aggregator out of the queue; its job goes to the next in line, or the attempt is void (None)."""
    miss_turn(work, work.task(current.slot.task), (current.aggregator,))
    work.note(EventKind.AGGREGATOR_REPLACED, current.slot, why, account=current.aggregator)
    if current.acting + 1 == len(current.line):
        void(work, current, NO_AGGREGATOR)
        return None
    restart(work, replace(current, acting=current.acting + 1))
    return work.round_of(current.slot.task)


def has_places(work: Workspace, current: LearningRound) -> bool:
    """Whether aggregators may act a head start apart, and not one until its time is over; see `aggregator_race`."""
    return head_start_ms(work.rules, work.task(current.slot.task)) is not None


def has_probe(work: Workspace, current: LearningRound) -> bool:
    """Whether there is a probe to compare models on: the task's, or one that the acting aggregator has promised."""
    return _is_probe_public(work, current) or current.line[current.acting].probe is not None


def _is_probe_public(work: Workspace, current: LearningRound) -> bool:
    return work.task(current.slot.task).specification.probe_mode is ProbeMode.PUBLIC
