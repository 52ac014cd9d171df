"""Registering a table once, and the gate's releases from its views."""

import tomllib
from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.tables.schemas.columns import TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.fl.tables.views.roles import Roles, with_roles
from bflnode.node.owner.enrolment import candidates, usable_datasets
from bflnode.node.privacy.datasets import views
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.publish import build_draft
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import read, run
from tests.node.privacy.sites import Site, patients
from tests.node.tasks.task_files import read_order

DICTIONARY = """
[schema.columns]
age = { low = 0, high = 120, centre = 55, scale = 10 }
pulse = { low = 0, high = 300, centre = 140, scale = 20 }
ill = { levels = [0, 1] }
"""

NOBODY = (TargetClass(name="old", at_least=110, below=115), TargetClass(name="older", at_least=115))


@pytest.fixture
def site(tmp_path):
    (tmp_path / "dictionary.toml").write_text(DICTIONARY)
    made = Site(tmp_path)
    made.dictionary = read_schema(tmp_path / "dictionary.toml")
    return made


def register(site, *options, name="south", count=200):
    file = patients(site.folder, "south", count, visits=2)
    return site.command("data", "add", name, file, "--schema", site.folder / "dictionary.toml", *options)


def publish(site, schema, **terms):
    """A task like the founding one, with another schema."""
    number = site.publish(schema=BlobStore(site.home.blobs).put(schema.to_bytes()), class_names=(), **terms)
    classes = len(schema.class_names)
    model = {"architecture": f"linear/1x1x{schema.features}/{classes}", "classes": classes}
    site.change(number, specification=replace(site.task(number).specification, **model))
    return number


def roles(site, outcome, *columns):
    return with_roles(site.dictionary, Roles(outcome=outcome, columns=columns))


def test_tasks_with_different_targets_share_the_tables_split_unit_and_budget(site):
    register(site, "--unit", "patient", "--disjoint")
    tasks = [publish(site, roles(site, *names), epsilon_milli=500) for names in (("ill", "age"), ("pulse", "ill"))]
    spent, people = [], []
    for number in tasks:
        assert usable_datasets(site.gate, site.context, site.task(number)) == ["south"]
        site.register(number, "south")
        plan = site.train(number, 1)
        plan.require_unchanged()
        view = load_shard(plan.path)
        assert (view.unit, len(view.train)) == ("patient", 2 * len(set(view.train.units)))
        people.append(set(view.train.person_keys))
        spent.append(site.budget("south")["epsilon"])
    assert people[0] == people[1]
    assert 0 < spent[0] < spent[1]
    assert (
        len([entry for entry in site.gate.ledger.entries() if (entry.event, entry.dataset) == ("count", "south")]) == 2
    )


def test_private_task_takes_an_empty_view_and_one_without_noise_does_not(site):
    register(site, "--privacy", "optional")
    empty = replace(roles(site, "ill", "pulse"), target="age", classes=NOBODY)
    private, plain = publish(site, empty), publish(site, empty, epsilon_milli=0)
    assert candidates(site.gate, site.context, site.task(private)) == {"south": ""}
    assert site.register(private, "south").samples < 150  # the table has 320 training rows
    assert len(load_shard(site.train(private, 1).path).train) == 0
    with pytest.raises(PolicyError):
        site.register(plain, "south")


def test_next_export_keeps_offer_and_split_and_drops_the_views(site, monkeypatch):
    monkeypatch.setattr(views, "MAX_VIEWS", 2)
    (site.folder / "south.toml").write_text('factor.pulse = 1\nleave_out.patient = ["south7"]  # Mrs Miller\n')
    assert register(site, "--unit", "patient", "--exclude", "pulse")["table"]["columns"] == ["age", "ill"]
    store, before = site.gate.store, load_shard(site.gate.store.path("south"))
    assert not any(text in store.path("south").read_bytes() for text in (b"south7", b"Miller"))
    assert not np.isin(before.train.units, store.load("south").train.units).any()
    with pytest.raises(DatasetError, match="dataset south does not offer the column pulse"):
        usable_datasets(site.gate, site.context, site.task(publish(site, roles(site, "ill", "pulse"))))
    numbers = [publish(site, replace(roles(site, "ill", "age"), clip=clip)) for clip in (1, 2, 3)]
    paths = [store.view("south", site.task(number).terms) for number in numbers]
    assert store.views.files("south") == sorted(paths[1:])
    site.register(numbers[0], "south")
    plan = site.train(numbers[0], 1)

    again = site.command("data", "add", "south", patients(site.folder, "south", 250, visits=2), "--force")
    assert (again["table"]["columns"], again["train"] + again["test"]) == (["age", "ill"], 498)
    assert register(site, "--force", count=250)["table"]["columns"] == ["age", "ill"]
    assert store.views.files("south") == []
    with pytest.raises(PolicyError, match="replaced during the round"):
        plan.require_unchanged()
    after = load_shard(site.train(numbers[0], 2).path)
    assert set(before.train.row_keys) < set(after.train.row_keys)
    assert set(before.test.row_keys) < set(after.test.row_keys)
    site.command("data", "remove", "south")
    assert list(store.views.folder.iterdir()) == []


