"""Tabular networks that version 0.2.0 founded keep their data, models and privacy budget, and go on learning."""

from pathlib import Path

import pytest

from bflnode.node.config.home import Home
from bflnode.node.state.privacy_ledger import bound_dataset
from bflnode.node.testnets import folder as testnets
from tests.node.command_line import read, run

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, unpack, without_baselines

SITES = ("north", "south")


@pytest.fixture
def tabular(short_path: Path) -> Path:
    return unpack("3/tabular", short_path)


@pytest.mark.parametrize("site", SITES)
def test_spent_and_remaining_privacy_budget_are_reported_as_before(site: str, tabular: Path) -> None:
    before = recorded(tabular, site)["status"]["privacy"]

    now = read("status", "--home", tabular / site)["privacy"]

    assert 0 <= before.pop("left_epsilon") - now["left_epsilon"] < 0.001, "rounded down to what a task can ask for"
    assert {key: now[key] for key in before} == pytest.approx(before)


@pytest.mark.parametrize(("site", "dataset"), [("north", None), ("south", "shard")])
def test_the_report_shows_the_task_that_trained_without_noise(site: str, dataset: str | None, tabular: Path) -> None:
    report = read("data", "report", "--home", tabular / site)["report"]

    bare = [(use["name"], use["dataset"], use["models"]) for use in report["uses"] if use["without_noise"]]
    assert bare == [("plain", dataset, 1)]
    assert all(one["requires_privacy"] for one in report["datasets"])
    assert "NO GUARANTEE" in run("status", "--home", tabular / site).stdout


def test_a_home_opens_with_its_datasets_journal_chain_and_model(tabular: Path) -> None:
    before = recorded(tabular, "north")

    now = {line: read(*line.replace("FOLDER", str(tabular)).split(), "--home", tabular / "north") for line in before}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}
    assert {one["name"]: one["train"] + one["test"] for one in now["data list"]} == {"shard": 200, "consented": 60}
    assert [(one["model"], one.get("exposure")) for one in now["journal"]] == [
        (one["model"], one.get("exposure")) for one in before["journal"]
    ]
    assert now["chain head"].items() >= before["chain head"].items()
    predict = "model predict FOLDER/sites/north.csv --task 0"
    assert now[predict]["id"] == before[predict]["id"]


@pytest.mark.slow
def test_a_private_task_in_progress_finishes_at_the_agreed_epsilon(tabular: Path) -> None:
    network = awake(tabular)

    network.up()
    try:
        network.wait_until_done(rounds=7)
    finally:
        network.down()

    for site in SITES:
        agreed = recorded(tabular, site)["status"]["privacy"]["agreed_epsilon"]
        assert read("status", "--home", tabular / site)["privacy"]["epsilon"] == pytest.approx(agreed)
    study = read("task", "show", "study", "--home", tabular / "north")["id"]
    assert bound_dataset(Home(tabular / "north"), study) == "consented"
    verified = read("chain", "verify", "--reexecute", "--home", tabular / "north")
    assert verified["is_valid"], verified["fault"]
    assert [task["reexecuted"] for task in verified["reexecution"]] == [2, 1, 4]


@pytest.fixture(params=[f"{number}/founders" for number in (3, 4, 5, 6, 7, 8, 9)])
def founders(request, short_path):
    return unpack(request.param, short_path)


def join(folder, site):
    return read("join", folder / "genesis.json", "--yes", "--home", folder / site)


def test_joining_a_genesis_of_the_release_gives_the_released_output(founders):
    for site in SITES:
        before, now = recorded(founders, site), join(founders, site)

        assert (now["chain_id"], now["code"]) == (before["chain_id"], before["code"])
        assert answer_changes(describe_outputs({"join": before}), describe_outputs({"join": now})) == {}


@pytest.mark.slow
def test_founders_join_a_genesis_of_the_release_and_learn(founders):
    for site in SITES:
        join(founders, site)

    testnets.save_testnet(testnets.Testnet(founders, testnets.TestnetOptions(), SITES))
    network = without_baselines(awake(founders))
    network.up()
    try:
        network.wait_until_done(rounds=2)
    finally:
        network.down()
    assert [one["included"] for one in read("task", "show", "--home", founders / "north")["participants"]] == [2, 2]
