"""A repeating testnet of 0.6.0 to 0.8.0 opens whole, verifies and keeps repeating (see `repeating`)."""

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.edition import LATEST_EDITION
from tests.node.command_line import read
from tests.waiting import eventually

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, unpack, upgrade, without_baselines
from .invited import output
from .repeating import COMMANDS, ROUNDS, TASKS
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
def test_the_task_repeats_after_the_update_and_after_an_upgrade(edition, repeating):
    network, home = without_baselines(awake(repeating)), ("--home", repeating / "node0")

    network.up()
    try:
        with connect(repeating / "node0") as node:
            eventually("the next task has begun", lambda: len(node.tasks()) > TASKS)
            if edition < LATEST_EDITION:
                applied = upgrade(network.testnet, repeating)
                assert applied.exit_code == 0, applied.output
                eventually("it is upgraded", lambda: node.edition()["edition"] == LATEST_EDITION)
            last = len(node.tasks())
            eventually("a task that began afterwards is done", lambda: len(node.tasks()) > last + 1)
    finally:
        network.down()

    found = read("chain", "verify", "--reexecute", *home)
    assert found["is_valid"], found["fault"]
    assert [task["settled"] for task in found["reexecution"]][: last + 1] == [ROUNDS] * (last + 1)
    before, now = recorded(repeating, "node0")["task show 2"], read("task", "show", TASKS - 1, *home)
    assert_same_values({key: before[key] for key in ("id", "specification", "terms")}, now)