@pytest.mark.parametrize("unit", [("--unit", "patient"), ()])
def test_restrictions_pass_between_tables_and_stored_datasets(site, unit):
    added = register(site, *(unit or ("--unit", "none")), "--min-colluders", "2")
    assert any("no column identifies the person" in text for text in added["warnings"]) != bool(unit)
    stored = site.command("data", "add", "copy", site.folder / "south.csv", *(() if unit else ("--unit", "none")))
    assert (stored["table"], stored["policy"]["min_colluders"]) == (None, 2)
    assert stored["policy"]["unit"] == "patient" * bool(unit)
    site.command("data", "policy", "copy", "--min-colluders", "3")
    assert register(site, name="second")["policy"]["min_colluders"] == 3
    site.command("data", "remove", "copy")
    words = ("data", "add", "third", site.folder / "south.csv", "--schema", site.folder / "dictionary.toml")
    assert "are also in dataset" in run(*words, "--disjoint", "--home", site.home.root).output


def test_table_from_a_stored_dataset_serves_its_task_with_the_same_rows(site):
    stored = load_shard(site.home.shard)
    site.register(0)
    assert site.command("data", "add", "shard", "dataset:shard", "--force")["table"]["columns"] == [
        "age",
        "pulse",
        "ill",
    ]
    view = load_shard(site.train(0, 1).path)
    assert view.is_view
    assert np.array_equal(view.train.inputs, stored.train.inputs)
    assert np.array_equal(all_records(view).labels, all_records(stored).labels)


def test_table_with_another_data_key_is_refused_and_reported(site):
    from bflnode.node.diagnosis.data_faults import data_faults

    register(site, "--unit", "patient")
    site.home.data_key_file.unlink()
    with pytest.raises(DatasetError, match="not registered with this home's data key"):
        site.gate.store.view("south", site.task(0).terms)
    assert "dataset south has the keys of another home" in [fault.text for fault in data_faults(site.home)]
    site.command("data", "add", "south", site.folder / "south.csv", "--force")
    assert site.gate.store.view("south", site.task(0).terms).is_file()


def task_schema(folder, settings):
    (folder / "task.toml").write_text(f'name = "t"\nreward = 1\nschema = "dictionary.toml"\n{settings}')
    return Schema.from_bytes(build_draft(read_order(folder / "task.toml"), folder).schema)


def test_drafted_dictionary_gives_each_task_its_schema(tmp_path):
    answer = read("data", "schema", patients(tmp_path, "north"), "--for-analysis", "-o", tmp_path / "dictionary.toml")
    assert tomllib.loads((tmp_path / "dictionary.toml").read_text())["schema"].keys() == {"version", "clip", "columns"}
    assert answer["left_out"].keys() == {"patient"}
    assert read("data", "check", patients(tmp_path, "south"), "--schema", tmp_path / "dictionary.toml")["fits"]
    for settings, target, classes, columns in (
        ('outcome = "ill"', "ill", ("0", "1"), ["age", "pulse"]),
        ('target = "ill"\nevent = 0\ncolumns = ["pulse"]', "ill", ("1", "0"), ["pulse"]),
        ('outcome = "pulse"\ncolumns = ["ill", "age"]', "pulse", ("pulse",), ["ill", "age"]),
        ('analysis = "logistic"\nformula = "ill ~ age"\nevent = 1', "", ("rows",), ["age", "ill"]),
    ):
        schema = task_schema(tmp_path, settings)
        assert (schema.target, schema.class_names, [one.name for one in schema.columns]) == (target, classes, columns)
    for settings, reason in (
        ("", "set outcome to one of age, pulse, ill"),
        ('outcome = "sick"', "has no column 'sick'"),
        ('outcome = "ill"\ncolumns = ["age", "ill"]', "ill is named twice"),
        ('outcome = "ill"\nevent = 2', "ill has no level 2"),
        ('outcome = "ill"\ntime = "age"', "a prediction model cannot use time"),
    ):
        with pytest.raises(TaskSettingsError, match=reason):
            task_schema(tmp_path, settings)
