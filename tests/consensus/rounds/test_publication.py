"""Tasks as contracts on the ledger: how one is ordered, accepted, run, paid and ended."""

from dataclasses import replace
from typing import Any

import pytest

from bflnode.consensus.chain.task import MAX_PROPOSED_MS, Phase, TaskStatus
from bflnode.consensus.chain.terms import Election
from bflnode.consensus.chain.transaction import Fault, TaskAccept, TaskCancel, TaskPublish, TaskUnseal
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import TOKEN, BlobId
from bflnode.consensus.economy.payout_check import due_round, first_mismatch, stated_round
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.rounds.cacc_packing_queue import packing_queue
from bflnode.consensus.rounds.duties import UnsealData
from bflnode.consensus.rounds.publication import PUBLISHING_PRICE, publishing_price
from bflnode.consensus.state.tables import TASKS, current_round
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, TASK_QUEUES, VALUING, ShapleyValue
from tests.consensus.economy.contract_harness import (
    KEY,
    ORDER,
    REQUESTER,
    TERMS,
    VALUED_TERMS,
    accept,
    cancel,
    network,
    ordered,
    publish,
    value_answers,
)
from tests.consensus.setups import DEADLINES, START_MS

COST = ORDER.rounds * ORDER.reward


def test_a_published_task_is_paid_for_accepted_learnt_and_done() -> None:
    harness = network()
    harness.registers = False
    before = harness.balance(REQUESTER)
    publish(harness)
    assert (harness.task.status, harness.balance(REQUESTER)) == (TaskStatus.PROPOSED, before - COST - PUBLISHING_PRICE)
    accept(harness, 0, 1)
    assert harness.task.status is TaskStatus.PROPOSED
    accept(harness, 2)
    assert harness.task.status is TaskStatus.REGISTRATION

    harness.block(*(harness.register(actor, task=harness.task_id) for actor in (0, 1, 2)))
    settled = [harness.play_round(), harness.play_round()]

    assert (harness.task.status, harness.task.escrow) == (TaskStatus.DONE, 0)
    assert (
        sum(client.gross for record in settled for client in record.clients)
        + sum(record.aggregator_income - sum(client.fee for client in record.clients) for record in settled)
        == COST
    )
    assert all(len(record.aggregation.outputs) == 3 for record in settled if record.aggregation)
    assert harness.task not in open_tasks(harness.tree)


def test_what_nobody_accepts_in_time_is_refunded() -> None:
    harness = network()
    before = harness.balance(REQUESTER)
    publish(harness)
    for _ in range(DEADLINES.registration_ms // 30_000 + 1):
        harness.wait(30_000)
    assert (harness.task.status, harness.balance(REQUESTER)) == (TaskStatus.CANCELLED, before - PUBLISHING_PRICE)


def test_what_nobody_accepts_holds_its_place_for_a_day_at_most() -> None:
    harness = network()
    publish(harness, deadlines=replace(DEADLINES, registration_ms=30 * MAX_PROPOSED_MS))
    while harness.now_ms - START_MS < MAX_PROPOSED_MS:
        assert harness.task.status is TaskStatus.PROPOSED
        harness.wait(3_600_000)
    assert harness.task.status is TaskStatus.CANCELLED


def test_a_chain_of_an_earlier_edition_has_no_contracts() -> None:
    harness = network(edition=1)
    order = harness.sign(REQUESTER, TaskPublish(ORDER, TERMS), nonce=0)
    assert harness.rejection(order).reason is Reason.UNSUPPORTED


@pytest.mark.parametrize("changes", [{"schema": BlobId(bytes(range(32)))}, {"epsilon_milli": 2_000}])
def test_contracts_about_tables_need_the_third_edition(changes: dict[str, Any]) -> None:
    terms = replace(TERMS, **changes)
    harness = network(edition=2)
    order = harness.sign(REQUESTER, TaskPublish(ORDER, terms), nonce=0)
    assert harness.rejection(order).reason is Reason.UNSUPPORTED

    later = network(edition=3)
    publish(later, terms)
    assert later.task.terms == terms


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"clients_min": 9, "clients_start": 4}, "specification.clients_min"),
        ({"probe_set": bytes(32)}, "specification.probe_set"),
        ({"deadlines": replace(DEADLINES, reveal_ms=1)}, "specification.deadlines.reveal_ms"),
        ({"deadlines": replace(DEADLINES, available_ms=1)}, "specification.deadlines.available_ms"),
        ({"model_bytes": 2**28}, "specification.deadlines.available_ms"),
    ],
)
def test_an_order_that_contradicts_itself_is_refused_with_the_remedy(changes: dict[str, Any], field: str) -> None:
    harness = network()
    order = harness.sign(REQUESTER, TaskPublish(replace(ORDER, **changes), TERMS), nonce=0)
    rejection = harness.rejection(order)
    assert (rejection.reason, rejection.values["field"]) == (Reason.MALFORMED, field)
    assert rejection.values["advice"]


