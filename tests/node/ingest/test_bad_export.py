"""The commands that draft a dictionary give the same hints, and a later export says what has changed."""

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.cli.datasets import unlisted_values
from bflnode.node.cli.training import task_publish
from bflnode.node.config.home import Home
from tests.fl.tables.tables import csv_of
from tests.node.command_line import complaint, read, run
from tests.node.testnets.auto.trials import created

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def patients(rows, seed=0):
    """About an eighth have the outcome, whose risk rises with age."""
    random = np.random.default_rng(seed)
    age, weight = random.uniform(20, 80, rows).round(), random.normal(80, 15, rows).round(1)
    is_ill = random.random(rows) < 1 / (1 + np.exp(2.6 - (age - 50) / 12))
    return {"patient_id": 10_000 * seed + np.arange(rows), "age": age, "weight": weight, "y": words(is_ill)}


def words(is_ill):
    return np.where(is_ill, "yes", "no")


def reversed_outcome(columns):
    return columns | {"y": words(columns["y"] == "no")}


def write(name, columns, rows=slice(None)):
    Path(name).parent.mkdir(exist_ok=True)
    csv_of(Path(name), **{key: values[rows] for key, values in columns.items()}).with_suffix(".toml").unlink()
    return name


def found(home, *options):
    done = run("found", "--name", "north", "--home", home, "--yes", *options)
    assert done.exit_code == 0, done.output
    return done


def hints(path):
    return {one.name: (one.rises_with, getattr(one, "rare", "")) for one in read_schema(Path(path)).columns}


def test_every_command_gives_a_dictionary_that_shows_its_hints_and_stops_a_reversed_outcome():
    own = ("--data", write("sites/north.csv", patients(700)), "--unit", "patient_id")
    shutil.copy(write("south.csv", reversed_outcome(patients(400, 1))), "sites")
    created("one", *own, "--outcome", "y", "-v", 2)
    several = ("testnet", "init", "-o", "several", "--sites", "sites", "--outcome", "y", "--unit", "patient_id")
    message = complaint(run(*several), 1)
    swap = re.search(r"south: y .* swapped\? If so, write (.*) in \S*sites/south.toml, and otherwise value", message)
    Path("sites/south.toml").write_text(swap[1].replace(" and ", "\n"))
    trial = run(*several)
    assert trial.exit_code == 0, trial.output
    read("data", "schema", *own[1:], "-o", "drafted.toml")
    expected = {"age": ("", ""), "weight": ("", ""), "y": ("high age", "yes")}
    assert hints("drafted.toml") == expected

    for home, options in {"a": (), "b": ("--schema", "one"), "c": ("--schema", "several")}.items():
        shown = found(home, *own, *options).stderr
        assert hints(Home(Path(home)).dictionary_file) == expected
        assert 'rises_with = "high age", rare = "yes"' in shown
        assert "The hints `codes`, `rises_with` and `rare` come from your rows" in " ".join(shown.split())
        assert "Are its codes swapped?" in complaint(run("data", "add", "south", "south.csv", "--home", home), 1)

    found("d", *own, "--schema", "one", "--exclude", "age")
    assert "age" not in Home(Path("d")).dictionary_file.read_text()


@pytest.mark.parametrize(("typed", "is_reversed"), [("y\n", False), ("n\ny\n", True), ("n\nn\n", None)])
def test_a_terminal_can_swap_the_codes_keep_them_or_refuse_the_file(monkeypatch, typed, is_reversed):
    found("north", "--data", write("north.csv", patients(700)), "--unit", "patient_id")
    monkeypatch.setattr(unlisted_values, "has_terminal", lambda: True)
    export = write("south.csv", reversed_outcome(patients(400, 1)))

    done = run("data", "check", export, "--schema", Home(Path("north")).dictionary_file, typed=typed)

    assert done.exit_code == (4 if is_reversed is None else 0), done.output
    if is_reversed is not None:
        assert ('value.y.yes = "yes"' in Path("south.toml").read_text()) == is_reversed


