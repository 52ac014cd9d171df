"""`tx list` explains an account's balance, however long ago it changed."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.transaction import Action, ActionKind, TaskPublish
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN
from bflnode.node.audit import account_history
from bflnode.node.cli.chain import transaction_list
from bflnode.node.queries import transactions
from bflnode.storage.chain_store import ChainStore
from tests.consensus.deciding import decision, grant
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, ordered
from tests.consensus.rounds.screening.test_verdicts import FOUR
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

IDLE_BLOCKS = 12


@pytest.fixture(scope="module")
def harness():
    """A published task with one settled round, then payments in both directions, and idle blocks."""
    harness = ordered(TERMS, FOUR, rounds=3)
    harness.play_round()
    harness.block(
        harness.transfer(0, harness.account(1), 250_000, fee=7), harness.transfer(1, harness.account(0), 250_007)
    )
    harness.block(harness.bond(0, 1000))
    harness.block(harness.unbond(0, 1000))
    harness.block(decision(harness, Action(ActionKind.RETIRE_ADMISSION), grant(harness, 0, 3 * TOKEN)))
    for _ in range(IDLE_BLOCKS):
        harness.block()
    return harness


@pytest.fixture(scope="module")
def home(harness, tmp_path_factory):
    return home_of(tmp_path_factory.mktemp("list") / "home", harness)


def listing(home, *arguments):
    return read("tx", "list", *arguments, "--home", home.root)


def rows(answer):
    return [(entry["counterpart"], entry["change"], entry["reason"]) for entry in answer["entries"]]


def test_entries_have_counterpart_amount_and_reason(home, harness):
    other, requester = (account_text(harness.account(actor)) for actor in (1, REQUESTER))
    [paid] = (one.gross - one.fee for one in harness.settled(1).clients if one.account == harness.account(0))
    found = rows(listing(home))
    assert found[:3] == [
        (None, 3 * TOKEN, "grant by decision 1"),
        (None, 0, "began to unbond 0.001000 tokens"),
        (None, -1000, "bonded as stake"),
    ]
    assert (other, 250_007, "transfer received") in found
    assert (other, -250_007, "transfer sent") in found
    assert (requester, paid, f"pay for training round 1 of task {harness.task.number} (order)") in found


def test_a_requester_sees_the_escrow_and_the_price(home, harness):
    [body] = (one.body for block in harness.blocks for one in block.transactions if isinstance(one.body, TaskPublish))
    found = rows(listing(home, account_text(harness.account(REQUESTER))))
    assert (None, -3 * body.specification.reward, f"escrow for task {harness.task.number} (order)") in found
    assert (None, -TOKEN // 10, "publishing price, paid to the admission pool") in found


@pytest.mark.parametrize("flags", [(), ("--all",)])
def test_the_pages_have_each_entry_once_and_add_up_to_the_balance(home, harness, monkeypatch, flags):
    whole = listing(home, "--count", 1000, *flags)
    monkeypatch.setattr(transactions, "PAGE_SIZE", 3)
    pages = [listing(home, "--count", 2, *flags)]
    while before := pages[-1]["before"]:
        pages.append(listing(home, "--count", 2, "--before", before, *flags))
    assert len(pages) > 2
    assert [entry for page in pages for entry in page["entries"]] == whole["entries"]
    assert sum(entry["change"] for entry in whole["entries"]) == whole["balance"] == harness.balance(0)
    assert any(entry["kind"] == "COMMIT" for entry in whole["entries"]) == bool(flags)


def test_payments_are_found_without_reading_the_blocks_in_between(home, harness, monkeypatch):
    monkeypatch.setattr(transactions, "SEARCHED_BLOCKS", 2)
    monkeypatch.setattr(transaction_list, "MAX_EMPTY_PAGES", 2)
    assert listing(home)["entries"][-1]["reason"] == "balance in the genesis"
    searched = listing(home, "--all")
    assert (searched["entries"], searched["before"]) == ([], harness.height - 3)


def test_a_pruned_chain_begins_with_the_balance_before_its_first_block(harness, tmp_path):
    home = home_of(tmp_path / "home", harness)
    with ChainStore.open(home.chain) as store:
        store.prune_blocks(harness.height - IDLE_BLOCKS - 1)
    assert rows(listing(home)) == [
        (None, 3 * TOKEN, "grant by decision 1"),
        (None, harness.balance(0) - 3 * TOKEN, "balance before this node's first block"),
    ]


def test_a_tasks_name_stays_text(home, harness, monkeypatch):
    task = replace(harness.task, specification=replace(harness.task.specification, name="a\x1b[2J\nb"))
    monkeypatch.setattr(account_history, "TASKS", type("Tasks", (), {"get": lambda *_: task}))
    shown = run("tx", "list", "--home", home.root).stdout
    assert "(a?[2J?b)" in shown
    assert "+3.000000" in shown


def test_options_of_the_list_are_refused_with_an_id(home):
    assert "are for `bflnode tx list`" in complaint(run("tx", "5f0c", "--count", 3, "--home", home.root), 2)
