"""The audit finds every payout right as it was paid, and names the one of which somebody has changed a number."""

import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

import plyvel
import pytest

from bflnode.consensus.chain.task import SettledRound, TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.records import Record
from bflnode.consensus.economy.payout_check import due_round, due_values, first_mismatch, stated_round, stated_values
from bflnode.consensus.economy.shapley import packed, unpacked
from bflnode.consensus.state.tables import SETTLED, TASKS, settled_key
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, ShapleyEvaluation
from bflnode.consensus.state.tree import StateReader, StateTree, StateView, Table
from bflnode.node.audit.payouts import PayoutAudit, audit_payouts
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import Home
from bflnode.storage.chain_store import ChainStore
from tests.consensus.economy.contract_harness import ORDER, VALUED_TERMS, accept, cancel, ordered, publish
from tests.consensus.harness import Harness
from tests.consensus.old_tasks import upgrade
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

RecordType = TypeVar("RecordType", bound=Record)


@pytest.fixture(scope="module")
def valued() -> Harness:
    """A contract that was learned, valued and paid."""
    harness = ordered(VALUED_TERMS)
    for _ in range(ORDER.rounds):
        harness.play_round()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    return harness


@pytest.fixture(scope="module")
def valued_home(valued: Harness, tmp_path_factory: pytest.TempPathFactory) -> Home:
    return home_of(tmp_path_factory.mktemp("valued") / "home", valued)


@pytest.fixture
def home(valued_home: Home, tmp_path: Path) -> Home:
    return Home(Path(shutil.copytree(valued_home.root, tmp_path / "home")))


def audit(home: Home) -> PayoutAudit:
    with open_store(home, is_state_checked=False) as store:
        return audit_payouts(store)


def change(home: Home, table: Table[RecordType], key: bytes, changed: Callable[[RecordType], RecordType]) -> None:
    """Change a record of the stored state, as somebody who can write the disk would."""
    with ChainStore.open(home.chain) as store:
        view = StateView(store.load_state())
    record = table.get(view, key)
    assert record is not None
    table.put(view, key, changed(record))
    database = plyvel.DB(str(home.chain))
    for place, value in view.changes.items():
        database.put(b"s" + place, value)
    database.close()


def first_client(**numbers: int) -> Callable[[SettledRound], SettledRound]:
    """Adds to numbers of a learning round's first client."""

    def changed(settled: SettledRound) -> SettledRound:
        client, *others = settled.clients
        more = {name: getattr(client, name) + number for name, number in numbers.items()}
        return replace(settled, clients=(replace(client, **more), *others))

    return changed


def other_loss(valuation: ShapleyEvaluation) -> ShapleyEvaluation:
    first, *others = unpacked(valuation.losses)
    return replace(valuation, losses=packed([first + 1, *others]))


def test_every_payout_of_a_valued_task_is_right_and_its_money_adds_up(home: Home) -> None:
    found = audit(home)
    assert (found.verification.fault, found.payouts) == (None, ORDER.rounds + 1)
    genesis_task, order = found.tasks
    assert genesis_task.funded == genesis_task.held > 0, "it never began"
    assert (order.funded, order.rounds) == (ORDER.rounds * ORDER.reward, ORDER.rounds)
    assert (order.refunded, order.held) == (0, 0)
    assert order.clients + order.aggregators + order.worth + order.centre == order.funded


def test_what_a_cancelled_task_gave_back_is_known(tmp_path: Path) -> None:
    harness = ordered(rounds=5)
    harness.play_round()
    before = harness.balance(3)
    cancel(harness)
    harness.play_round()
    (_, order) = audit(home_of(tmp_path / "home", harness)).tasks
    assert (order.status, order.rounds) == ("cancelled", 2)
    assert order.refunded == 3 * ORDER.reward == harness.balance(3) - before


@pytest.mark.parametrize(
    ("changed", "name"),
    [
        (first_client(gross=1), "share of "),
        (first_client(fee=1), "fee of "),
        (first_client(standing=1), "standing of "),
        (lambda settled: replace(settled, aggregator_income=settled.aggregator_income + 1), "income of the aggregator"),
        (lambda settled: replace(settled, reward=settled.reward - 1), "reward"),
    ],
)
def test_a_changed_number_of_a_learning_round_is_named(
    home: Home, valued: Harness, changed: Callable[[SettledRound], SettledRound], name: str
) -> None:
    change(home, SETTLED, settled_key(valued.task_id, 2), changed)
    found = run("reward", "audit", "--home", home.root)
    assert f"learning round 2 of task {valued.task_id.hex()[:16]}, {name}" in complaint(found, exit_code=4)


@pytest.mark.parametrize(
    ("changed", "name"),
    [
        (other_loss, "loss 1 "),
        (lambda valuation: replace(valuation, losses=valuation.losses[:-4]), "losses "),
        (lambda valuation: replace(valuation, pot=valuation.pot + 1), "amount for all clients"),
        (
            lambda valuation: replace(valuation, centre_income=valuation.centre_income - 1),
            "income of the computing centre",
        ),
    ],
)
def test_a_changed_number_of_a_valuing_is_named(
    home: Home, valued: Harness, changed: Callable[[ShapleyEvaluation], ShapleyEvaluation], name: str
) -> None:
    change(home, VALUATIONS, valued.task_id, changed)
    found = run("reward", "audit", "--home", home.root)
    assert f"valuing of task {valued.task_id.hex()[:16]}, {name}" in complaint(found, exit_code=4)


