"""Founders join with the genesis files of 0.2.0 to 0.8.0, whose founding tasks this version cannot draft."""

import json
import tomllib

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.state.privacy_ledger import Event
from bflnode.node.testnets import folder as testnets
from tests.node.command_line import complaint, read, run
from tests.waiting import eventually

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, stop_tasks, unpack, without_baselines
from .test_frozen_consortium import wait_for_tasks

SITES = ("north", "south")

FORMATS = (3, 4, 5, 6, 7, 8, 9)


def joining(folder, site, *options):
    return "join", folder / "genesis.json", "--yes", *options, "--home", folder / site


def consents(home):
    """All that joining would change for a founder who has agreed to the founding task."""
    store, settings = DatasetStore.of(home), tomllib.loads(home.configuration_file.read_text())
    approvals = [entry for entry in store.ledger.entries() if entry.event is Event.APPROVED]
    return store.policy("shard"), settings.get("training", {}).get("epsilon"), approvals


def tamper(folder, change):
    content = json.loads((folder / "genesis.json").read_text())
    change(content)
    (folder / "genesis.json").write_text(json.dumps(content))


@pytest.mark.parametrize("number", FORMATS)
def test_joining_gives_the_released_output_and_consents_to_nothing(number, tmp_path):
    folder = unpack(f"{number}/founders", tmp_path)
    for site in SITES:
        before, agreed = recorded(folder, site), consents(Home(folder / site))

        now = read(*joining(folder, site, "--exact"))

        assert (now["chain_id"], now["code"]) == (before["chain_id"], before["code"])
        assert answer_changes(describe_outputs({"join": before}), describe_outputs({"join": now})) == {}
        assert consents(Home(folder / site)) == agreed
        assert "The task is outdated" in now["unchecked_task"]


@pytest.mark.parametrize(
    ("field", "change"),
    [
        ("accounts", lambda genesis: genesis["accounts"][0].update(balance=10**9)),
        ("validators", lambda genesis: genesis["validators"].pop()),
        ("parameters", lambda genesis: genesis["parameters"].update(unbonding_ms=10**9)),
        ("admission_pool", lambda genesis: genesis.update(admission_pool=1)),
        ("tasks", lambda genesis: genesis["tasks"][0].update(requester=genesis["admission_key"])),
        ("tasks", lambda genesis: genesis["tasks"][0].update(escrow=10**10)),
    ],
)
def test_a_genesis_that_differs_outside_its_tasks_settings_is_refused(field, change, tmp_path):
    folder = unpack("9/founders", tmp_path)
    tamper(folder, change)

    assert f"it differs in {field}:" in complaint(run(*joining(folder, "north")), 1)
    assert not Home(folder / "north").genesis_file.exists()


def test_a_member_with_a_changed_signature_is_refused(tmp_path):
    def forge(genesis):
        members = genesis["founding"]["members"]
        members[0] = members[0][:-2] + ("00" if members[0][-2:] != "00" else "01")

    tamper(unpack("9/founders", tmp_path), forge)

    assert "is damaged" in complaint(run(*joining(tmp_path, "north")), 1)


def test_a_raised_epsilon_is_shown_and_does_not_raise_the_limit(tmp_path):
    folder = unpack("9/founders", tmp_path)
    tamper(folder, lambda genesis: genesis["tasks"][0]["terms"].update(epsilon_milli=50_000))
    agreed = consents(Home(folder / "north"))

    said = " ".join(run(*joining(folder, "north")).stdout.split())

    assert "epsilon 50" in said
    assert "its founding task was not checked against your network file" in said
    assert consents(Home(folder / "north")) == agreed


@pytest.mark.slow
@pytest.mark.parametrize("number", [3, *(pytest.param(one, marks=pytest.mark.release) for one in FORMATS[1:])])
def test_founders_upgrade_publish_the_founding_task_again_and_learn(number, short_path):
    folder = unpack(f"{number}/founders", short_path)
    north, south = (("--home", folder / site) for site in SITES)
    for site in SITES:
        read(*joining(folder, site, "--approval", "manual"))
    testnets.save_testnet(testnets.Testnet(folder, testnets.TestnetOptions(), SITES))
    network = without_baselines(awake(folder))

    network.up()
    try:
        assert "it is outdated" in complaint(run("task", "approve", 0, *north), 1)
        stop_tasks(folder, SITES, ["0"])
        read("task", "publish", 0, "--set", "seed=1", "--yes", *north)
        for home in (north, south):
            eventually("it is pending", lambda home=home: read("task", "pending", *home))
            read("task", "approve", 1, *home)
        wait_for_tasks([folder / "north"], ("1",))
    finally:
        network.down()

    assert read("chain", "upgrade", "status", *north)["edition"] == LATEST_EDITION
    assert [one["included"] for one in read("task", "show", 1, *north)["participants"]] == [2, 2]
