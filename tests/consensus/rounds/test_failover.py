"""Who aggregates instead, and what it costs whose aggregation was bad, or who signed twice."""

from typing import Any

import pytest

from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import Fault
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import OFFENCES, OffenceKind, Stake
from bflnode.consensus.state.workspace import EventKind
from tests.consensus.harness import Harness, at_phase, opened
from tests.consensus.setups import DEADLINES


def condemned(*faults: Fault, **changes: Any) -> Harness:
    """An aggregation that the first members of the committee judged in one block."""
    harness = at_phase(Phase.ATTEST, queue=(2, 3, 1), **changes)
    harness.block(*(harness.attest(actor, fault) for actor, fault in enumerate(faults)))
    return harness


def test_an_exact_fault_costs_half_the_stake() -> None:
    """Slashed only for an *exact* fault (L2 mismatch): more than 2/3 of the committee's stake."""
    harness = condemned(*[Fault.OUTPUT_MISMATCH] * 3)
    assert harness.stake(2) == Stake(5, (), None, False), "no tombstone: it may go on"
    assert money(harness.tree)["pool"] == 100 * TOKEN + 5
    assert (harness.phase, harness.round.aggregator) == (Phase.AGGREGATE, harness.account(3))
    [(_, offence)] = OFFENCES.scan(harness.tree)
    assert (offence.kind, offence.slashed) == (OffenceKind.WRONG_OUTPUT, 5)
    assert harness.voting == (0, 1, 2, 3)


def test_a_condemned_aggregation_waits_for_who_may_call_it_an_exact_fault() -> None:
    harness = condemned(Fault.OUTPUT_MISMATCH, Fault.OUTPUT_MISMATCH)
    assert (harness.phase, harness.round.is_in_grace) == (Phase.ATTEST, True)
    harness.block(harness.attest(3, Fault.OUTPUT_MISMATCH))
    assert harness.phase is Phase.AGGREGATE
    assert harness.stake(2).bonded == 5


def test_the_grace_ends_with_the_next_aggregator_and_nobody_slashed() -> None:
    harness = condemned(Fault.OUTPUT_MISMATCH, Fault.OUTPUT_MISMATCH)
    assert harness.round.deadline_ms < harness.round.opened_ms + DEADLINES.attest_ms
    harness.wait_until_due()
    assert (harness.phase, harness.round.aggregator) == (Phase.AGGREGATE, harness.account(3))
    assert harness.stake(2).bonded == 10


@pytest.mark.parametrize("fault", [Fault.MATRIX_MISMATCH, Fault.PROBE_UNAVAILABLE])
def test_a_dispute_about_tolerance_costs_only_the_job(fault: Fault) -> None:
    """tolerance disputes only cost the job."""
    harness = condemned(fault, fault, fault)
    assert (harness.phase, harness.round.aggregator) == (Phase.AGGREGATE, harness.account(3))
    assert harness.stake(2).bonded == 10
    assert list(OFFENCES.scan(harness.tree)) == []


def test_once_an_exact_fault_is_impossible_the_verdict_is_not_waited_for() -> None:
    harness = condemned(Fault.MATRIX_MISMATCH, Fault.OUTPUT_MISMATCH, Fault.MATRIX_MISMATCH)
    assert harness.phase is Phase.AGGREGATE
    assert harness.stake(2).bonded == 10


def test_an_exact_fault_leaves_the_last_validator_its_stake() -> None:
    harness = at_phase(Phase.ATTEST, stakes=(10,), parameters={"minimum_stake": 10})
    harness.block(harness.attest(0, Fault.OUTPUT_MISMATCH))
    assert harness.voting == (0,)
    assert harness.stake(0).bonded == 10


