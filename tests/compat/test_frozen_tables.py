"""Tabular networks that version 0.2.0 founded keep their data, models and privacy budget."""

from pathlib import Path

import pytest

from tests.node.command_line import read, run

from .answers import answer_changes, describe_outputs
from .archives import recorded, unpack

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
