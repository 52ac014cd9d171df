"""What the committee's AVAILABLE votes say of the revealed models, by stake.

A model is included if more than a third of the stake has it: then an honest member does. More than two thirds must have
voted, so a model that all honest members have is always included.
"""

from collections import Counter

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import LearningRound
from bflnode.consensus.codec.bitmaps import has_bit
from bflnode.consensus.state.workspace import Workspace


def has_quorum_voted(current: LearningRound) -> bool:
    """Whether members with more than two thirds of the stake have voted."""
    committee = ValidatorSet(current.committee)
    return committee.is_quorum(committee.weight_of(vote.account for vote in current.availability))


def available_models(current: LearningRound) -> frozenset[int]:
    """Positions of the candidates whose model more than a third of the stake has."""
    committee = ValidatorSet(current.committee)
    held = _held(committee, current)
    return frozenset(position for position, stake in held.items() if committee.exceeds_third(stake))


def is_availability_known(work: Workspace, current: LearningRound) -> bool:
    """Whether enough have voted, and no missing vote could include one model more.

    In the first edition the first two thirds decide: a hostile third that votes at once and has nothing shuts out whom
    one honest vote more would have included. Whose vote is missing counts also where it was in no commit of late: it is
    the proposers that say so, and a hostile one would shut out the same.
    """
    if not has_quorum_voted(current):
        return False
    if not work.rules.includes_what_may_be_there:
        return True
    committee = ValidatorSet(current.committee)
    missing = committee.total - committee.weight_of(vote.account for vote in current.availability)
    held = _held(committee, current).values()
    return all(committee.exceeds_third(stake) or not committee.exceeds_third(stake + missing) for stake in held)


def _held(committee: ValidatorSet, current: LearningRound) -> dict[int, int]:
    """Stake of the members that have the model of each candidate, by position; most members have the same models."""
    stakes: Counter[bytes] = Counter()
    for vote in current.availability:
        stakes[vote.bitmap] += committee.stake_of(vote.account)
    return {
        position: sum(stake for bitmap, stake in stakes.items() if has_bit(bitmap, position))
        for position, client in enumerate(current.clients)
        if client.is_candidate
    }
