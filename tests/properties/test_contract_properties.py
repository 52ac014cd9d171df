"""Orders of several requesters on a real chain where people are silent, copy, judge at random or cancel.

Whatever happens: every task ends, money stays the same, nobody whose model was found goes unpaid, and each payout and
standing is found again from what is kept of it.
"""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bflnode.consensus.chain.task import Exclusion, SettledRound, TaskStatus
from bflnode.consensus.chain.terms import Election, Pay
from bflnode.consensus.chain.transaction import TaskAccept, TaskCancel, TaskPublish
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.payout_check import due_round, due_values, first_mismatch, stated_round, stated_values
from bflnode.consensus.economy.reputation import present_entry
from bflnode.consensus.economy.reputation_history import noted_tasks, steps
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import SETTLED, TASKS, running_rounds
from bflnode.consensus.state.task_tables import VALUATIONS
from bflnode.node.audit.payouts import account_for
from tests.consensus.economy.contract_harness import ORDER, TERMS, VALUED_TERMS, network, value_answers
from tests.consensus.harness import Harness, blob
from tests.properties.test_ledger_machine import ACTORS, ENDED, Unreliable

REQUESTERS = (3, 4)

BLOCKS = 3_000
"""Far more than the tasks of a test take with half of everybody silent."""


def order(random: Random, harness: Harness) -> None:
    """Have a requester order something, now and then, and cancel now and then."""
    actor = random.choice(REQUESTERS)
    changes = {"clients_min": random.randint(1, 4), "rounds": random.randint(1, 3)}
    terms = replace(random.choice((TERMS, VALUED_TERMS)), election=random.choice([*Election]), unseal_ms=60_000)
    specification = replace(ORDER, clients_start=4, validation_set=blob("samples"), **changes)
    body = TaskPublish(specification, terms)
    harness.offer(harness.sign(actor, body, nonce=harness.nonce(actor)))


def validators_and_requesters_act(random: Random, harness: Harness) -> None:
    """Most validators accept what is proposed; a requester may think better of it."""
    for task in open_tasks(harness.tree):
        if task.status is TaskStatus.PROPOSED:
            willing = [actor for actor in harness.validators if random.random() < 0.8]
            harness.offer(*(harness.sign(actor, TaskAccept(task.id)) for actor in willing))
        elif task.status is TaskStatus.VALUING:
            harness.task_id = task.id
            harness.offer(*(answer for answer in value_answers(harness) if random.random() < 0.5))
        elif task.terms is not None and random.random() < 0.01:
            actor = harness.actor(task.requester)
            harness.offer(harness.sign(actor, TaskCancel(task.id), nonce=harness.nonce(actor)))


def unpaid(settled: SettledRound, found: set[tuple[Hash, int, AccountId]]) -> list[int]:
    """Positions of clients whose new models were there, in any attempt, and that got nothing."""
    slot = settled.slot
    return [
        position
        for position, client in enumerate(settled.clients)
        if client.gross == 0
        and not client.is_unchanged
        and (
            (slot.task, slot.number, client.account) in found
            if settled.aggregation is None
            else client.revealed is not None and client.exclusion is Exclusion.NONE
        )
    ]


def assert_all_is_found_again(harness: Harness) -> None:
    """Payouts by the formulas, and the books of requesters by their tasks."""
    tree = harness.tree
    for task in account_for(harness.genesis, tree):
        assert task.refunded >= 0
        assert task.refunded == 0 or task.status in ("done", "cancelled", "valuing")
    for _, settled in SETTLED.scan(tree):
        task = TASKS.get(tree, settled.slot.task)
        assert task is not None
        assert first_mismatch(due_round(task.specification, task.terms, settled), stated_round(settled)) is None
    for key, _ in VALUATIONS.scan(tree):
        task = TASKS.get(tree, key)
        assert task is not None
        assert first_mismatch(due_values(tree, task), stated_values(tree, task)) is None
    for requester in (harness.account(actor) for actor in REQUESTERS):
        noted = noted_tasks(tree, requester)
        for account in (harness.account(actor) for actor in range(ACTORS)):
            assert not noted or steps(noted, account)[-1].entry == present_entry(tree, requester, account)


@settings(max_examples=3)
@given(seed=st.integers(0, 2**32))
@pytest.mark.slow
def test_every_order_ends_and_no_known_model_goes_unpaid(seed: int) -> None:
    random, harness = Random(seed), network(actors=ACTORS)
    before = money(harness.tree)
    actors, found = Unreliable(seed + 1, harness), set()
    for _ in range(5):
        order(random, harness)
    for _ in range(BLOCKS):
        if not any(task.terms for task in open_tasks(harness.tree)):
            break
        validators_and_requesters_act(random, harness)
        for current in running_rounds(harness.tree):
            harness.task_id, number = current.slot.task, current.slot.number
            available = (client.account for client in current.clients if client.was_available)
            found |= {(harness.task_id, number, account) for account in available}
        actors.play()

    contracts = [task for _, task in TASKS.scan(harness.tree) if task.terms is not None]
    assert contracts
    assert all((task.status in ENDED, task.escrow) == (True, 0) for task in contracts)
    assert money(harness.tree)["escrow"] == before["escrow"], "that of the genesis' own task"
    for task in contracts:
        records = [record for _, record in SETTLED.scan(harness.tree, task.id)]
        is_paid_now = task.terms is not None and task.terms.pay is Pay.BFLN
        assert not [
            record for record in records if unpaid(record, found) and (is_paid_now or record.aggregation is None)
        ]
    assert harness.replayed().root == harness.tree.root
    assert_all_is_found_again(harness)
