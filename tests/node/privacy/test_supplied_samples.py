"""A requester's samples are compared with the home's datasets and withdrawals by their identifiers, as an import is."""

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.recipes.validation import pack_validation, validation_arrays
from bflnode.node.config.home import Home
from tests.compat.studies import save_table
from tests.fl.encoders.tiny import tiny_checkpoint
from tests.node.command_line import read, run
from tests.node.tasks.test_modules import CLASSIFIER, described

from .sites import SCHEMA, founded, patients
from .test_task_files import NEEDS_NOISE, WITHDRAWN, published

pytestmark = pytest.mark.slow

INCLUDES = "it includes people who have withdrawn. To keep it at this site, leave these people out"

TABLE_TASK = f'architecture = "mlp/1x1x2/2"\nepsilon = 0\nsimilarity = "prototypes"\n{SCHEMA}'

SHAPE = (3, 6, 6)


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    folder = tmp_path_factory.mktemp("samples")
    founded(folder, init=("--unit", "patient"))
    return folder


@pytest.fixture
def home(template, tmp_path, monkeypatch):
    """Its table has the patients north0 to north199, and requires privacy."""
    shutil.copytree(template, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", "north")
    (home := Home(tmp_path / "north")).confirm_withdrawals()
    return home


def obstacle(task, **settings):
    lines = "".join(f'{key} = "{value}"\n' for key, value in settings.items())
    Path("task.toml").write_text(f'name = "next"\nrounds = 1\nreward = 0.001\nparticipants = 2\n{lines}{task}')
    return read("task", "publish", "task.toml", "--dry-run")["obstacle"]


def allow_and_withdraw(*identifiers):
    for name in (one["name"] for one in read("data", "list")):
        read("data", "policy", name, "--privacy", "optional")
    read("data", "withdraw", *identifiers, "--allow-unknown", "--yes")


def names(numbers):
    return [f"north{number}" for number in numbers]


def visits(identifiers, column="patient"):
    """New measurements, which only the identifiers link to the dataset."""
    draw, count = np.random.default_rng(0), len(identifiers)
    values = {"age": draw.normal(55, 10, count), "pulse": draw.normal(140, 20, count), "ill": np.arange(count) % 2}
    save_table(Path("visits.csv"), **{column: identifiers}, **values)
    return "visits.csv"


def scans(folder, identifiers, seed=0):
    shutil.rmtree(folder, ignore_errors=True)
    images = np.random.default_rng(seed).integers(0, 256, (len(identifiers), *SHAPE[1:], 3), np.uint8)
    for number, (name, image) in enumerate(zip(identifiers, images, strict=True)):
        (place := Path(folder, str(number % 2), name)).mkdir(parents=True)
        Image.fromarray(image).save(place / "scan.png")
    return folder


def notes(identifiers):
    draw = np.random.default_rng(0)
    texts = ["".join(draw.choice(list("abcdefgh"), 9)) for _ in identifiers]
    save_table(Path("notes.csv"), patient=identifiers, text=texts, topic=np.arange(len(texts)) % 2)
    return "notes.csv"


def table_probe(identifiers):
    return obstacle(TABLE_TASK, probe=visits(identifiers))


def table_validation(identifiers):
    task = f'epsilon = 0\nsolver = "gradient"\npay = "shapley"\n{SCHEMA}'
    return obstacle(task, validation=visits(identifiers))


def image_probe(identifiers):
    return obstacle("", architecture="mlp/3x6x6/2", similarity="prototypes", probe=scans("later", identifiers))


def own_model_validation(identifiers):
    module = replace(CLASSIFIER, input_shape=SHAPE, loads_data=False)
    folder = scans("later", identifiers)
    return obstacle('classes = ["0", "1", "2"]', **described(module), pay="shapley", validation=folder)


def text_validation(identifiers):
    task = 'encoder = "tiny/bert"\ntext = "text"\ntarget = "topic"\nclasses = ["0", "1"]\npay = "shapley"'
    return obstacle(task, validation=notes(identifiers))


@pytest.mark.parametrize("offer", [table_probe, table_validation, image_probe, own_model_validation, text_validation])
def test_identifiers_decide_whether_new_records_may_be_published(home, offer, monkeypatch):
    if offer is text_validation:
        monkeypatch.setenv("BFLNODE_ENCODERS", str(home.root.parent / "encoders"))
        monkeypatch.setenv("BFLNODE_EMBEDDINGS", str(home.root.parent / "embeddings"))
        read("encoder", "fetch", "tiny/bert", "--from", tiny_checkpoint("bert", Path("bert").absolute()))
    strangers = [f"south{number}" for number in range(40)]
    assert offer(strangers) == ""
    assert NEEDS_NOISE in offer([*strangers, "north7"])

    allow_and_withdraw("north7", "west1")
    assert INCLUDES in offer(names(range(40)))
    assert INCLUDES in offer([*strangers, "west1"])
    assert offer(names(range(8, 48))) == offer(strangers) == ""


def test_a_person_counts_even_if_the_drawn_subset_may_lack_them(home):
    assert NEEDS_NOISE in table_probe([*(f"south{number}" for number in range(20_000)), "north7"])


def test_a_column_mapping_names_the_identifier_column_and_leaves_people_out(home):
    allow_and_withdraw("north7", "--unit", "patient")
    Path("visits.toml").write_text('unit = "mrn"\n')
    assert INCLUDES in obstacle(TABLE_TASK, probe=visits(names(range(40)), "mrn"))
    Path("visits.toml").write_text('unit = "mrn"\nleave_out.mrn = ["north7"]\n')
    assert obstacle(TABLE_TASK, probe="visits.csv") == ""


def test_a_withdrawn_record_is_refused_under_another_identifier_or_without_one(home):
    allow_and_withdraw("north7")
    Path("export.csv").write_text(Path("north.csv").read_text().replace("north7,", "new1,"))
    assert INCLUDES in obstacle(TABLE_TASK, probe="export.csv")
    Path("export.csv").write_text(Path("north.csv").read_text().replace("patient,", "note,"))
    assert WITHDRAWN in obstacle(TABLE_TASK, probe="export.csv")
    assert WITHDRAWN in table_probe([*names(range(8, 48)), ""])


def test_a_recipes_arrays_are_compared_as_data_add_would_read_them(home):
    pixels = np.random.default_rng(0).integers(0, 256, (60, *SHAPE[1:], 3)).astype(np.float32)
    np.savez("points.npz", x=pixels, y=np.arange(60) % 2)
    read("data", "add", "points", "points.npz", "--privacy", "required", "--disjoint")
    for module in (None, ModuleSpec(loads_data=True)):
        refusal = obstacle("", **described(module), pay="shapley", validation="points.npz")
        assert "dataset points requires differential privacy" in refusal


def test_a_stored_dataset_is_recognised_by_identifiers_that_are_not_published(home):
    read("data", "add", "later", scans("later", names(range(40))))
    shutil.copy(home.data_sets / "later.npz", "later.npz")
    assert NEEDS_NOISE in obstacle("", **described(None), pay="shapley", validation="later.npz")
    np.savez("keys.npz", **dict.fromkeys(("x_test", "units_test", "person_keys_test", "row_keys_test"), np.ones(3)))
    assert list(validation_arrays(pack_validation(Path("keys.npz")))) == ["x_test"]


def test_a_founders_probe_set_is_recognised_by_identifiers(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data = patients(tmp_path, "north")

    def init(name, probe):
        Path("network.toml").write_text(f'name = "next"\nfounders = ["north"]\nprobe = "{probe}"\n{TABLE_TASK}')
        return run(
            "init", "--home", name, "--network", "network.toml", "--name", "north", "--data", data, "--unit", "patient"
        )

    assert init("strangers", patients(tmp_path, "south").name).exit_code == 0
    assert published(Home(Path("strangers"))) == []
    assert "All members get it without noise" in " ".join(init("own", visits(names(range(40)))).output.split())
    assert [entry.note for entry in published(Home(Path("own")))] == ["sample of records"]


def test_identifiers_are_recognised_under_another_heading(home):
    strangers = [f"south{number}" for number in range(40)]
    assert NEEDS_NOISE in obstacle(TABLE_TASK, probe=visits([*strangers, "north7"], "PatientNo"))
    allow_and_withdraw("west1")
    assert INCLUDES in obstacle(TABLE_TASK, probe=visits([*strangers, "west1"], "PatientNo"))
    assert obstacle(TABLE_TASK, probe=visits(strangers, "PatientNo")) == ""


def test_samples_get_the_warning_of_an_import_where_the_node_cannot_tell(home):
    def doubts(identifiers, column):
        assert obstacle(TABLE_TASK, probe=visits(identifiers, column)) == ""
        notes = read("task", "publish", "task.toml", "--dry-run")["notes"]
        return "".join(note for note in notes if "withdrawn" in note)

    strangers = [f"south{number}" for number in range(40)]
    assert doubts(strangers, "remark") == ""
    allow_and_withdraw("north7")
    for column in ("remark", "PatientNo"):
        assert "the probe set has no identifiers, so people who have withdrawn cannot" in doubts(strangers, column)
    assert "cannot tell whether the probe set holds people who have withdrawn" in doubts(strangers, "patient")
    assert doubts(names(range(8, 48)), "patient") == ""
