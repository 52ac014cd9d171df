"""After an update, a released home knows the persons of all its tasks, and gives none of them a second budget."""

import json

import pytest

from bflnode.fl.data.overlap import shared_records
from bflnode.node.actions.datasets import open_datasets
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.lost_exports import lost_exports, used_elsewhere
from bflnode.node.privacy.ledger import RELEASES
from tests.node.command_line import read, run

from .archives import recorded, unpack

HOMES = [
    "3/tabular:north",
    "4/studies:north",
    "5/consortium:north",
    "6/invited:north",
    "8/grouped:north",
    "10/defaults:node0",
    "11/gam:north",
]


@pytest.mark.slow
@pytest.mark.parametrize("place", HOMES)
def test_used_datasets_are_recorded_at_the_update(place, tmp_path):
    archive, name = place.split(":")
    home = Home(unpack(archive, tmp_path) / name)
    open_datasets(home)[0].ensure_key()
    store, context, warnings = open_datasets(home)

    assert (warnings, lost_exports(store, context)) == ([], [])
    used = {one.dataset for one in store.ledger.entries() if one.event in RELEASES}
    recorded = store.used_persons.by_budget()
    assert recorded
    for dataset in set(store.names()) - set(store.folders()):
        budget, own = store.policy(dataset).budget, store.used_persons.fingerprints_of(store.path(dataset))
        assert used_elsewhere(store, dataset, budget) is None
        if used & {dataset, ""}:
            assert shared_records(own, recorded[budget]) > 0, dataset


@pytest.fixture(params=["12/persons", "13/persons"])
def north(request, tmp_path):
    """A released home, whose founding task has used the 120 persons of `north.csv` beside it."""
    return Home(unpack(request.param, tmp_path) / "north")


def test_the_record_and_the_spent_budget_of_a_released_home_are_read_as_they_are(north):
    record = {file: file.read_bytes() for file in north.root.glob("data/privacy/used-*")}
    [before] = recorded(north.root.parent, "north")["data list"]

    [now] = read("data", "list", "--home", north.root)
    store, context, warnings = open_datasets(north)

    assert now["privacy"].items() >= before["privacy"].items()
    assert now["privacy"]["epsilon"] == pytest.approx(2)
    assert (warnings, lost_exports(store, context)) == ([], [])
    assert len(json.loads((north.root / "data/privacy/used.json").read_text())["recorded"]) == 1
    assert {file: file.read_bytes() for file in north.root.glob("data/privacy/used-*")} == record


def test_the_persons_in_a_released_record_get_no_second_budget(north):
    """Only the record knows them: their dataset is gone, and each of their rows has changed."""
    table, home = north.root.parent / "north.csv", ("--home", north.root)
    header, *rows = table.read_text().splitlines()
    rows = [",".join((person, f"{age}1", *rest)) for person, age, *rest in (row.split(",") for row in rows)]
    table.write_text("\n".join([header, *rows]))
    north.shard.unlink()

    refused = run("data", "add", "again", table, "--task", "first", "--unit", "patient", "--disjoint", *home)

    assert refused.exit_code == 1
    assert "120 persons of dataset again are also in a dataset that was used earlier" in " ".join(
        refused.stderr.split()
    )