@pytest.mark.parametrize(("field", "name"), [("value", "worth of "), ("amount", "amount for ")])
def test_a_changed_worth_or_amount_is_named(home: Home, valued: Harness, field: str, name: str) -> None:
    account = valued.account(1)
    change(
        home,
        SHAPLEY_VALUES,
        valued.task_id + account,
        lambda worth: replace(worth, **{field: getattr(worth, field) + 1}),
    )
    fault = audit(home).verification.fault
    assert fault is not None
    assert fault.subject.endswith(name + account_text(account))
    assert int(fault.got) == int(fault.expected) + 1


def test_tokens_that_an_ended_task_still_holds_are_named(home: Home, valued: Harness) -> None:
    change(home, TASKS, valued.task_id, lambda task: replace(task, escrow=7))
    fault = audit(home).verification.fault
    assert fault is not None
    assert (fault.rule, fault.expected, fault.got) == ("refund", "0", "7")


def test_a_refund_that_its_requester_did_not_get_is_named(tmp_path: Path) -> None:
    harness = ordered()
    cancel(harness)
    harness.play_round()
    home, requester = home_of(tmp_path / "home", harness), harness.account(3)
    height, balance = harness.settled(1).height, harness.balance(3)
    database = plyvel.DB(str(home.chain))
    database.put(b"a" + requester + height.to_bytes(8), (balance - ORDER.reward).to_bytes(8))
    database.close()
    fault = audit(home).verification.fault
    assert fault is not None
    assert (fault.height, fault.rule, fault.subject) == (height, "balance", account_text(requester))
    assert int(fault.expected) - int(fault.got) == ORDER.reward


@pytest.mark.parametrize("table", [SETTLED, VALUATIONS, SHAPLEY_VALUES])
@pytest.mark.parametrize("value", [None, b"\xc1"])
def test_a_payout_that_is_gone_or_unreadable_is_named(home: Home, table: Table[Record], value: bytes | None) -> None:
    database = plyvel.DB(str(home.chain))
    key, _ = next(iter(database.iterator(prefix=b"s" + table.prefix)))
    database.delete(key) if value is None else database.put(key, value)
    database.close()
    message = complaint(run("reward", "audit", "--home", home.root), exit_code=4)
    assert ("but is nothing" if value is None else "(readable)") in message


@pytest.mark.parametrize("added", [0, 1])
def test_what_was_paid_before_a_snapshot_is_checked_by_the_formula(
    home: Home, valued: Harness, tmp_path: Path, added: int
) -> None:
    with open_store(home) as store, store.freeze() as frozen:
        view = StateView(store.load_state())
        settled = SETTLED.get(view, settled_key(valued.task_id, 1))
        assert settled is not None
        SETTLED.put(view, settled_key(valued.task_id, 1), first_client(gross=added)(settled))
        entries = list(view.scan(b""))
        with ChainStore.create_from_snapshot(
            tmp_path / "later", store.genesis, frozen.header, frozen.commit, entries
        ) as later:
            found = audit_payouts(later, start=StateTree(entries))
    assert found.verification.is_valid is not bool(added)
    if found.verification.fault is not None:
        assert "learning round 1" in found.verification.fault.subject


def test_the_formula_alone_finds_a_changed_amount_from_the_state(valued: Harness) -> None:
    """Whoever has no blocks can still check what they say."""
    view, task, account = StateView(valued.tree), valued.task, valued.account(0)
    assert first_mismatch(due_values(view, task), stated_values(view, task)) is None
    settled = valued.settled(1)
    assert first_mismatch(due_round(task.specification, task.terms, settled), stated_round(settled)) is None

    richer = first_client(standing=500)(settled)
    wrong = first_mismatch(due_round(task.specification, task.terms, richer), stated_round(richer))
    assert wrong is not None
    assert wrong.name == f"share of {account_text(settled.clients[0].account)}"

    worth = SHAPLEY_VALUES.get(view, task.id + account)
    assert worth is not None
    SHAPLEY_VALUES.put(view, task.id + account, replace(worth, amount=worth.amount + 1))
    assert value_fault(view, valued) == f"amount for {account_text(account)}"


def value_fault(reader: StateReader, harness: Harness) -> str:
    wrong = first_mismatch(due_values(reader, harness.task), stated_values(reader, harness.task))
    return "" if wrong is None else wrong.name


def test_tasks_from_before_and_after_the_size_allowance_keep_their_rules_and_pass_the_audit(tmp_path: Path) -> None:
    def finish() -> None:
        for _ in range(ORDER.rounds):
            harness.play_round()
        while harness.task.status is TaskStatus.VALUING:
            harness.step()

    harness = ordered(VALUED_TERMS, edition=9)
    upgrade(harness, 10)
    finish()
    task = publish(harness, VALUED_TERMS, name="later")
    accept(harness)
    harness.block(*(harness.register(actor, samples=count, task=task) for actor, count in enumerate((90, 40, 10))))
    finish()
    root, client = home_of(tmp_path / "home", harness).root, account_text(harness.account(0))

    found = read("reward", "audit", "--home", root)
    assert (found["is_valid"], found["payouts"], found["fault"]) == (True, 2 * (ORDER.rounds + 1), None)
    earlier, later = (
        " ".join(run("reward", "explain", "--task", name, "--client", client, "--home", root).stdout.split())
        for name in ("order", "later")
    )
    assert "clips every update at the round's median L2 norm: a task from before edition 10" in earlier
    assert "clips this update at 1.50 times" in later
    assert "samples (90) over the median (40)" in later


def test_an_audit_says_where_the_money_went(home: Home) -> None:
    found = read("reward", "audit", "--home", home.root)
    assert (found["is_valid"], found["payouts"], found["fault"]) == (True, ORDER.rounds + 1, None)
    shown = run("reward", "audit", "--home", home.root)
    assert shown.exit_code == 0
    assert shown.stdout.endswith("all payouts are correct\n")
