"""A repeating testnet of 0.6.0 to 0.8.0 opens whole, verifies, and trains again once upgraded (see `repeating`)."""

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from tests.fork_server import fork_launcher
from tests.node.command_line import read, run

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, unpack, without_baselines
from .invited import output
from .repeating import COMMANDS, ROUNDS, TASKS
from .test_frozen_consortium import wait_for_tasks
from .test_frozen_invited import set_clock_back
from .test_frozen_studies import assert_same_values
from .verdicts import with_right_verdicts


@pytest.fixture(params=[7, 8, 9])
def edition(request):
    return request.param


@pytest.fixture
def repeating(edition, short_path):
    return unpack(f"{edition}/repeating", short_path)


def test_the_archive_has_two_repetitions_with_the_planted_groups(repeating):
    outputs = recorded(repeating, "node0")

    tasks = [(task["name"], task["status"]) for task in outputs["task list"]]
    assert tasks == [("digits", "done"), ("digits", "done"), ("digits", "running")]
    assert [cluster["size"] for cluster in outputs["clusters --task 1"]["clusters"]] == [2, 2]


def test_every_output_keeps_its_keys_types_and_values(repeating, monkeypatch):
    set_clock_back(repeating, monkeypatch, "node0")
    before = with_right_verdicts(recorded(repeating, "node0"))

    now = {line: output(repeating, "node0", line) for line in COMMANDS}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    del before["status"]["version"]
    assert_same_values(before, now, tolerance=1e-4)


def test_the_chain_verifies_by_executing_everything_again(repeating):
    found = read("chain", "verify", "--reexecute", "--home", repeating / "node0")

    assert found["is_valid"], found["fault"]
    assert [task["reexecuted"] for task in found["reexecution"]] == [ROUNDS, ROUNDS, 1]


@pytest.mark.slow
def test_up_upgrades_the_chain_once_and_the_series_continues_with_todays_terms(edition, repeating):
    network, home = without_baselines(awake(repeating)), ("--home", repeating)
    fork_launcher(network.testnet.run)

    try:
        first, second = (" ".join(network.cli("testnet", "up", str(repeating)).split()) for _ in range(2))
        wait_for_tasks([repeating / "node0"], (str(TASKS),))
        assert "task-cancelled" not in run("health", "--json", *home).stdout
    finally:
        network.down()

    assert f"Upgraded the chain from edition {edition} to {LATEST_EDITION}" in first
    assert ("ends the outdated task 2" in first, "The series continues" in first, "Upgraded" in second) == (
        True,
        True,
        False,
    )
    found = read("chain", "verify", "--reexecute", *home)
    assert found["is_valid"], found["fault"]
    assert [task["settled"] for task in found["reexecution"]][: TASKS + 1] == [ROUNDS, ROUNDS, 1, ROUNDS]
    assert found["reexecution"][TASKS]["reexecuted"] == ROUNDS
    terms = read("task", "show", TASKS, *home)["terms"]
    assert (terms["training_version"], terms["bounds_updates"], terms["has_stable_groups"]) == (4, True, True)
    assert [cluster["size"] for cluster in read("clusters", "--task", TASKS, *home)["clusters"]] == [2, 2]