def test_the_rare_hint_is_published_and_the_dataset_fits_the_task(monkeypatch):
    drafts, draft = [], task_publish.draft_for_chain
    monkeypatch.setattr(task_publish, "draft_for_chain", lambda *given: drafts.append(draft(*given)) or drafts[-1])
    found("north")
    read("data", "schema", write("own.csv", patients(400)), "--outcome", "y", "-o", "y.toml")
    read("data", "add", "shard", "own.csv", "--schema", "y.toml", "--home", "north")
    Path("task.toml").write_text('name = "risk"\nschema = "y.toml"\nparticipants = 3\nreward = 1\n')

    read("task", "publish", "task.toml", "--dry-run", "--home", "north")

    assert Schema.from_bytes(drafts[0].schema) == replace(read_schema(Path("y.toml")), rare="yes")
    assert load_shard(Home(Path("north")).shard).schema == drafts[0].schema


@pytest.mark.parametrize("outcome", [(), ("--outcome", "y")])
def test_a_later_export_counts_the_known_persons_that_changed_in_each_column(outcome):
    later = patients(700) | {"patient_id": np.arange(700) % 600}  # the last hundred rows are second visits
    found("north")
    read("data", "schema", write("first.csv", later, slice(650)), *outcome, "--unit", "patient_id", "-o", "all.toml")
    add = ("data", "add", "shard", "--home", "north", "--force")
    assert read(*add, "first.csv", "--schema", "all.toml", "--unit", "patient_id")["changes"] is None
    later["patient_id"][:7] += 5000  # their second visits stay, and are paired with themselves
    later["weight"][[20, 620, 30, 690]] += 1
    later["y"][100:103] = words(later["y"][100:103] == "no")
    write("later.csv", later, np.arange(700) != 300)

    changes = read(*add, "later.csv")["changes"]

    assert changes | {"text": ""} == {
        "known": 599,
        "new": 7,
        "gone": 1,
        "changed": {"weight": 2, "y": 3},
        "uncompared": [],
        "text": "",
    }
    assert "606 known persons, 0 new, 0 gone; no value changed" in run(*add, "later.csv").stdout


def test_a_later_export_without_a_person_column_says_that_rows_could_not_be_compared():
    found("north", "--data", write("own.csv", {key: patients(200)[key] for key in ("age", "weight", "y")}))
    changes = read("data", "add", "shard", "own.csv", "--home", "north", "--force")["changes"]

    assert changes["text"].startswith("rows could not be compared with the earlier export: no column identifies")
    assert changes["changed"] is None


def test_a_founder_who_repeats_init_sees_the_changes_too():
    own = patients(200)
    read("data", "schema", write("own.csv", own), "--outcome", "y", "--unit", "patient_id", "-o", "y.toml")
    Path("network.toml").write_text('name = "clinics"\nfounders = ["north"]\nschema = "y.toml"\n')
    init = ("init", "--network", "network.toml", "--name", "north", "--home", "north")
    assert read(*init, "--data", "own.csv", "--unit", "patient_id")["changes"] is None
    write("own.csv", own | {"weight": own["weight"] + 0.5})

    done = run(*init, "--data", "own.csv", "--confirm", "values:weight")

    assert "200 known persons, 0 new, 0 gone; changed: weight in 200" in done.stdout
    assert json.loads(run(*init, "--json").stdout)["changes"] is None


SWAP = 'value.y.yes = "no"\nvalue.y.no = "yes"\n'


def south_with(columns, mapping=""):
    """A home with this first export, under a dictionary of right data."""
    read("data", "schema", write("north.csv", patients(700)), "--unit", "patient_id", "-o", "all.toml")
    write("first.csv", columns)
    Path("first.toml").write_text(mapping)
    found("south", "--schema", "all.toml", "--data", "first.csv", "--unit", "patient_id")
    return ("data", "add", "shard", "--force", "--home", "south")