def test_a_requester_has_four_open_tasks_at_most_and_each_eight_double_the_price() -> None:
    harness = network(actors=8)
    for actor in (4, 4, 4, 4, 5, 5, 5):
        publish(harness, actor=actor)
    assert publishing_price(harness.tree) == PUBLISHING_PRICE
    publish(harness, actor=5)
    assert publishing_price(harness.tree) == 2 * PUBLISHING_PRICE
    fifth = harness.sign(4, TaskPublish(ORDER, TERMS), nonce=harness.nonce(4))
    assert harness.rejection(fifth).reason is Reason.LIMIT


def test_only_validators_accept_and_each_once() -> None:
    harness = network(actors=5)
    publish(harness)
    accept(harness, 0)
    assert harness.rejection(harness.sign(0, TaskAccept(harness.task_id))).reason is Reason.DUPLICATE
    assert harness.rejection(harness.sign(4, TaskAccept(harness.task_id))).reason is Reason.UNKNOWN_VALIDATOR


def test_who_is_no_validator_any_more_has_not_accepted() -> None:
    """Else one stake after the other could accept until no node can read the task."""
    harness = network(actors=6)
    publish(harness)
    for actor in (4, 5):
        harness.block(harness.bond(actor, 1))
        accept(harness, actor)
        assert harness.task.accepted == (harness.account(actor),)
        harness.block(harness.unbond(actor, 1))


def test_a_task_opens_once_all_validators_that_are_left_have_accepted() -> None:
    harness = network(actors=6)
    harness.registers = False
    publish(harness)
    accept(harness, 0, 1)
    for actor in (2, 3):
        harness.block(harness.unbond(actor, 10))
    harness.step((0,))
    assert harness.task.status is TaskStatus.REGISTRATION


def test_a_contracts_packing_queue_has_validators_alone_and_goes_with_it() -> None:
    """Else one stake after the other could enter it until no node can read the queue."""
    friends = (4, 5, 6)
    harness = network(actors=7)
    harness.registers = False
    publish(harness, rounds=3, clusters=3)
    accept(harness)
    harness.block(*(harness.bond(actor, 1) for actor in friends))
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in friends))
    harness.labels = (0, 1, 2)
    harness.play_round()
    assert len(packing_queue(harness.tree, harness.task)) == 3
    harness.block(*(harness.unbond(actor, 1) for actor in friends))
    harness.play_round()
    assert packing_queue(harness.tree, harness.task) == ()
    harness.play_round()
    assert harness.task.status is TaskStatus.DONE
    assert TASK_QUEUES.get(harness.tree, harness.task_id) is None


def test_a_cancelled_task_pays_the_round_that_runs_and_refunds_the_rest() -> None:
    harness = ordered()
    before = harness.balance(REQUESTER)
    harness.play_to(Phase.REVEAL)
    cancel(harness)
    assert harness.task.status is TaskStatus.RUNNING
    harness.play_round()
    assert (harness.task.status, harness.balance(REQUESTER)) == (TaskStatus.CANCELLED, before + ORDER.reward)


def test_nobody_cancels_another_ones_task() -> None:
    harness = ordered()
    order = harness.sign(0, TaskCancel(harness.task_id), nonce=harness.nonce(0))
    assert harness.rejection(order).reason is Reason.NOT_REQUESTER


def test_a_silent_friend_of_the_requester_voids_no_round_whose_models_are_known() -> None:
    """Once models are revealed a learning round can't end unpaid."""
    harness = ordered(clients=(0, 1, 2, 3), clients_min=4, clients_start=4)
    balances = [harness.balance(actor) for actor in range(3)]
    harness.play_to(Phase.REVEAL)
    settled = harness.play_round(actors=(0, 1, 2))
    assert len(settled.included) == 3
    assert all(harness.balance(actor) > before for actor, before in enumerate(balances))