@pytest.mark.parametrize("phase", [Phase.COMMIT, Phase.REVEAL, Phase.AVAILABLE, Phase.AGGREGATE])
def test_a_tombstoned_aggregator_is_replaced_at_once(phase: Phase) -> None:
    harness = at_phase(phase, queue=(2, 3, 1))
    harness.wait(500)
    committee, deadline_ms = harness.round.committee, harness.round.deadline_ms
    harness.block(harness.evidence(0, 2))
    assert harness.line == (3, 1)
    assert harness.round.committee == committee, "the snapshot stays"
    moved_ms = harness.round.deadline_ms - deadline_ms
    assert moved_ms == (600 if phase is Phase.AGGREGATE else 0), "only AGGREGATE begins anew"
    assert harness.play_round().aggregation is not None
    assert harness.settled(1).aggregation.aggregator == harness.account(3)  # type: ignore[union-attr]  # said above


def test_who_is_tombstoned_while_its_aggregation_is_judged_is_paid_if_it_is_good() -> None:
    harness = at_phase(Phase.ATTEST, queue=(2, 3, 1))
    harness.block(harness.evidence(0, 2), harness.evidence(0, 3))
    settled = harness.play_round()
    assert settled.aggregation is not None
    assert settled.aggregation.aggregator == harness.account(2)
    assert harness.line[0] == 1, "the next learning round has neither"
    assert {validator.account for validator in harness.round.committee} == {harness.account(0), harness.account(1)}


def test_who_is_tombstoned_while_its_aggregation_is_judged_is_the_one_that_a_bad_one_costs() -> None:
    harness = at_phase(Phase.ATTEST, queue=(2, 3, 1))
    harness.block(harness.evidence(0, 2), harness.evidence(0, 3))
    assert harness.line == (2, 1)
    harness.block(*(harness.attest(actor, Fault.OUTPUT_MISMATCH) for actor in range(3)))
    assert [harness.stake(actor).bonded for actor in range(4)] == [10, 10, 2, 5]
    assert harness.round.aggregator == harness.account(1)


def test_who_is_next_in_line_answers_for_no_aggregation_of_one_who_is_tombstoned_in_the_same_block() -> None:
    """The proposer orders its block: the aggregation comes first, then the evidence."""
    harness = at_phase(Phase.AGGREGATE, queue=(2, 3, 1))
    harness.block(harness.aggregate(2), harness.evidence(0, 2))
    assert (harness.phase, harness.line, harness.round.acting) == (Phase.ATTEST, (2, 3, 1), 0)
    harness.block(*(harness.attest(actor, Fault.MATRIX_MISMATCH) for actor in (0, 1, 3)))
    assert (harness.line[harness.round.acting], harness.queue) == (3, (3, 1))


def test_a_committee_is_of_the_validators_after_the_transactions_of_its_block() -> None:
    harness = Harness(actors=5, stakes=(10, 10, 10, 10))
    registrations = [harness.register(actor) for actor in range(4)]
    harness.block(harness.bond(4, 10), harness.unbond(0, 10), *registrations[1:])
    assert [member.account for member in harness.round.committee] == [harness.account(actor) for actor in (1, 2, 3, 4)]
    assert set(harness.line) <= {1, 2, 3, 4}


def test_a_tombstoned_replacement_leaves_the_line() -> None:
    harness = opened(queue=(2, 3, 1))
    harness.block(harness.evidence(0, 3))
    assert (harness.line, harness.round.acting) == ((2, 1), 0)
    harness.block(harness.evidence(0, 0, height=4))
    assert harness.line == (2, 1), "who isn't in line changes nothing"


def test_without_anybody_left_in_line_the_attempt_is_void() -> None:
    harness = opened(stakes=(10, 10, 10), edition=1, queue=(0, 1))
    harness.block(harness.evidence(3, 0), harness.evidence(3, 1))
    assert harness.line == (2,)
    harness.block(harness.bond(3, 10))
    harness.block(harness.evidence(3, 2))
    assert (harness.round.slot.attempt, harness.line) == (1, (3,))
    assert EventKind.ROUND_VOID in {event.kind for event in harness.events}


def test_a_replacement_without_probe_is_passed_over_once_commits_are_closed() -> None:
    harness = opened(queue=(2, 3, 1), probe_mode=ProbeMode.AGGREGATOR)
    harness.block(harness.probe(2), harness.probe(1), *(harness.commit(actor) for actor in range(4)))
    assert harness.phase is Phase.REVEAL
    harness.block(harness.evidence(0, 2))
    assert harness.line == (1,)
