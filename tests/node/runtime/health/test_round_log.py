"""The log of rounds across a restart."""

import re
from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.node.journal import Journal
from bflnode.node.runtime.health import round_log
from bflnode.node.runtime.health.round_log import ROUND_LOGGER, RoundLog
from tests.consensus.economy import contract_harness
from tests.consensus.economy.contract_harness import REQUESTER, VALUED_TERMS, accept, network, ordered, publish
from tests.node.command_line import run
from tests.node.stored_homes import home_of


@pytest.fixture
def start(tmp_path, caplog):
    caplog.set_level("INFO", ROUND_LOGGER.name)

    def started(harness):
        log = RoundLog(harness.account(0), Journal(tmp_path), dict, harness.now_ms + 1, tmp_path / "position")
        log.follow(harness.tree)
        return log

    return started


def logged(caplog):
    return [int(number) for number in re.findall(r"order round (\d+): .* paid", caplog.text)]


@pytest.mark.parametrize("rounds", [4, 5], ids=["ended meanwhile", "running"])
def test_a_restarted_node_logs_each_round_since_its_first_start_once(start, caplog, rounds):
    harness = ordered(rounds=rounds)
    harness.play_round()
    log = start(harness)
    harness.play_round()
    log.follow(harness.tree)
    for _ in range(2):
        harness.play_round()
    for _ in range(2):
        start(harness)
    assert logged(caplog) == [2, 3, 4]


def test_a_client_of_a_published_series_reads_why_its_pay_falls_to_nothing(tmp_path, caplog, monkeypatch):
    caplog.set_level("INFO", ROUND_LOGGER.name)
    harness, planted = network(), contract_harness.planted_losses
    harness.registers = False
    first, site = replace(harness.genesis.tasks[0], requester=harness.account(REQUESTER)), harness.account(1)
    monkeypatch.setattr(
        contract_harness, "planted_losses", lambda tree, task, gains: planted(tree, task, gains | {site: -500})
    )
    genesis = replace(harness.genesis, name="testnet", tasks=(first,))
    log = RoundLog(site, Journal(tmp_path / "journal"), dict, 0, genesis=genesis)
    for number in range(1, 13):
        publish(harness, VALUED_TERMS, name=f"{first.specification.name}-{number}", rounds=1)
        accept(harness)
        harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
        log.follow(harness.tree)
        harness.play_round()
        while harness.task.status is TaskStatus.VALUING:
            log.follow(harness.tree)
            harness.block(*contract_harness.value_answers(harness))
        log.follow(harness.tree)

    ended = [line for line in caplog.messages if "has ended" in line]
    assert len(ended) == 12
    assert ended[0].startswith("task 1 has ended: reputation score 1.00 (0 earned, 1.00 newcomer credit); no point")
    assert "because this node had no positive Shapley value (-0.000" in ended[0]
    assert "paid 0.000000 tokens (its reputation score is not positive" in caplog.text
    history = run("reputation", "history", account_text(site), "--home", home_of(tmp_path / "home", harness).root)
    assert history.stdout.count("neutral: had no positive Shapley value") == 12


def test_rounds_beyond_the_limit_are_named(start, caplog, monkeypatch):
    monkeypatch.setattr(round_log, "MAX_LOGGED_ROUNDS", 1)
    harness = ordered(rounds=3)
    start(harness)
    for _ in range(3):
        harness.play_round()
    start(harness)
    assert (caplog.messages[0], logged(caplog)) == ("order rounds 1 to 2: see `bflnode rounds --task 1`", [3])


@pytest.mark.parametrize("content", ["[", '{"started_ms": 0, "rounds": {"no id": 1}}'])
def test_a_damaged_position_is_reported_and_replaced(start, caplog, tmp_path, content):
    (tmp_path / "position").write_text(content)
    harness = ordered()
    start(harness)
    harness.play_round()
    start(harness)
    assert (caplog.text.count("is unreadable"), logged(caplog)) == (1, [1])


def test_a_node_that_did_not_train_reads_why(tmp_path, caplog):
    caplog.set_level("INFO", ROUND_LOGGER.name)
    harness = ordered(rounds=5)
    log = RoundLog(harness.account(REQUESTER), Journal(tmp_path), dict, 0)

    for change in (None, harness.register, harness.leave, None):
        if change:
            harness.block(change(REQUESTER))
        harness.play_round()
        log.follow(harness.tree)

    assert re.findall(r"round (\d): this node did not train \((.*?)\)", caplog.text) == [
        ("1", "not registered"),
        ("2", "registered after the round began"),
        ("4", "left"),
    ]


def test_only_an_aggregator_that_was_passed_over_reads_so(tmp_path, caplog):
    caplog.set_level("INFO", ROUND_LOGGER.name)
    harness = ordered(rounds=2)
    logs = {key.account: RoundLog(key.account, Journal(tmp_path), dict, 0) for key in harness.keys}
    harness.play_to(Phase.AGGREGATE)
    first = harness.round.aggregator
    harness.wait(harness.task.terms.head_start_ms)
    harness.step(actor for actor, key in enumerate(harness.keys) if key.account != first)
    harness.play_round()

    for account, log in logs.items():
        caplog.clear()
        log.follow(harness.tree)
        assert ("passed over as aggregator" in caplog.text) == (account == first)