def test_who_revealed_is_paid_even_if_nobody_ever_aggregates() -> None:
    harness = ordered()
    before = [harness.balance(actor) for actor in range(4)]
    harness.play_to(Phase.AGGREGATE)
    commitments = [client.committed for client in harness.round.clients]
    while current_round(harness.tree) is not None:
        if harness.phase is Phase.AGGREGATE:
            harness.wait_until_due()
        else:
            assert harness.phase is Phase.AVAILABLE
            assert [client.committed for client in harness.round.clients] == commitments
            harness.step()
    each = ORDER.reward // 3
    assert [harness.balance(actor) - old for actor, old in enumerate(before)] == [each, each, each, COST - 3 * each]
    assert harness.task.status is TaskStatus.CANCELLED
    assert [client.gross for client in harness.settled(1).clients] == [each] * 3


def test_who_revealed_is_paid_although_the_committee_has_no_time_to_find_the_models() -> None:
    """The requester chooses how long that takes, and could fetch them afterwards."""
    harness = ordered()
    harness.play_to(Phase.AVAILABLE)
    while current_round(harness.tree) is not None:
        harness.block(*(harness.available(actor, ()) for actor in harness.validators))
    assert [client.gross for client in harness.settled(1).clients] == [ORDER.reward // 3] * 3


def test_the_audit_of_a_round_whose_reward_is_too_small_to_share_finds_nothing_wrong() -> None:
    harness = ordered(reward=2)
    harness.play_to(Phase.AGGREGATE)
    while current_round(harness.tree) is not None:
        if harness.phase is Phase.AGGREGATE:
            harness.wait_until_due()
        else:
            harness.step()
    task, settled = harness.task, harness.settled(1)
    assert first_mismatch(due_round(task.specification, task.terms, settled), stated_round(settled)) is None


@pytest.mark.parametrize("election", Election)
def test_a_dead_aggregator_costs_a_head_start(election: Election) -> None:
    harness = ordered(replace(TERMS, election=election))
    harness.play_to(Phase.AGGREGATE)
    places = [harness.actor(account) for account in harness.round.places]
    second = harness.aggregate(places[1])
    rejection = harness.rejection(second)
    assert (type(rejection), rejection.reason) == (Premature, Reason.NOT_AGGREGATOR)
    opened_ms = harness.now_ms
    harness.wait(TERMS.head_start_ms)
    harness.block(second)
    assert (harness.phase, harness.now_ms - opened_ms) == (Phase.ATTEST, TERMS.head_start_ms + 100)


def test_a_proposer_that_sets_its_clock_ahead_ends_no_head_start_for_its_own_result() -> None:
    harness = ordered()
    harness.play_to(Phase.AGGREGATE)
    second = harness.aggregate(harness.actor(harness.round.places[1]))
    assert harness.offer(second, after_ms=TERMS.head_start_ms) == ()
    assert harness.offer(second) == (second,)


def test_of_several_results_in_one_block_the_first_place_counts() -> None:
    harness = ordered(replace(TERMS, election=Election.RACE))
    harness.play_to(Phase.AGGREGATE)
    places = [harness.actor(account) for account in harness.round.places]
    harness.wait(4 * TERMS.head_start_ms)
    harness.block(harness.aggregate(places[2]), harness.aggregate(places[0]))
    aggregation = harness.round.aggregation
    assert aggregation is not None
    assert aggregation.aggregator == harness.account(places[0])


def test_an_aggregation_attested_as_bad_passes_the_job_on() -> None:
    harness = ordered()
    harness.play_to(Phase.AGGREGATE)
    first = harness.round.aggregator
    harness.block(harness.aggregate())
    harness.block(*(harness.attest(actor, Fault.MATRIX_MISMATCH) for actor in range(4)))
    assert harness.phase is Phase.AGGREGATE
    assert first not in harness.round.places
    harness.play_round()
    assert harness.settled(1).aggregation is not None


def test_tasks_take_turns_by_the_time_that_their_requesters_have_used() -> None:
    harness = network(actors=6, edition=3)
    harness.registers = False
    tasks = [publish(harness, actor=actor, rounds=3) for actor in (4, 4, 5)]
    for task in tasks:
        harness.task_id = task
        accept(harness)
    for actor in (0, 1, 2):
        for task in tasks:
            harness.block(harness.register(actor, task=task))
    order = []
    for _ in range(9):
        harness.task_id = harness.round.slot.task
        order.append(tasks.index(harness.task_id))
        harness.play_round()
    assert order == [0, 2, 2, 1, 2, 0, 1, 0, 1], "who orders one model has as much time as who orders two"


def test_a_client_that_breaks_three_commitments_leaves_and_cannot_come_back() -> None:
    harness = ordered(clients=(0, 1, 2, 3), rounds=5, clients_min=2)
    for _ in range(3):
        harness.play_to(Phase.REVEAL)
        harness.play_round(actors=(0, 1, 2))
    assert harness.participant(3).is_leaving
    again = harness.register(3, task=harness.task_id)
    assert harness.rejection(again).reason is Reason.BARRED


def test_money_is_the_same_whatever_becomes_of_a_task() -> None:
    harness = ordered(reward=7 * TOKEN + 3)
    harness.play_round()
    cancel(harness)
    harness.play_round()
    task = TASKS.get(harness.tree, harness.task_id)
    assert task is not None
    assert task.escrow == 0
    with pytest.raises(Rejection):
        cancel(harness)


def test_a_task_paid_by_worth_keeps_its_part_until_the_models_are_valued() -> None:
    harness = ordered(VALUED_TERMS)
    before = [harness.balance(actor) for actor in range(4)]
    harness.play_round()
    harness.play_round()
    reserved = ORDER.rounds * ORDER.reward * 7 // 10
    assert (harness.task.status, harness.task.escrow) == (TaskStatus.VALUING, reserved)
    while harness.task.status is TaskStatus.VALUING:
        harness.offer(*value_answers(harness))
    assert (harness.task.status, harness.task.escrow) == (TaskStatus.DONE, 0)
    gained = [harness.balance(actor) - old for actor, old in enumerate(before)]
    assert sum(gained) == COST, "the requester gets nothing back, whoever is the centre"
    paid = [SHAPLEY_VALUES.get(harness.tree, harness.task_id + harness.account(actor)) for actor in (0, 1, 2)]
    values = [entry.value for entry in paid if entry is not None]
    assert values == [2 * 1_000, 2 * 2_000, 2 * 4_000]


def test_other_tasks_learn_while_one_is_valued_and_its_deadlines_need_blocks() -> None:
    harness = ordered(VALUED_TERMS, rounds=1)
    harness.play_round()
    valued = harness.task_id
    publish(harness, actor=0)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in (0, 1, 2)))
    harness.play_round()
    for _ in range(20_000):
        due_ms = next_deadline_ms(harness.genesis, harness.tree)
        if due_ms is None or not VALUING.get(harness.tree):
            break
        harness.wait(due_ms - harness.now_ms)
    harness.task_id = valued
    assert harness.task.status is TaskStatus.DONE
    each = [SHAPLEY_VALUES.get(harness.tree, valued + harness.account(actor)) for actor in (0, 1, 2)]
    assert each == [ShapleyValue(0, ORDER.reward * 7 // 10 // 3)] * 3, "without a key by rounds"


def test_a_key_that_comes_before_learning_is_over_is_kept_for_its_requester_alone() -> None:
    """Whoever knows the key could else fill all places for early transactions."""
    harness = ordered(VALUED_TERMS)
    kinds = [harness.refusal(harness.sign(actor, TaskUnseal(harness.task_id, KEY)))[0] for actor in (REQUESTER, 0)]
    assert kinds == [Premature, Rejection]


def test_a_requester_owes_the_key_of_its_validation_set_once_the_last_learning_round_is_over() -> None:
    harness = ordered(VALUED_TERMS, rounds=2)
    while harness.task.status is TaskStatus.RUNNING:
        assert not any(isinstance(duty, UnsealData) for duty in harness.duties(REQUESTER))
        harness.step()
    assert harness.task.status is TaskStatus.VALUING
    assert harness.duties(REQUESTER) == (UnsealData(harness.task_id, VALUED_TERMS.seal),)
