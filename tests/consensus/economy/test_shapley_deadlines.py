"""Contracts paid by worth that nobody helps to value: deadlines alone end them, and all of their money is paid."""

from dataclasses import replace

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import WHOLE, seal_of
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from tests.consensus.harness import SEAL_KEY, Harness, blob

from .contract_harness import ORDER, REQUESTER, cancel, ordered
from .ended import QUICK_TERMS

TERMS = replace(QUICK_TERMS, seal=seal_of(SEAL_KEY))
COST = ORDER.rounds * ORDER.reward


def wait_for_deadlines(harness: Harness) -> int:
    """Make blocks only when deadlines ask for them, until the task has ended; say how many it took."""
    blocks = 0
    while harness.task.status is TaskStatus.VALUING:
        due_ms = next_deadline_ms(harness.genesis, harness.tree)
        assert due_ms is not None
        harness.wait(due_ms - harness.now_ms)
        blocks += 1
    return blocks


def test_without_a_key_a_contract_ends_by_itself_and_its_clients_are_paid_alike() -> None:
    harness = ordered(TERMS, validation_set=blob("sealed"))
    before = harness.balance(REQUESTER)
    for _ in range(ORDER.rounds):
        harness.play_round()
    assert wait_for_deadlines(harness) < 10
    assert harness.task.status is TaskStatus.DONE
    worths = [SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(actor)) for actor in range(3)]
    assert {worth.amount for worth in worths if worth} == {COST * 7_000 // WHOLE // 3}
    assert harness.balance(REQUESTER) - before < COST // 10, "it gets an aggregator's part at most"


def test_a_round_that_nobody_aggregated_counts_for_nobody_when_the_others_are_paid() -> None:
    """Whose model was there has been paid for it already."""
    harness = ordered(TERMS, validation_set=blob("sealed"))
    harness.play_round()
    harness.play_to(Phase.AVAILABLE)
    while harness.phase is not None:
        if harness.phase is Phase.AVAILABLE:
            harness.block(*(harness.available(actor, (0,)) for actor in harness.validators))
        else:
            harness.wait_until_due()
    assert harness.settled(2).clients[0].gross == ORDER.reward * 9 // 10
    wait_for_deadlines(harness)
    assert len({worth.amount for _, worth in SHAPLEY_VALUES.scan(harness.tree, harness.task_id)}) == 1


def test_a_cancelled_contract_pays_for_what_it_has_learned_and_refunds_the_rest() -> None:
    harness = ordered(TERMS, validation_set=blob("sealed"), rounds=5)
    harness.play_round()
    cancel(harness)
    before = harness.balance(REQUESTER)
    harness.play_round()
    assert harness.task.status is TaskStatus.VALUING
    assert harness.balance(REQUESTER) >= before + 3 * ORDER.reward
    wait_for_deadlines(harness)
    assert (harness.task.status, harness.task.escrow) == (TaskStatus.CANCELLED, 0)
