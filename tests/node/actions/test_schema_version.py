"""A schema without `version` has version 2, unless the home already has it in version 1."""

from pathlib import Path

import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.actions.importing.sources import table_of_task
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.actions.schema_version import with_home_version
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import schema_blob
from bflnode.node.tasks.task_file import parse_settings
from tests.node.command_line import read
from tests.node.privacy.sites import patients

COLUMNS = """
[schema.columns]
age = { centre = 55, scale = 10 }
pulse = { centre = 140, scale = 20 }
"""

DICTIONARY = COLUMNS + "ill = { levels = [0, 1] }\n"

WITH_TARGET = 'target = "ill"\n[schema.classes]\nno = [0]\nyes = [1]\n' + COLUMNS


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))
    return Home(tmp_path / "home")


def typed(text, version=""):
    Path("typed.toml").write_text(f"[schema]\n{version}\n{text}")
    return Path("typed.toml")


def imported_version(home, schema, *options):
    read("data", "add", "shard", patients(Path(), "south"), "--schema", schema, "--force", *options)
    return Schema.from_bytes(load_shard(home.shard).schema).version


@pytest.mark.parametrize(("stated", "version"), [("", 2), ("version = 1", 1)])
def test_a_dictionary_has_the_version_of_the_genesis(home, stated, version):
    read("found", "--name", "north", "--schema", typed(DICTIONARY, stated), "--yes")
    assert with_home_version(home, read_schema(typed(DICTIONARY))).version == version
    assert with_home_version(home, read_schema(typed(DICTIONARY.replace("55", "56")))).version == 2
    assert with_home_version(home, read_schema(typed(DICTIONARY, "version = 2"))).version == 2


@pytest.mark.parametrize(("text", "offer"), [(WITH_TARGET, ()), (DICTIONARY, ("--exclude", "pulse"))])
def test_imports_and_tasks_keep_the_version_of_a_stored_dataset(home, text, offer):
    read("found", "--name", "north", "--yes")
    assert imported_version(home, typed(text), *offer) == 2
    assert imported_version(home, typed(text, "version = 1"), *offer) == 1
    assert imported_version(home, typed(text), *offer) == 1
    roles = {"outcome": "ill"} if offer else {}
    schema = read_schema(typed(text)).to_document()
    settings = parse_settings({"name": "risk", "reward": 1, "participants": 3, "schema": schema, **roles})
    assert Schema.from_bytes(draft_task(home, settings, Path()).schema).version == 1


def test_a_founding_task_with_version_1_keeps_it(home):
    network = f'name = "clinics"\nfounders = ["north"]\nschema = "{typed(WITH_TARGET, "version = 1")}"\n'
    Path("network.toml").write_text(network)
    member = read("init", "--network", "network.toml", "--name", "north", "--data", patients(Path(), "north"))
    read("found", "network.toml", member["member_file"], "-o", "genesis.json")
    read("init", "--genesis", "genesis.json", "--home", "south")
    assert with_home_version(Home(Path("south")), read_schema(typed(WITH_TARGET))).version == 1


@pytest.mark.parametrize("version", [1, 2])
def test_the_file_stands_for_a_task_schema_of_either_version(home, version):
    schema = read_schema(typed(WITH_TARGET))
    wanted = schema.with_default_version(version)
    assert table_of_task(home, schema_blob(wanted.to_bytes()), TableOptions(schema=schema)).schema == wanted
