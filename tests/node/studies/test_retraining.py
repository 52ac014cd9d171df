"""Named sites and retraining on one network of four real nodes."""

import random
import re

import pytest

from bflnode.consensus.codec.types import BlobId
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import PrivacyLedger
from bflnode.node.testnets.processes import poll
from bflnode.storage.blob_store import BlobStore
from bflnode.studies import SettingsError, start_testnet
from tests.node.command_line import complaint, read, run

pytestmark = pytest.mark.slow

THREE = ["north", "south", "east"]
DICTIONARY = """
[schema]
version = 2
[schema.columns]
age = { centre = 60, scale = 10 }
state = { levels = ["well", "ill"] }
"""
WAIT_S = 300


@pytest.fixture(scope="module")
def net(tmp_path_factory, forked_recipes):
    folder, generator = tmp_path_factory.mktemp("sites"), random.Random(1)
    (folder / "dictionary.toml").write_text(DICTIONARY)
    tables = {name: folder / f"{name}.csv" for name in (*THREE, "west")}
    for path in tables.values():
        rows = (f"{generator.gauss(60, 9):.1f},{generator.choice(['ill', 'well'])}" for _ in range(200))
        path.write_text("\n".join(["age,state", *rows]))
    config = {"training": {"control": False}}
    with start_testnet(sites=tables, dictionary=folder / "dictionary.toml", config=config, report=print) as started:
        yield started


def at(net, name):
    return "--home", net.directory / name


def until_seen(net, name, number, status):
    def is_seen():
        return any((one["number"], one["status"]) == (number, status) for one in read("task", "list", *at(net, name)))

    assert poll(lambda: is_seen() or None, WAIT_S)


def test_three_named_sites_train_and_retrain_while_the_fourth_spends_nothing(net):
    west = net.nodes["west"].home
    first = net.train(name="patients", outcome="state", rounds=2, epsilon=1, sites=THREE)
    first.wait(WAIT_S)

    second = net.retrain("patients")
    until_seen(net, "west", second.number, "done")

    earlier, later = (read("task", "show", one.number, *at(net, "west")) for one in (first, second))
    assert (later["specification"], later["terms"]) == (earlier["specification"], earlier["terms"])
    assert (second.id != first.id, net.retrain("patients").id) == (True, second.id)
    assert (later["clients"], len(later["attendance"]["left_out"]), later["attendance"]["absent"]) == (3, 1, [])
    assert [one for one in PrivacyLedger(west.privacy_ledger).entries() if one.task in (first.id, second.id)] == []
    read("model", "use", first.number, *at(net, "west"))
    summary = " ".join(run("model", *at(net, "west")).output.split())
    assert re.search(r"did not take part.*`bflnode model eval", summary), summary
    read("model", "eval", *at(net, "west"))
    assert "no task is open" in complaint(run("task", "leave", *at(net, "south")), 1)
    with pytest.raises(SettingsError, match="sites: 'nowhere' names no account"):
        net.retrain(first.number, sites=["nowhere"])

    BlobStore(west.blobs, is_shared=True).path(BlobId(bytes.fromhex(later["terms"]["schema"]))).unlink(missing_ok=True)
    plan = read("task", "publish", first.number, "--dry-run", "--approve", *at(net, "west"))
    assert "this member is not one of them" in plan["obstacle"], "it has fetched the schema, and may not take part"


def test_a_study_of_four_is_repeated_by_three_once_the_fourth_has_consented(net):
    first = net.study("ages").describe(["age"])
    first.wait(WAIT_S)
    until_seen(net, "south", first.number, "done")

    done = run("task", "publish", first.number, "--set", f"sites={THREE}", "--yes", *at(net, "south"))

    assert "an earlier exact result includes west" in done.stderr, done.output
    number = first.number + 1
    for name in (*THREE, "west"):
        until_seen(net, name, number, "registration")
    assert "the task leaves out west" in complaint(run("task", "approve", number, "--exact", *at(net, "north")), 1)
    assert "names its sites" in complaint(run("task", "register", number, *at(net, "west")), 1)
    assert "does not take part" in run("task", "leave", first.name, *at(net, "east")).stderr, "the open one is meant"
    asked = " ".join(run("task", "pending", *at(net, "west")).output.split())
    assert "it leaves out this site" in asked
    assert "--allow-differencing" in asked

    read("task", "reject", number, "--allow-differencing", *at(net, "west"))

    assert read("task", "pending", *at(net, "west")) == []
    for name in THREE:
        assert poll(
            lambda name=name: not run("task", "approve", number, "--exact", *at(net, name)).exit_code or None, 60
        )
    until_seen(net, "south", number, "done")


def test_a_task_without_noise_that_leaves_out_a_site_of_a_masked_one_needs_a_named_consent(net):
    def published(*settings):
        options = (f"--set={one}" for one in ("outcome=state", "epsilon=0", "rounds=2", *settings))
        done = run("task", "publish", "--name", f"exact{len(settings)}", *options, "--yes", *at(net, "north"))
        assert done.exit_code == 0, done.output
        number = read("task", "list", *at(net, "north"))[-1]["number"]
        for name in (*THREE, "west"):
            until_seen(net, name, number, "registration")
        return number, " ".join(done.output.split())

    def said(name, *words):
        return " ".join(run(*words, *at(net, name)).output.split())

    masked, plan = published("solver=newton", "secure_aggregation=true", "min_participants=4")
    assert "masked sums of" not in plan
    for name in (*THREE, "west"):
        (dataset,) = DatasetStore.of(Home(net.directory / name)).names()
        read("data", "policy", dataset, "--privacy", "optional", *at(net, name))
        newcomer = ("--allow", "site-totals") * (name == "west")  # if the others have run an analysis without it
        read("task", "approve", masked, "--exact", *newcomer, *at(net, name))
    until_seen(net, "north", masked, "done")

    number, plan = published("solver=gradient", f"sites={THREE}")

    warning = "the task leaves out west, whose data is in the masked sums of task"
    assert warning in plan
    assert "--allow other-sites" in said("south", "task", "pending")
    assert warning in said("south", "task", "approve", number)
    read("task", "approve", number, "--allow", "other-sites", *at(net, "south"))
    assert poll(lambda: read("task", "show", number, *at(net, "south"))["clients"] or None, 60) == 1
