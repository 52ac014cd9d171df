"""A task's statement and an account's history agree with the balances, however the task ends."""

import re
from collections import Counter
from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.node.audit import pay_records, statement
from bflnode.node.queries.reader import open_reader
from bflnode.node.studies.training_tables import pay_table
from bflnode.storage.chain_store import ChainStore
from tests.consensus.deciding import decision, removal, replace_key
from tests.consensus.economy.contract_harness import (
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
from tests.consensus.rounds.screening.test_verdicts import FAULTY, FOUR, play
from tests.node.command_line import complaint, read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.stored_homes import home_of
from tests.screens import one_screen

IMPATIENT = replace(VALUED_TERMS, unseal_ms=60_000, judge_ms=60_000)


def finish(harness):
    while harness.task.status not in ENDED:
        harness.step()
    return harness


def time_out(harness):
    while harness.task.status not in ENDED:
        harness.wait(max(1, next_deadline_ms(harness.genesis, harness.tree) - harness.now_ms))
    return harness


def running():
    harness = ordered(VALUED_TERMS)
    harness.play_round()
    return harness


def cancelled():
    harness = ordered(VALUED_TERMS, rounds=3)
    cancel(harness)
    return finish(harness)


def never_accepted():
    harness = network()
    publish(harness)
    return time_out(harness)


def never_aggregated():
    harness = ordered()
    harness.play_to(Phase.AGGREGATE)
    return time_out(harness)


def judged_by_half():
    harness = ordered(IMPATIENT, rounds=1)
    harness.play_round()
    for _ in range(3):
        harness.block(*value_answers(harness)[:2])
    return time_out(harness)


def two_trained():
    harness = ordered(IMPATIENT, rounds=1)
    harness.play_round()
    first = harness.task_id
    publish(harness, IMPATIENT, rounds=1, name="second")
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round(range(3))
    return harness, (first, harness.task_id)


def equal_pay_after_two_time_outs():
    return time_out(two_trained()[0])


def two_tasks_in_one_block():
    harness, tasks = two_trained()
    for _ in range(3):
        answers = []
        for harness.task_id in tasks:
            answers += value_answers(harness)
        harness.block(*answers)
    assert harness.task.status is TaskStatus.DONE
    return harness


def row(found, harness, actor):
    return next(site for site in found["sites"] if site["account"] == account_text(harness.account(actor)))


def totals(home, harness, actor):
    return read("tx", "list", account_text(harness.account(actor)), "--totals", "--home", home.root)["totals"]


def statement_at(home, task=1):
    return read("reward", "statement", "--task", task, "--home", home.root)


@pytest.mark.parametrize(
    "scenario",
    [
        running,
        cancelled,
        never_accepted,
        never_aggregated,
        judged_by_half,
        equal_pay_after_two_time_outs,
        two_tasks_in_one_block,
    ],
)
def test_statements_explain_every_balance(scenario, tmp_path):
    harness = scenario()
    home = home_of(tmp_path / "home", harness)
    statements = [statement_at(home, number) for number in range(1, harness.task.number + 1)]
    for actor in FOUR:
        expected = Counter({"balance in the genesis": 1000 * TOKEN})
        for found in statements:
            name, account = f"task {found['number']} ({found['name']})", account_text(harness.account(actor))
            expected[f"pay from {name}"] = sum(site["total"] for site in found["sites"] if site["account"] == account)
            if actor == REQUESTER:
                expected.update({f"escrow for {name}": -found["deposit"], f"refund from {name}": found["refund"]})
                expected["publishing price, paid to the admission pool"] -= TOKEN // 10
        assert expected.total() == harness.balance(actor)
        assert Counter(totals(home, harness, actor)) == expected


def test_a_replaced_key_shares_a_row_with_its_heir_and_a_removed_member_is_marked(tmp_path):
    harness = ordered(VALUED_TERMS, FOUR)
    harness.play_round()
    heir = replace_key(harness, 1)
    harness.block(decision(harness, removal(harness, 2)))
    home = home_of(tmp_path / "home", finish(harness))
    found = statement_at(home)
    own = row(found, harness, heir)
    assert (own["included_rounds"], own["former_accounts"]) == (2, [account_text(harness.account(1))])
    listed = sum(totals(home, harness, actor)["pay from task 1 (order)"] for actor in (1, heir))
    assert own["total"] == listed == harness.balance(heir) - 1000 * TOKEN
    assert (len(found["sites"]), row(found, harness, 2)["status"], found["refund"]) == (4, "removed", 0)


def test_an_expelled_site_has_a_reason_for_every_round(tmp_path):
    harness = ordered(TERMS, FOUR, rounds=4)
    for norms in (FAULTY, FAULTY, FAULTY, FAULTY[1:]):
        play(harness, norms)
    own = row(statement_at(home_of(tmp_path / "home", harness)), harness, 0)
    assert (own["status"], own["lost_rounds"]) == ("expelled", {"oversized": 3, "expelled": 1})


def test_a_site_that_missed_three_rounds_is_dropped(tmp_path):
    harness = ordered(TERMS, FOUR, rounds=5)
    for _ in range(3):
        harness.play_round(range(3))
    shown = run("task", "show", 1, "--full", "--home", home_of(tmp_path / "home", harness).root).stdout
    assert re.search(r"3 +dropped .* 3 missed .* was dropped for missed rounds", shown, re.DOTALL)


@pytest.fixture(scope="module")
def harness():
    """An evaluated task, which a large site joined late."""
    harness = ordered(VALUED_TERMS)
    harness.block(harness.register(3, samples=10_000, task=harness.task_id))
    return finish(harness)


@pytest.fixture
def home(harness, tmp_path):
    return home_of(tmp_path / "home", harness)


def test_all_views_show_the_same_statement(home, harness, monkeypatch):
    monkeypatch.setenv("BFLNODE_HOME", str(home.root))
    own = row(statement_at(home), harness, 3)
    with open_reader(home) as reader:
        views = [str(pay_table(reader, "1", {}))]
    views += [one_screen(*command, 1) for command in (("reward", "--task"), ("task", "show"))]
    with visitor(home) as browser:
        views.append(re.sub("<[^>]*>", " ", browser.get("/tasks/1").text))
    figures = f"{own['total'] / TOKEN:.6f}", f"{own['contribution'] / 1e6:.4f}"
    for view in views:
        for text in ("400", "capped", "1/2", "1 before", "Deposit 20 = ", *figures):
            assert text in view


def test_a_running_task_fits_one_screen_once_the_site_has_consented(tmp_path):
    harness = running()
    joined, undecided = (home_of(tmp_path / str(actor), harness, actor).root for actor in (0, 3))
    assert "pending" in one_screen("task", "show", 1, "--home", joined)
    assert "on the chain for good" in run("task", "show", 1, "--home", undecided).stdout


def test_a_pruned_node_has_the_whole_statement(home, harness):
    whole = statement_at(home)
    with ChainStore.open(home.chain) as store:
        store.prune_blocks(harness.height - 1)
    own = row(whole, harness, 0)
    last = own["contribution_pay"] + own["evaluation_fee"]
    assert statement_at(home) == whole
    assert totals(home, harness, 0) == {
        "balance before this node's first block": harness.balance(0) - last,
        "pay from task 1 (order)": last,
    }


def test_a_request_reads_a_limited_number_of_rounds_and_no_other_task(home, harness, monkeypatch):
    whole = statement_at(home)
    monkeypatch.setattr(statement, "ROUNDS_PER_REQUEST", 1)
    assert statement_at(home) == whole
    monkeypatch.delattr(pay_records, "all_tasks")
    monkeypatch.delattr("bflnode.node.queries.chain_queries.all_tasks")
    with open_reader(home) as reader:
        assert [reader.call("statement", task=whole["task"]) for _ in range(3)] == [None, whole, whole]
        assert reader.account_transactions(account_text(harness.account(REQUESTER)), payments=True)["other_changes"]


def test_totals_are_refused_for_a_part_of_the_history(home):
    assert "without --count" in complaint(run("tx", "list", "--totals", "--count", 3, "--home", home.root), 2)


def test_the_pay_table_keeps_its_columns(home, tmp_path):
    """Programs read `rows` by position, and `records` by these keys."""
    plain = ordered(TERMS, rounds=1)
    plain.play_round()
    with open_reader(home) as first, open_reader(home_of(tmp_path / "plain", plain)) as second:
        shapley, bfln = pay_table(first, "1", {}), pay_table(second, "1", {})
    start, end = ["site", "samples", "rounds"], ["fees", "total pay"]
    assert shapley.headings == [*start, "Shapley value", "round pay", "Shapley pay", *end]
    assert bfln.headings == [*start, "round pay", *end]
    added = ["samples", "is_capped", "is_noisy", "included_rounds", "lost_rounds", "shapley_value"]
    assert list(shapley.records[0]) == [
        "site",
        "training",
        "aggregation",
        "contribution",
        "evaluation",
        "total",
        *added,
    ]
    assert list(bfln.records[0]) == ["site", "training", "aggregation", "total", *added]
    for cells, record in zip(bfln.rows, bfln.records, strict=True):
        pay = [f"{record[part]:.6f}" for part in ("training", "aggregation", "total")]
        assert cells == [record["site"], "100", "1/1", *pay]
