"""An account's history names the causes for which the ledger really credited it, or says that they are uncertain."""

from collections import Counter
from dataclasses import replace

import pytest

from bflnode.consensus.chain.transaction import Action, ActionKind, TaskCancel, TaskPublish
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.audit import statement
from bflnode.node.audit.refund_check import credited_refund, with_refund_check
from bflnode.node.audit.statement import task_statement
from bflnode.node.queries.transactions import account_transactions
from bflnode.storage.chain_store import ChainStore
from tests.consensus.deciding import RETIRE, decision
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, cancel, network, ordered, publish
from tests.node.audit.ledger_credits import PRICE, RandomChain, observe_credits
from tests.node.audit.test_statement import (
    IMPATIENT,
    cancelled,
    judged_by_half,
    never_accepted,
    row,
    statement_at,
    totals,
)
from tests.node.command_line import run
from tests.node.stored_homes import home_of, store_chain

PAY = "pay from task 1 (order)"


def history(store, state, account):
    entries, before = [], None
    while True:
        page = account_transactions(store, account, before, state, payments=True)
        entries += [*page["other_changes"], *page["transactions"]]
        if (before := page["before"]) is None:
            return entries


def cause(entry):
    if "category" in entry:
        return "refund" if entry["reason"].startswith("refund") else "pay", entry["task"]
    return ("released stake", None) if entry["reason"] == "released stake" else None


def check_block(entries, real, numbers):
    """Returns how many of the real credits were attributed. The others must be named by an uncertain entry."""
    claimed = Counter()
    for entry in filter(cause, entries):
        claimed[cause(entry)] += entry["change"]
    assert claimed <= real
    doubts = "".join(entry["reason"] for entry in entries if entry["reason"].startswith("uncertain: "))
    for kind, task in real - claimed:
        assert (kind if task is None else f"task {numbers[task]} (") in doubts or doubts.endswith(" more")
    assert not any(entry["reason"].startswith("other ") for entry in entries)
    return len(real) - len(real - claimed)


def compare(seed, folder, monkeypatch, *, blocks=120):
    ledger = observe_credits(monkeypatch)
    harness = RandomChain(seed).play(blocks)
    store_chain(harness, folder)
    numbers = {task.id.hex(): task.number for task in all_tasks(harness.tree)}
    with ChainStore.open(folder) as store:
        for base in (0, blocks // 2):
            if base:
                store.prune_blocks(base)
            state, attributed, total = store.history(store.load_state()), 0, 0
            for key in harness.keys:
                entries = history(store, state, key.account)
                assert sum(entry["change"] for entry in entries) == store.balance_at(key.account, blocks)
                for height in range(base + 1, blocks + 1):
                    real = +ledger.get(height, {}).get(key.account, Counter())
                    if real and not store.balance_at(key.account, height):
                        continue  # a key that this block replaced
                    attributed += check_block([one for one in entries if one["height"] == height], real, numbers)
                    total += len(real)
            assert base or attributed >= 0.7 * total > 0
            for task in all_tasks(state):
                stated = task_statement(harness.genesis, state, task)["refund"]
                found = credited_refund(store, state, task, stated)
                assert (found or (0, stated))[1] == stated


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(5, 25))])
def test_generated_histories_agree_with_the_ledger(seed, tmp_path, monkeypatch):
    compare(seed, tmp_path / "chain", monkeypatch)


def test_stake_that_equals_an_earlier_payout_is_not_pay(tmp_path):
    harness = judged_by_half()
    own = row(statement_at(home_of(tmp_path / "before", harness)), harness, 1)
    amount = own["contribution_pay"] + own["evaluation_fee"]
    harness.block(harness.bond(1, amount))
    harness.block(harness.unbond(1, amount))
    harness.wait(61_000)
    found = totals(home_of(tmp_path / "after", harness), harness, 1)
    assert (found[PAY], found["released stake"]) == (own["total"], amount)


def test_pay_and_stake_in_one_block_are_uncertain(tmp_path):
    harness = ordered(IMPATIENT, rounds=1)
    harness.play_round()
    harness.block(harness.unbond(1, 1))
    harness.wait(60_000)
    home = home_of(tmp_path / "home", harness)
    own, found = row(statement_at(home), harness, 1), totals(home, harness, 1)
    assert found["uncertain: released stake or contribution pay for task 1 (order)"] == own["contribution_pay"] + 1
    assert found[PAY] == own["total"] - own["contribution_pay"]


def test_a_refund_that_equals_the_publishing_price_is_listed(tmp_path):
    harness = network()
    first, nonce = publish(harness, rounds=1, reward=PRICE), harness.nonce(REQUESTER)
    harness.block(
        harness.sign(REQUESTER, TaskCancel(first), nonce=nonce),
        harness.sign(REQUESTER, TaskPublish(ORDER, TERMS), nonce=nonce + 1),
    )
    found = totals(home_of(tmp_path / "home", harness), harness, REQUESTER)
    assert found["refund from task 1 (order)"] == PRICE
    assert found["publishing price, paid to the admission pool"] == -2 * PRICE


def test_a_site_that_leaves_an_ended_task_does_not_turn_its_refund_into_stake(tmp_path):
    harness = ordered(rounds=3)
    cancel(harness)
    harness.play_round()
    harness.block(harness.leave(0))
    assert totals(home_of(tmp_path / "home", harness), harness, REQUESTER)["refund from task 1 (order)"] == 20 * TOKEN


def test_an_offered_stake_is_not_a_credit_of_another_kind(tmp_path):
    harness = network(actors=5)
    harness.block(decision(harness, RETIRE))
    harness.block(decision(harness, Action(ActionKind.OFFER_STAKE, harness.account(4), 12)))
    harness.block(harness.bond(4, 12))
    found = totals(home_of(tmp_path / "home", harness), harness, 4)
    assert (found["bonded as stake"], found["stake offered by a decision"]) == (-12, 12)


def completed():
    harness = ordered(rounds=1)
    harness.play_round()
    return harness


def withdrawn():
    harness = network()
    publish(harness)
    cancel(harness)
    return harness


@pytest.mark.parametrize(
    ("scenario", "refund"), [(completed, 0), (cancelled, 20), (never_accepted, 20), (withdrawn, 20)]
)
def test_a_statement_says_if_its_refund_was_not_credited(scenario, refund, tmp_path):
    """The stored task claims one more round, so the remainder of its deposit is too high."""
    harness = scenario()
    home = home_of(tmp_path / "home", harness)
    assert not any("Warning" in note for note in statement_at(home)["notes"])
    wrong = replace(harness.task.specification, rounds=harness.task.specification.rounds + 1)
    with ChainStore.open(home.chain) as store:
        state, task = store.history(store.load_state()), replace(harness.task, specification=wrong)
        checked = with_refund_check(store, state, task, task_statement(harness.genesis, state, task))
    stated = f"Warning: this statement leaves a refund of {refund + 10}.000000 tokens"
    assert checked["notes"][-1].startswith(f"{stated}, but the requester's balance shows {refund}.000000 in block ")


def test_the_command_shows_a_refund_that_was_not_credited(tmp_path, monkeypatch):
    """A fault in the sums is hidden by the remainder, but not by the balance."""
    home, sums = home_of(tmp_path / "home", completed()), statement.pay_sums
    monkeypatch.setattr(statement, "pay_sums", lambda *arguments: (0, *sums(*arguments)[1:]))
    shown = " ".join(run("reward", "--task", 1, "--home", home.root).stdout.split())
    assert "but the requester's balance shows 0.000000 in block" in shown
