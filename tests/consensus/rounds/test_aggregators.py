"""Who may aggregate, and when: a head start apart, also in tasks that aren't contracts."""

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.rounds.duties import Aggregate
from bflnode.consensus.validators.leaders import HEAD_STARTS
from tests.consensus.harness import Harness, at_phase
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
