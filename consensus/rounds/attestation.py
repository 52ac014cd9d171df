"""Tallies the committee's attestations of an aggregation, weighted by stake.

Approval by more than two thirds settles the learning round. Rejection by more than a third replaces the aggregator.
Slashing needs more than two thirds that computed different outputs (an *exact fault*), because a tally of only a third
could consist of Byzantine validators and mistaken honest ones.
"""

from collections.abc import Callable
from dataclasses import dataclass

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import LearningRound
from bflnode.consensus.chain.transaction import Fault


@dataclass(frozen=True, slots=True)
class Verdict:
    """What is known so far; never good and bad at once.

    Attributes:
        is_good: to be settled and paid.
        is_bad: the aggregator is to be replaced.
        is_exact_fault: and slashed.
        is_final: no further attestation can change any of it.
    """

    is_good: bool
    is_bad: bool
    is_exact_fault: bool
    is_final: bool


def verdict_on(current: LearningRound) -> Verdict:
    """Count the attestations of a learning round."""
    committee = ValidatorSet(current.committee)

    def weight(is_counted: Callable[[Fault], bool]) -> int:
        return committee.weight_of(vote.account for vote in current.attestations if is_counted(vote.fault))

    good = weight(lambda fault: fault is Fault.NONE)
    exact = weight(lambda fault: fault is Fault.OUTPUT_MISMATCH)
    voted = weight(lambda _: True)
    is_good = committee.is_quorum(good)
    is_bad = committee.exceeds_third(voted - good)
    is_exact = committee.is_quorum(exact)
    can_be_exact = committee.is_quorum(committee.total - voted + exact)
    return Verdict(is_good, is_bad, is_exact, is_final=is_good or (is_bad and (is_exact or not can_be_exact)))
