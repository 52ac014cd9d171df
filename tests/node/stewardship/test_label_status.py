"""An operator confirms a dataset's labels, by command or on the steward's page."""

from html import unescape

import pytest

from bflnode.consensus.chain.transaction import Slot
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.outputs.label_warnings import record_check
from bflnode.node.state.actors import system_user
from bflnode.node.stewardship.label_status import label_status
from tests.node.command_line import read, run
from tests.node.privacy.sites import founded, patients
from tests.node.rpc.test_logins import HOSTILE, PROXY, command, form, stewarded

TASK = bytes(32)


def warn(home, text):
    record_check(home, Slot(TASK, 2, 0), DatasetStore.of(home).recipe_version("shard"), text, is_urgent=True)


def test_a_confirmation_can_be_seen_and_undone_and_lapses_with_the_data(tmp_path):
    [home] = founded(tmp_path)

    def labels(*words):
        [found] = read("data", "labels", *words, "--home", home.root)
        return found["status"], found["findings"]

    warn(home, "a finding")
    doubted = "unconfirmed", [{"task": TASK.hex(), "round": 2, "text": "a finding"}]
    assert labels() == doubted
    shown = " ".join(run("data", "labels", "--home", home.root).output.split())
    assert "data labels shard --confirm" in shown
    assert "data add shard SOURCE" in shown
    assert labels("shard", "--confirm") == labels("shard", "--confirm") == labels() == ("confirmed", [])
    assert labels("shard", "--undo") == labels("shard", "--undo") == doubted
    labels("shard", "--confirm")
    read("data", "add", "shard", patients(tmp_path, "north", 190), "--task", "0", "--force", "--home", home.root)
    assert labels() == ("lapsed", [])
    actions = read("data", "report", "--home", home.root)["report"]["actions"]
    recorded = [one for one in actions if one["action"].startswith("labels")]
    assert [one["action"] for one in recorded] == ["labels_confirmed", "labels_unconfirmed", "labels_confirmed"]
    assert all(system_user() in one["actor"] for one in recorded)
    for words, error in [
        (["--confirm"], "give the dataset's NAME"),
        (["shard", "--confirm", "--undo"], "either"),
        (["other", "--confirm"], "no dataset 'other'"),
    ]:
        refused = run("data", "labels", *words, "--home", home.root)
        assert refused.exit_code
        assert error in refused.output


@pytest.mark.slow
async def test_a_steward_confirms_only_the_data_that_the_page_showed(tmp_path):
    async with stewarded(tmp_path) as (node, browser):
        client, store = browser(PROXY), DatasetStore.of(node.home)
        warn(node.home, f"it confuses {HOSTILE}")
        assert "check the labels" in (await client.get("/steward")).text
        stale = await client.get("/steward/datasets")
        assert HOSTILE not in stale.text
        assert HOSTILE in unescape(stale.text)
        await command(node, "data", "add", "shard", patients(tmp_path, "north", 190), "--task", "0", "--force")
        assert "has changed meanwhile" in (await client.post(**form(stale, "confirm-labels"))).text
        assert label_status(store, "shard")["status"] == "unconfirmed"

        warn(node.home, "another finding")
        confirmed = await client.post(**form(await client.get("/steward/datasets"), "confirm-labels"))
        assert "onfirmed by ada (single sign-on)" in confirmed.text
        assert label_status(store, "shard")["status"] == "confirmed"
        assert "check the labels" not in (await client.get("/steward")).text
        await client.post(**form(confirmed, "undo-labels"))
        assert label_status(store, "shard")["status"] == "unconfirmed"
