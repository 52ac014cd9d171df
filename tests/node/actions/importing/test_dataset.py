"""Importing without a command line, and the offered columns in both forms of `init`."""

import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.actions.errors import ArgumentError, OperationError
from bflnode.node.actions.importing.dataset import NewDataset, import_dataset
from bflnode.node.config.home import Home
from bflnode.node.ingest.source import DataSource
from tests.node.command_line import complaint, read, run
from tests.node.privacy.sites import Site, patients

DICTIONARY = """
[schema.columns]
age = { low = 0, high = 120, centre = 55, scale = 10 }
pulse = { low = 0, high = 300, centre = 140, scale = 20 }
ill = { levels = [0, 1] }
"""

NETWORK = """
name = "clinics"
founders = ["north"]
schema = "dictionary.toml"
outcome = "ill"
columns = ["age"]
"""


@pytest.fixture
def export(tmp_path):
    (tmp_path / "dictionary.toml").write_text(DICTIONARY)
    (tmp_path / "network.toml").write_text(NETWORK)
    return patients(tmp_path, "south")


@pytest.fixture(params=["founder", "newcomer"])
def init(request, tmp_path, export):
    """One form of the command, without its data."""
    founding = ("init", "--network", tmp_path / "network.toml", "--name", "north")
    if request.param == "founder":
        return (*founding, "--home", tmp_path / "new")
    member = read(*founding, "--data", export, "--home", tmp_path / "north")["member_file"]
    read("found", tmp_path / "network.toml", member, "-o", tmp_path / "genesis.json")
    return ("init", "--genesis", tmp_path / "genesis.json", "--home", tmp_path / "new")


def stored_columns(path):
    return [column.name for column in Schema.from_bytes(load_shard(path).schema).columns]


@pytest.mark.parametrize("offer", [("--exclude", "pulse"), ("--columns", "age,ill")])
def test_init_stores_only_the_offered_columns(init, export, tmp_path, offer):
    answer = read(*init, "--data", export, "--schema", tmp_path / "dictionary.toml", *offer)
    assert answer["table"]["columns"] == stored_columns(Home(tmp_path / "new").shard) == ["age", "ill"]


def test_init_refuses_an_impossible_offer_before_it_writes(init, export, tmp_path):
    data = ("--data", export, "--schema", tmp_path / "dictionary.toml")
    assert "founding task cannot use" in complaint(run(*init, *data, "--exclude", "age"), 1)
    assert "postcode" in complaint(run(*init, *data, "--exclude", "postcode"), 1)
    assert "need a table as --data" in complaint(run(*init, "--exclude", "pulse"), 1)
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("init", ["founder"], indirect=True)
def test_a_founder_who_repeats_init_is_told_of_newly_offered_columns(init, export):
    read(*init, "--data", export, "--exclude", "pulse")
    assert read(*init, "--port", 4001)["table"]["columns"] == ["age", "ill"]
    assert "now also offers pulse" in run(*init, "--data", export).stderr


def test_an_import_returns_its_warnings_and_prints_nothing(export, tmp_path, capfd):
    home, table = Site(tmp_path).home, TableOptions(schema=read_schema(tmp_path / "dictionary.toml"), unit="patient")
    capfd.readouterr()

    def imported(exclude=(), **more):
        source = DataSource(data=("table", export), table=table, exclude=exclude)
        return import_dataset(home, NewDataset(name="south", source=source, **more))

    imported(exclude=("pulse",))
    again = imported(replaces=True)
    assert stored_columns(again.path) == ["age", "ill"]
    assert "still withholds" in again.warnings[0]
    with pytest.raises(OperationError, match="already exists"):
        imported()
    with pytest.raises(ArgumentError, match="takes that task's columns"):
        imported(exclude=("pulse",), task="0")
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize("is_networks", [True, False])
def test_a_new_table_withholds_what_all_other_tables_withhold(export, tmp_path, is_networks):
    home, dictionary = Site(tmp_path).home, tmp_path / "dictionary.toml"
    if is_networks:
        home.dictionary_file.write_text(DICTIONARY)
    table = TableOptions(schema=read_schema(dictionary), unit="patient")

    def imported(name, **offer):
        return import_dataset(
            home, NewDataset(name=name, source=DataSource(data=("table", export), table=table, **offer))
        )

    imported("first", exclude=("pulse",))
    if not is_networks:
        home.offers_file.unlink()  # the stored tables restore it
    misspelt = imported("frist")
    assert stored_columns(misspelt.path) == ["age", "ill"]
    assert "the table withholds pulse, as your other tables do" in misspelt.warnings[0]
    assert stored_columns(imported("named", columns=("age", "pulse")).path) == ["age", "pulse"]
    assert stored_columns(imported("last").path) == ["age", "pulse", "ill"]


def test_an_import_for_one_outcome_must_not_hold_a_withheld_column(export, tmp_path):
    home = Site(tmp_path).home
    home.dictionary_file.write_text(DICTIONARY)
    add = ("data", "add", "--home", home.root, "--unit", "patient")
    read(*add, "first", export, "--schema", home.dictionary_file, "--exclude", "pulse")
    assert "would hold pulse, which your tables withhold" in complaint(run(*add, "x", export, "--outcome", "ill"), 1)


def test_a_column_that_only_the_file_has_can_be_excluded(init, export, tmp_path):
    narrow = tmp_path / "narrow.toml"
    narrow.write_text("\n".join(line for line in DICTIONARY.splitlines() if not line.startswith("pulse")))
    assert read(*init, "--data", export, "--schema", narrow, "--exclude", "pulse")["table"]["columns"] == ["age", "ill"]


def test_excluding_a_column_that_is_imported_under_another_name_is_refused(export, tmp_path):
    (tmp_path / "renamed.toml").write_text(DICTIONARY.replace("pulse", "rate"))
    (tmp_path / "mapping.toml").write_text('column.rate = "pulse"')
    options = ("--schema", tmp_path / "renamed.toml", "--answers", tmp_path / "mapping.toml", "--exclude", "pulse")
    refused = run("data", "add", "south", export, *options, "--home", Site(tmp_path).home.root)
    assert "column 'pulse' is imported as rate: give that name to --exclude" in complaint(refused, 1)


def test_recipe_check_refuses_a_registered_table_and_a_folder_around_the_home(export, tmp_path):
    home = ("--home", Site(tmp_path).home.root)
    read("data", "add", "south", export, "--schema", tmp_path / "dictionary.toml", *home)
    (folder := tmp_path / "recipe").mkdir()
    (folder / "recipe.py").write_text("def build_model(config): ...\n")
    for name in ("shard", "south"):
        read("data", "policy", name, "--privacy", "optional", *home)
    refused = run("recipe", "check", folder, "--data", "south", "--no-sandbox", *home)
    assert "is a registered table, which recipes cannot use" in complaint(refused, 1)
    refused = run("recipe", "check", folder, "--data", tmp_path, "--no-sandbox", *home)
    assert "contains this node's datasets or keys" in complaint(refused, 1)
