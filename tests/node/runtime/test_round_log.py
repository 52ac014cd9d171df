"""The log of rounds across a restart."""

import re

import pytest

from bflnode.node.runtime import round_log
from bflnode.node.runtime.round_log import ROUND_LOGGER, RoundLog
from bflnode.node.state.journal import Journal
from tests.consensus.economy.contract_harness import ordered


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
