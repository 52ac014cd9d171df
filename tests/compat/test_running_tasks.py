"""The running tasks of edition 12, which 0.11.0 began, finish bit for bit as under that release (see `pending`).

The testnet is seeded and every round needs all four sites, so training is repeatable on one machine. A difference means
that a change to training, screening, clustering, aggregation, personalisation or valuation has reached those tasks.
"""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.chain.stored import open_store
from bflnode.node.chain.task_result import final_outputs
from bflnode.node.config.home import Home
from tests.node.command_line import read
from tests.waiting import eventually

from .archives import awake, unpack, without_baselines
from .conftest import launchers
from .pending import RUNNING_ROUNDS, TASKS
from .released import FORMAT_12, has
from .shared_releases import preloaded_release
from .skewed import KINDS, SITES, scored_kinds
from .test_frozen_consortium import assert_reexecuted, wait_for_tasks

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(FORMAT_12), reason="needs the repository's history")]


@pytest.fixture(scope="module")
def release():
    return preloaded_release(FORMAT_12)


@pytest.fixture(scope="module")
def expected(release):
    """The outcome when the release finishes the tasks alone."""
    with TemporaryDirectory(prefix="bfl") as name, launchers() as launch:
        network = resumed(Path(name))
        launch(network.directory, release).wait()
        try:
            release.cli("testnet", "up", network.directory)
            wait_for_end(network.directory)
        finally:
            network.down()
        return outcome(network.directory / "north")


def resumed(folder):
    """The archive's network, ready to start. The outcome has only north's baseline."""
    return without_baselines(awake(unpack("12/pending", folder)), keep="north")


def wait_for_end(folder):
    """Wait until all sites have finished the tasks, and north has scored its models."""
    wait_for_tasks([path.parent for path in folder.glob("*/config")], tuple(RUNNING_ROUNDS))
    for task in RUNNING_ROUNDS:
        eventually(f"{task} is scored", lambda task=task: scored_kinds(folder, "north", task) == set(KINDS))


def outcome(home):
    """Each round's updates, verdicts and cluster models, the Shapley pay, the results, and the site's own two models.

    Which model it serves, and which result it scores as its global model, depends on the software at the site.
    """
    with open_store(Home(home)) as store:
        state = store.load_state()
    found = {(task.specification.name, "results"): final_outputs(state, task) for task in all_tasks(state)}
    for task, rounds in RUNNING_ROUNDS.items():
        options = ("--task", task, "--home", home)
        for number in range(1, rounds + 1):
            shown = read("round", number, *options)
            found[task, number, "clusters"] = [(one["members"], one["output"]) for one in shown["clusters"]]
            has_fifth_site = task == "clusters" and number < rounds
            assert len(shown["clients"]) == len(SITES) + has_fifth_site
            for client in shown["clients"]:
                found[task, number, client["account"]] = (client["model"], client["exclusion"], client["screening"])
        scores = read("model", "list", "--scores", *options)
        own = ("personalised", "local-only")
        found[task, "models"] = [(one["kind"], one["id"]) for one in scores["scores"] if one["kind"] in own]
        participants = read("task", "show", task, "--home", home)["participants"]
        found[task, "bases"] = [(one["base"], one.get("included"), one["is_leaving"]) for one in participants]
        if task == "valued":
            with connect(home) as node:
                values = [node.reward(client=one["account"], task=task)["worth"] for one in participants]
            assert all(one["stage"] == "done" and not one["by_rounds"] for one in values)
            found[task, "pay"] = [(one["rounds"], one["worth"], one["amount"]) for one in values]
        sketches = [one.get("sketch") for one in participants]
        assert all(sketches)
        found[task, "sketches"] = sketches
    return found


def test_after_the_software_update_and_the_chain_upgrade(expected, short_path):
    network = resumed(short_path)

    network.up()
    try:
        wait_for_end(short_path)
    finally:
        network.down()

    assert outcome(short_path / "north") == expected
    assert read("chain", "upgrade", "status", "--home", short_path / "north")["edition"] == LATEST_EDITION
    assert_reexecuted(read("chain", "verify", "--reexecute", "--home", short_path / "north"), len(TASKS))
