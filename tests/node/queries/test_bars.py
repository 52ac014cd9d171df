"""A barred account is shown as barred, also after it has recovered, and a task shows the reputation that it used."""

import re
from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.api.attendance_types import BARRED, absence_groups
from bflnode.node.chain import task_reputation
from bflnode.node.chain.participation import registration_refusal, task_notes
from bflnode.node.chain.task_reputation import task_bars
from bflnode.node.journal import Journal
from bflnode.node.runtime.health.round_log import RoundLog
from tests.consensus.economy.contract_harness import VALUED_TERMS, accept, network, publish
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import visitor

from .test_reputation import SILENT, play_task
from .test_round_view import named_home

pytestmark = pytest.mark.slow

REASON = "reputation -6 (-5.5 with the newcomer credit) is below -5, after 2 bad tasks"
EFFECT = "may still validate, aggregate and evaluate"


def with_open_third_task():
    harness = network()
    harness.registers = False
    for _ in range(2):
        play_task(harness, (0, 1, 2, SILENT))
    publish(harness, VALUED_TERMS, name="third", rounds=2, clients_min=2, clients_start=3)
    accept(harness)
    assert harness.rejection(harness.register(SILENT, task=harness.task_id)).reason is Reason.BARRED
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    return harness


@pytest.fixture(scope="module")
def recovered(tmp_path_factory):
    """The home of an account that was barred from the third task, whose end has lifted the bar."""
    harness = with_open_third_task()
    for _ in range(2):
        harness.play_round()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    return harness, named_home(tmp_path_factory.mktemp("bars"), harness, SILENT)


def words(home, line):
    return " ".join(run(*line.split(), "--home", home.root).stdout.split())


@pytest.mark.parametrize(
    "command",
    [
        "task show third",
        "round 2 --task third",
        "reward explain --task third",
        "reward --task third",
        "reputation history",
    ],
)
def test_each_screen_gives_the_reason_and_the_effect_of_a_past_bar(recovered, command):
    text = words(recovered[1], command)
    assert (REASON in text, EFFECT in text) == (True, True)
    assert not re.search("took no part|did not take part|never registered", text)


def test_the_table_and_the_pages_remember_the_bar(recovered):
    harness, home = recovered
    number, account = harness.task.number, account_text(harness.account(SILENT))

    assert f"node3 was barred from task {number}." in words(home, "reputation show")
    assert absence_groups(read("task", "show", "third", "--home", home.root)["attendance"]) == {BARRED: [account]}
    with visitor(home) as browser:
        assert all(REASON in browser.get(path).text for path in ("/tasks/third", "/rounds/1?task=third"))
        assert "It was barred from task" in browser.get(f"/accounts/{account}").text


def test_only_the_third_task_had_a_bar_and_none_is_claimed_without_the_replay(recovered, monkeypatch):
    harness = recovered[0]
    assert [task.id for task in all_tasks(harness.tree) if task_bars(harness.tree, task)] == [harness.task.id]
    assert task_bars(harness.tree, replace(harness.task, terms=None)) == []
    monkeypatch.setattr(task_reputation, "MAX_REPLAYED_TASKS", 2)
    assert task_bars(harness.tree, harness.task) == []


def test_the_barred_node_s_log_and_status_say_why(tmp_path, caplog):
    caplog.set_level("INFO", "bflnode.node.runtime.health.round_log")
    harness = with_open_third_task()
    account = harness.account(SILENT)
    log = RoundLog(account, Journal(tmp_path / "journal"), dict, 0)

    assert REASON in registration_refusal(harness.tree, harness.task, account)
    assert REASON in " ".join(task_notes(harness.tree, account))
    for _ in range(2):
        harness.play_round()
        log.follow(harness.tree)
    assert (caplog.text.count(REASON), caplog.text.count(EFFECT)) == (1, 1)
    assert caplog.text.count("this node did not train (barred: reputation -6 is below -5)") == 2


def test_a_statement_has_the_scores_that_its_task_used(recovered):
    harness, home = recovered
    second = read("reward", "statement", "--task", harness.task.number - 1, "--home", home.root)

    assert [site["reputation"] for site in second["sites"]] == [2, 2, 2, -2]
    assert "Reputation in this task: 2 for node0, node1, node2; -2 for node3." in words(
        home, f"reward --task {second['number']}"
    )
    assert read("reputation", "show", "node0", "--home", home.root)["accounts"][0]["standing"] == 3.25


def test_the_printed_losses_give_the_contribution_payout(recovered):
    home = recovered[1]
    statement = read("reward", "statement", "--task", "third", "--home", home.root)
    text = words(home, "reward explain --task third --client node0 --full")
    number = r"(\d+\.\d{6})"
    rounds = re.findall(rf"Round (\d): \(\({number} - {number}\) \+ \({number} - {number}\)\) / 2", text)
    pool, value, total, paid = map(float, re.search(rf"is {number} \* {number} / {number} = {number}", text).groups())

    counted = [(one["round"], one["before"] / 1e6, one["after"] / 1e6) for one in statement["losses"] if one["counts"]]
    assert [(int(one[0]), float(one[1]), float(one[4])) for one in rounds] == counted != []
    gains = sum(float(a) - float(b) + float(c) - float(d) for _, a, b, c, d in rounds)
    assert (gains / 2, pool * value / total) == pytest.approx((value, paid), abs=1e-6)
    assert paid == statement["sites"][0]["contribution_pay"] / 1e6
    assert "The next round starts from the task's own aggregation, whose loss can differ." in text
    assert "loss of the clipped updates, not of the task's model" in words(home, "reward statement --task third")
    with visitor(home) as browser:
        assert 'aria-label="Validation loss by round' in browser.get("/tasks/third").text


def test_income_is_the_pay_that_the_account_s_own_history_adds_up(recovered):
    harness, home = recovered
    income = {one["account"]: one for one in read("reward", "income", "--home", home.root)["members"]}
    for actor in range(4):
        history = words(home, f"tx list node{actor} --totals")
        paid = sum(map(float, re.findall(r"pay from task \d+ \(\S+\) \+([\d.]+)", history)))
        assert income[account_text(harness.account(actor))]["total"] / 1e6 == pytest.approx(paid, abs=1e-7)
    assert sum(one["evaluation_fee"] for one in income.values()) > 0
