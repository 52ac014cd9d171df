"""Aggregator election: the failover order of a learning round, by CACC, by the aggregator race or by stake.

Under CACC (BFLN, section 4.3), the members of `cacc_packing_queue` come first, and a stake-weighted draw fills the
other places. In `aggregator_race` (Wang et al., section 3.1), all places are drawn, weighted by stake and reputation.
"""

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import MAX_PLACES, Candidate, LearningRound, Task
from bflnode.consensus.chain.terms import Election, is_compared_by_recipe
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import reputation_score
from bflnode.consensus.state.tables import (
    current_validators,
    task_beacon,
)
from bflnode.consensus.state.workspace import Workspace
from bflnode.consensus.validators.leaders import draw_aggregators

from .aggregator_race import race_weights
from .cacc_packing_queue import packing_queue


def elect_aggregators(work: Workspace, task: Task, *, without: AccountId | None = None) -> tuple[AccountId, ...]:
    """Elect the aggregators of a task's next attempt, in failover order.

    Args:
        work: the workspace of the block that is being executed.
        task: the task, whose slot already names that attempt.
        without: an account to exclude from the election.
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
    weights = ValidatorSet(race_weights(work, task, validators.validators))
    weighed = race_weights(work, task, earlier or ())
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
