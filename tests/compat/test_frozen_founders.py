"""Founders join with the genesis files of earlier releases, whose founding tasks this version cannot draft."""

import json
import tomllib

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Event
from bflnode.node.testnets import folder as testnets
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.founders import TABLES
from tests.node.membership.founding.test_joining import FOUNDERS
from tests.waiting import eventually

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, unpack, wait_until_cancelled, without_baselines
from .released import VERSION_0_12, has
from .shared_releases import preloaded_release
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


@pytest.mark.slow
@pytest.mark.skipif(not has(VERSION_0_12), reason="needs the repository's history")
@pytest.mark.parametrize("settings", ["", 'epsilon = 0\nsolver = "newton"\n'], ids=["defaults", "sums without masks"])
def test_the_founding_task_of_edition_12_waits_for_the_founders_approval(settings, tmp_path):
    old, north = preloaded_release(VERSION_0_12), ("--home", tmp_path / "north")
    (tmp_path / "network.toml").write_text(settings + TABLES)
    (tmp_path / "rows.csv").write_text("age,cp,num\n" + "".join(f"{n},{n % 4 + 1},{n % 2}\n" for n in range(30, 90)))
    for port, name in enumerate(FOUNDERS, start=24_001):
        options = ("--name", name, "--port", port, "--data", tmp_path / "rows.csv", "--home", tmp_path / name)
        old.cli("init", "--network", tmp_path / "network.toml", *options)
    members = [tmp_path / name / f"{name}.member" for name in FOUNDERS]
    old.cli("found", tmp_path / "network.toml", *members, "-o", tmp_path / "genesis.json")
    agreed = consents(Home(tmp_path / "north"))

    joined = read(*joining(tmp_path, "north", "--exact"))

    assert "approve it with `bflnode task approve 0`" in joined["unchecked_task"]
    assert consents(Home(tmp_path / "north")) == agreed
    assert ("unmasked-sums" in json.dumps(read("task", "pending", *north))) == bool(settings)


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
        wait_until_cancelled(folder, SITES, ["0"])
        read("task", "publish", 0, "--set", "seed=1", "--yes", *north)
        for home in (north, south):
            eventually("it is pending", lambda home=home: bool(read("task", "pending", *home)))
            read("task", "approve", 1, *home)
        wait_for_tasks([folder / "north"], ("1",))
    finally:
        network.down()

    assert read("chain", "upgrade", "status", *north)["edition"] == LATEST_EDITION
    assert [one["included"] for one in read("task", "show", 1, *north)["participants"]] == [2, 2]
