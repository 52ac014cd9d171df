"""The running tasks of the "skewed", "grouped" and "pending" archives finish as under their releases.

Each testnet is seeded and every round needs all four sites, so training is repeatable on one machine. A difference
means that a change to training, compression, screening, clustering, aggregation, personalisation or valuation has
reached the tasks of a released edition.
"""

import json
import shutil
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.node.testnets import homes, processes
from tests.fork_server import fork_launcher
from tests.node.command_line import read
from tests.waiting import eventually

from . import grouped, pending, skewed
from .archives import awake, unpack, upgrade, without_baselines
from .conftest import launchers
from .released import FORMAT_7, FORMAT_8, FORMAT_9, FORMAT_10, FORMAT_11, FORMAT_12, has
from .shared_releases import preloaded_release, release_case
from .skewed import KINDS, SITES, scored_kinds
from .test_frozen_consortium import assert_reexecuted, wait_for_tasks
from .test_old_nodes import move

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(FORMAT_12), reason="needs the repository's history")]

VERIFY = ("chain", "verify", "--reexecute", "--home")


@dataclass(frozen=True)
class Archive:
    name: str
    commit: str
    edition: int
    running_rounds: dict[str, int]
    tasks: int

    @property
    def kind(self):
        return self.name.partition("/")[2]


ARCHIVES = (
    Archive("7/skewed", FORMAT_7, 7, skewed.RUNNING_ROUNDS, len(skewed.TASKS)),
    Archive("8/grouped", FORMAT_8, 8, grouped.RUNNING_ROUNDS, len(grouped.TASKS)),
    Archive("9/pending", FORMAT_9, 9, pending.RUNNING_ROUNDS, len(pending.TASKS)),
    Archive("10/pending", FORMAT_10, 10, pending.RUNNING_ROUNDS, len(pending.TASKS)),
    Archive("11/pending", FORMAT_11, 11, pending.RUNNING_ROUNDS, len(pending.TASKS)),
    Archive("12/pending", FORMAT_12, 12, pending.RUNNING_ROUNDS, len(pending.TASKS)),
)
"""All have the homes of the same `SITES`."""

WITHOUT_SKETCHES = {("8/grouped", "loop"), ("8/grouped", "labels")}
"""The first task's model has under 512 weights, and the second has a site that fails the label check."""


@pytest.fixture(scope="module", params=[release_case(one.commit, one, id=one.name) for one in ARCHIVES])
def archive(request):
    return request.param


@pytest.fixture(scope="module")
def release(archive):
    return preloaded_release(archive.commit)


@pytest.fixture(scope="module")
def expected(archive, release):
    """The outcome when the release finishes the tasks alone."""
    with TemporaryDirectory(prefix="bfl") as name, launchers() as launch:
        network = resumed(archive, Path(name))
        launch(network.directory, release).wait()
        try:
            release.cli("testnet", "up", network.directory)
            wait_for_end(archive, network.directory)
        finally:
            network.down()
        return outcome(archive, network.directory / "north")


def resumed(archive, folder):
    """The archive's network, ready to start. The outcome has only north's baseline."""
    return without_baselines(awake(unpack(archive.name, folder)), keep="north")


def wait_for_end(archive, *folders):
    """Wait until all sites have finished the tasks, and north, which is in the first folder, has scored its models."""
    wait_for_tasks([path.parent for one in folders for path in one.glob("*/config")], tuple(archive.running_rounds))
    for task in archive.running_rounds:
        eventually(f"{task} is scored", lambda task=task: scored_kinds(folders[0], "north", task) == set(KINDS))


def outcome(archive, home):
    """Each round's updates, verdicts and cluster models, the Shapley pay, and the ids of the site's three final models.

    Which of them it serves is the site's own choice, by the test of the software that scores them.
    """
    found = {}
    for task, rounds in archive.running_rounds.items():
        options = ("--task", task, "--home", home)
        for number in range(1, rounds + 1):
            shown = read("round", number, *options)
            found[task, number, "clusters"] = [(one["members"], one["output"]) for one in shown["clusters"]]
            has_fifth_site = (archive.kind, task) == ("pending", "clusters") and number < rounds
            assert len(shown["clients"]) == len(SITES) + has_fifth_site
            for client in shown["clients"]:
                found[task, number, client["account"]] = (client["model"], client["exclusion"], client["screening"])
        scores = read("model", "list", "--scores", *options)
        found[task, "models"] = [(one["kind"], one["id"]) for one in scores["scores"]]
        participants = read("task", "show", task, "--home", home)["participants"]
        found[task, "bases"] = [(one["base"], one.get("included"), one["is_leaving"]) for one in participants]
        if task == "valued":
            with connect(home) as node:
                values = [node.reward(client=one["account"], task=task)["worth"] for one in participants]
            assert all(one["stage"] == "done" and not one["by_rounds"] for one in values)
            found[task, "pay"] = [(one["rounds"], one["worth"], one["amount"]) for one in values]
        sketches = [one.get("sketch") for one in participants]
        assert all(sketches) or (archive.name, task) in WITHOUT_SKETCHES
        found[task, "sketches"] = sketches
    return found


@pytest.mark.parametrize("outdated", [(), SITES[2:]], ids=["all updated", "half updated"])
def test_after_the_software_update(outdated, archive, expected, release, short_path, launch):
    ours, theirs = resumed(archive, short_path / "new").directory, short_path / "old"
    fork_launcher(ours / "run")
    if outdated:
        launch(theirs, release).wait()
        shutil.copy(ours / "testnet.json", theirs)
        move(outdated, ours, theirs)
    networks = [homes.load_testnet(folder) for folder in ((ours, theirs) if outdated else (ours,))]

    try:
        processes.up(networks[0])
        if outdated:
            release.cli("testnet", "up", theirs)
        wait_for_end(archive, ours, theirs)
    finally:
        for network in networks:
            processes.down(network)

    assert outcome(archive, ours / "north") == expected
    assert_reexecuted(json.loads(release.cli(*VERIFY, ours / "north", "--json")), archive.tasks)


def test_across_a_chain_upgrade(archive, expected, short_path):
    """One site is offline during the upgrade, so that the tasks cannot finish before it. It still approves.

    A chain of the latest edition continues without an upgrade, so that CI always compares one release's models.
    """
    network = resumed(archive, short_path)
    online = replace(network.testnet, nodes=SITES[:-1])

    try:
        for site in online.nodes:
            network.up(site)
        if archive.edition < LATEST_EDITION:
            applied = upgrade(network.testnet, short_path)
            assert applied.exit_code == 0, applied.output
        with connect(short_path / "north") as node:
            eventually("it is upgraded", lambda: node.edition()["edition"] == LATEST_EDITION)
            for task, rounds in archive.running_rounds.items():
                has_trained = (archive.kind, task) == ("pending", "valued")
                assert has_trained or node.task(task)["round"] < rounds
        network.up(SITES[-1])
        wait_for_end(archive, short_path)
    finally:
        network.down()

    assert outcome(archive, short_path / "north") == expected
    assert_reexecuted(read(*VERIFY, short_path / "north"), archive.tasks)