@pytest.mark.parametrize(
    ("options", "reason"),
    [((), "still contradict this hint"), (("--answers", "first.toml"), "y would change for 400 of 400 known persons")],
)
def test_an_earlier_mapping_cannot_reverse_a_corrected_export(options, reason):
    add = south_with(reversed_outcome(right := patients(400, 1)), SWAP)
    before = Home(Path("south")).shard.read_bytes()

    message = complaint(run(*add, write("later.csv", right), *options), 1)

    assert reason in message
    assert Home(Path("south")).shard.read_bytes() == before
    Path("later.toml").touch()
    assert read(*add, "later.csv")["changes"]["changed"] == {}


def test_an_inherited_mapping_cannot_reverse_new_persons_against_a_hint():
    add = south_with(reversed_outcome(patients(400, 1)), SWAP)

    message = complaint(run(*add, write("later.csv", patients(400, 2))), 1)

    assert "The mapped values still contradict this hint" in message
    assert "bflnode data mapping shard -o later.toml" in message
    assert (
        read(*add, write("later.csv", reversed_outcome(patients(400, 2))), "--confirm", "records")["changes"]["new"]
        == 400
    )


ROWS = np.arange(300)
GRADES, RARE = np.array(["low", "medium", "high"]), words(ROWS % 25 == 0)


@pytest.mark.parametrize(
    ("first", "later", "is_refused"),
    [
        pytest.param(GRADES[ROWS % 3], GRADES[2 - ROWS % 3], True, id="a scale whose middle stays"),
        pytest.param(RARE, np.roll(RARE, 1), True, id="a rare outcome that has slipped by a row"),
        pytest.param(ROWS + 0.5, ROWS + 1.5, True, id="a year older"),
        pytest.param(words(ROWS % 2), np.where(ROWS < 60, "", words(ROWS % 2)), True, id="emptied"),
        pytest.param(ROWS + 0.5, ROWS + 0.5 + (ROWS < 31), True, id="over a tenth"),
        pytest.param(ROWS + 0.5, ROWS + 0.5 + (ROWS < 30), False, id="a tenth"),
        pytest.param(np.where(ROWS < 6, words(ROWS % 2), ""), words(ROWS % 2), False, id="filled in"),
    ],
)
def test_many_changed_values_stop_a_later_export_until_they_are_confirmed(first, later, is_refused):
    levels = sorted({*first.tolist(), *later.tolist()} - {""})
    column = f"levels = {json.dumps(levels)}" if first.dtype.kind == "U" else "centre = 150, scale = 100"
    Path("all.toml").write_text(f"[schema.columns]\nz = {{ scale = 100 }}\nx = {{ {column} }}\n")
    own = {"patient_id": ROWS, "z": ROWS - 150.5}
    found("south", "--schema", "all.toml", "--data", write("first.csv", own | {"x": first}), "--unit", "patient_id")
    add = ("data", "add", "shard", write("later.csv", own | {"x": later}), "--force", "--home", "south")

    done = run(*add)

    assert done.exit_code == int(is_refused), done.output
    assert (f"run `bflnode {' '.join(add)} --confirm values:x`" in done.output) == is_refused
    read(*add, "--confirm", "values:x")


@pytest.mark.parametrize("unit", ["patient_id", "none"])
def test_added_rows_need_no_option_in_any_order_and_a_slipped_join_does(unit):
    visits = patients(900) | {"patient_id": np.arange(900) % 300}
    found("north", "--data", write("own.csv", visits, slice(600)), "--unit", unit)
    add = ("data", "add", "shard", "own.csv", "--force", "--home", "north")
    visits["weight"][:5] += 1

    write("own.csv", visits, slice(None, None, -1))
    read(*add)
    write("own.csv", visits | {"y": np.roll(visits["y"], 1)})

    assert f"--confirm {'records' if unit == 'none' else 'values:y'}`" in complaint(run(*add), 1)
