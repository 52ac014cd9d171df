"""Who may aggregate, and when: a head start apart, also in tasks that aren't contracts."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import MAX_PLACES, Candidate, Phase, TaskStatus
from bflnode.consensus.chain.terms import Election
from bflnode.consensus.chain.transaction import Fault
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.rounds.aggregator_race import race_weight
from bflnode.consensus.rounds.duties import Aggregate
from bflnode.consensus.validators.leaders import HEAD_STARTS, draw_aggregators
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.harness import Harness, at_phase, opened
from tests.consensus.setups import DEADLINES

HEAD_START_MS = DEADLINES.aggregate_ms // HEAD_STARTS


def aggregating(harness: Harness) -> list[int]:
    """The actors that owe an aggregation."""
    return [actor for actor in range(4) if any(isinstance(duty, Aggregate) for duty in harness.duties(actor))]


def test_a_replacement_aggregates_and_leads_a_head_start_later_and_the_dead_one_leaves_the_queue() -> None:
    harness = at_phase(Phase.AGGREGATE, queue=(2, 3, 1))
    opened_ms = harness.now_ms
    assert (aggregating(harness), harness.context().proposer) == ([2], harness.account(2))
    harness.wait(HEAD_START_MS)
    assert (aggregating(harness), harness.context().proposer) == ([2, 3], harness.account(3))
    harness.block(harness.aggregate(3))
    assert (harness.phase, harness.now_ms - opened_ms) == (Phase.ATTEST, HEAD_START_MS + 100)
    assert harness.queue == (3, 1)


def test_a_late_aggregator_still_counts_until_another_one_was_quicker() -> None:
    harness = at_phase(Phase.AGGREGATE, queue=(2, 3, 1))
    harness.wait(2 * HEAD_START_MS)
    harness.block(harness.aggregate(2))
    assert harness.phase is Phase.ATTEST
    assert harness.queue == (2, 3, 1), "the queue changes with the settled round"


def test_an_attempt_that_nobody_aggregates_is_void_and_takes_all_of_them_out_of_the_queue() -> None:
    harness = at_phase(Phase.AGGREGATE, queue=(2, 3, 1))
    harness.wait_until_due()
    assert (harness.phase, harness.slot.attempt, harness.queue) == (Phase.COMMIT, 1, ())


@pytest.mark.parametrize("phase", [Phase.AGGREGATE, Phase.ATTEST])
@pytest.mark.parametrize(("edition", "factors"), [(7, [1, 1, 1, 1]), (8, [1, 2, 4, 8])])
@pytest.mark.parametrize("begin", [opened, ordered])
def test_each_void_attempt_doubles_the_time_to_compute_and_the_task_still_ends(begin, edition, factors, phase) -> None:
    harness, found_ms = begin(edition=edition), []
    for attempt in range(4):
        harness.play_to(phase)
        found_ms.append(harness.round.deadline_ms - harness.round.clock_ms)
        while harness.phase is phase and harness.slot.attempt == attempt:
            harness.wait_until_due()
    first_ms = DEADLINES.aggregate_ms if phase is Phase.AGGREGATE else DEADLINES.attest_ms
    assert (found_ms, harness.task.status) == ([factor * first_ms for factor in factors], TaskStatus.CANCELLED)


def test_a_retry_keeps_the_failover_delay_and_the_next_round_has_the_first_deadline() -> None:
    harness = at_phase(Phase.AGGREGATE)
    harness.wait_until_due()
    harness.play_to(Phase.AGGREGATE)
    harness.wait(HEAD_START_MS)
    assert (harness.slot.attempt, len(aggregating(harness))) == (1, 2)
    harness.block(harness.aggregate())
    harness.play_round()
    harness.play_to(Phase.AGGREGATE)
    assert harness.round.deadline_ms - harness.round.clock_ms == DEADLINES.aggregate_ms


def test_a_round_keeps_its_election_also_after_a_candidate_has_failed() -> None:
    harness = at_phase(Phase.ATTEST, queue=(2, 3))
    drawn = harness.round.places[2]
    harness.block(*(harness.attest(actor, Fault.MATRIX_MISMATCH) for actor in harness.validators))
    assert harness.play_round().candidates == (
        Candidate(harness.account(2), 10, is_queued=True),
        Candidate(harness.account(3), 10, is_queued=True),
        Candidate(drawn, 10),
    )


def test_a_race_records_the_stakes_that_its_draw_used() -> None:
    """A stake that changes during a round counts only from the round after the next."""
    harness = ordered(replace(TERMS, election=Election.RACE), rounds=3)
    harness.block(harness.bond(1, TOKEN))
    for stake in (10, 10 + TOKEN):
        harness.play_round()
        current = harness.round
        weights = (Validator(one.account, race_weight(one.stake, one.standing)) for one in current.candidates)
        racers = ValidatorSet(tuple(sorted(weights, key=lambda entry: entry.account)))
        redrawn = draw_aggregators((), racers, harness.task.beacon, current.slot, (), length=MAX_PLACES)
        assert redrawn == current.places
        assert Candidate(harness.account(1), stake, standing=2000) in current.candidates


def test_edition_7_records_no_election() -> None:
    harness = at_phase(Phase.ATTEST, edition=7)
    assert (harness.round.candidates, harness.play_round().candidates) == ((), ())
