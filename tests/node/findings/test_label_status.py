"""An operator confirms a dataset's labels, by command or on the steward's page."""

import re
import shlex
from html import unescape

import pytest

from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.data.samples import DatasetError
from bflnode.node.findings.label_status import label_status
from bflnode.node.findings.label_warnings import record_warning, remedy_text
from bflnode.node.ingest.datasets import summary
from bflnode.node.owner.enrolment import usable_datasets
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.actors import system_user
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from tests.node.command_line import read, run
from tests.node.privacy.sites import SCHEMA, founded, patients
from tests.node.rpc.test_logins import HOSTILE, PROXY, command, form, stewarded
from tests.screens import on_terminal, one_screen

TASK = bytes(32)


DICTIONARY = f"""[schema]
{SCHEMA[SCHEMA.index("[schema.columns]") :]}ill = {{ levels = ["0", "1"] }}
"""


def warn(home, text, name="shard", task=TASK):
    version = DatasetStore.of(home).recipe_version(name)
    record_warning(home, Slot(task, 2, 0), version, text, dataset=name)


def follow(home, text, **places):
    """Run the first `data add` command of a text, with values for its placeholders."""
    advice = re.search("`bflnode (data add .*?)`", " ".join(text.split()))[1]
    return read(*(places.get(word, word) for word in shlex.split(advice)), "--home", home.root)


def test_only_images_get_the_advice_on_polarity_and_folders(tmp_path):
    [home] = founded(tmp_path)
    read("data", "add", "scans", "digits", "--home", home.root)
    store = DatasetStore.of(home)

    for advice in ("reversed polarity", "folders"):
        assert [advice in remedy_text(name, TASK, store) for name in ("scans", "shard")] == [True, False]


@pytest.mark.parametrize("kind", ["encoded", "table", "folder"])
def test_the_advised_correction_keeps_the_kind_of_dataset(tmp_path, monkeypatch, kind):
    [home] = founded(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(home.root))
    (dictionary := tmp_path / "dictionary.toml").write_text(DICTIONARY)
    (folder := tmp_path / "my scans").mkdir()
    (folder / "scan.bin").write_bytes(b"scan")
    source = {"table": [tmp_path / "north.csv", "--schema", dictionary], "folder": [f"folder:{folder}"]}
    if kind in source:
        read("data", "add", "shard", *source[kind], "--force", "--home", home.root)
    path = DatasetStore.of(home).path("shard")
    before = summary(path)
    warn(home, "a finding", task=bytes.fromhex(read("task", "show", "0", "--home", home.root)["id"]))
    assert "may be wrong in shard" in one_screen("status")

    corrected = patients(tmp_path, "north", 190)
    follow(home, on_terminal("data", "labels"), SOURCE=corrected, FILE=corrected)

    assert (summary(path).schema, summary(path).folder) == (before.schema, before.folder)
    assert "may be wrong" not in one_screen("status")


@pytest.mark.slow
def test_encoding_a_registered_table_for_one_schema_warns_and_can_be_undone(tmp_path):
    [home], table = founded(tmp_path), tmp_path / "north.csv"
    (dictionary := tmp_path / "dictionary.toml").write_text(DICTIONARY)

    def ended(*options):
        warnings = read("data", "add", "shard", table, *options, "--force", "--home", home.root)["warnings"]
        return [text for text in warnings if "no longer a registered table" in text]

    assert ended("--task", "0") == ended("--schema", dictionary) == ended() == []
    [warning] = ended("--task", "0")
    assert follow(home, warning, FILE=table, DICTIONARY=dictionary)["table"]


@pytest.mark.parametrize("columns", [["age"], ["age", "pulse"]])
def test_rows_of_another_schema_are_refused_with_the_advice_to_register_the_table(tmp_path, columns):
    [home], table = founded(tmp_path), tmp_path / "north.csv"
    (dictionary := tmp_path / "dictionary.toml").write_text(DICTIONARY)
    inputs = "".join(f"{name} = {{ centre = 50, scale = 30 }}\n" for name in columns)
    (other := tmp_path / "other.toml").write_text(SCHEMA[: SCHEMA.index("age =")] + inputs)
    read("data", "add", "shard", table, "--schema", other, "--force", "--home", home.root)
    site = genesis_context(home, home.load_genesis())
    gate, task = Gate(DatasetStore.of(home)), site.tasks[0]

    with pytest.raises(DatasetError) as refusal:
        usable_datasets(gate, site, task)

    assert follow(home, str(refusal.value), NAME="shard", FILE=table, DICTIONARY=dictionary)["table"]
    assert usable_datasets(gate, site, task) == ["shard"]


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
