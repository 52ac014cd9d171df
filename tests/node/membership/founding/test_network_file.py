"""What founders agree on: the same whatever it looks like, and every mistake is named."""

import re
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import HomeError
from bflnode.node.membership.founding.network_file import NetworkFile, draft_for_tables, draft_text, fitting_model
from bflnode.node.tasks.task_file import TaskSettings
from tests.node.command_line import run
from tests.node.membership.founding.founders import NETWORK, SCHEMA, agreement

CLASSES = ("healthy", "ill")


def test_the_draft_is_a_network_and_its_comments_are_the_defaults(tmp_path: Path) -> None:
    text = draft_text("mlp/1x2x2/2", CLASSES)
    plain = agreement(tmp_path, text).network
    settings = re.sub(r"^# (?=\[|\w+ = )", "", text, flags=re.MULTILINE)
    spelt_out = agreement(tmp_path, settings).network

    assert (plain.architecture, plain.classes, len(plain.founders)) == ("mlp/1x2x2/2", CLASSES, 4)
    assert spelt_out.model_fields_set >= {"combination", *NetworkFile.model_fields.keys() - TaskSettings.model_fields}
    assert spelt_out.model_copy(update={"admits": ""}) == plain
    assert spelt_out.admitting == plain.admitting


def test_the_draft_for_tables_has_their_schema_and_the_defaults_for_them(tmp_path: Path) -> None:
    schema = tmp_path / "schema.toml"
    schema.write_text(SCHEMA)
    text = draft_for_tables(schema)
    agreed = agreement(tmp_path, text)
    plain = agreed.network
    spelt_out = agreement(tmp_path, re.sub(r"^# (?=\[|\w+ = )", "", text, flags=re.MULTILINE)).network

    assert plain.columns == read_schema(schema)
    assert (plain.architecture, agreed.task.body.specification.rounds, plain.epsilon) == ("linear", 8, 2)
    assert (plain.training.epochs, plain.training.learning_rate) == (1, 0.3)
    assert dict(spelt_out) == {**dict(plain), "admits": "north", "election": "stake", "rounds": 8}


def test_photographs_of_any_size_and_with_any_names_have_a_draft(tmp_path: Path) -> None:
    for name, size in (("Frösche", (400, 300)), ("Vögel", (300, 400))):
        (tmp_path / "photos" / name).mkdir(parents=True)
        for number in range(3):
            Image.new("RGB", size, (number, len(name), 0)).save(tmp_path / "photos" / name / f"{number}.png")
    drafted = agreement(tmp_path, run("found", f"--draft=imagefolder:{tmp_path / 'photos'}").stdout).network

    assert (drafted.architecture, drafted.classes) == ("convnet/3x64x64/2", ("Froesche", "Voegel"))


@pytest.mark.parametrize(
    ("sites", "expected"),
    [
        ([("cat", "Dog"), ("CAT", "bird")], ("Dog", "bird", "cat")),
        ([("Frösche", "Vögel"), ("FROSCHE", "VOGEL")], ("FROSCHE", "VOGEL")),
        ([("a",), ("A", "a")], ("A", "a")),
        ([("10", "9"), ("2", "10")], ("2", "9", "10")),
    ],
)
def test_sites_that_spell_a_class_each_in_its_own_way_have_it_once(
    sites: list[tuple[str, ...]], expected: tuple[str, ...]
) -> None:
    parts = [LabelledData(np.zeros((1, 3, 64, 64), np.uint8), np.zeros(1, np.int64), names) for names in sites]
    assert fitting_model([Shard(part, part) for part in parts]) == (f"cnn/3x64x64/{len(expected)}", expected)


def test_a_draft_has_the_founders_that_are_named(tmp_path: Path) -> None:
    schema = tmp_path / "schema.toml"
    schema.write_text(SCHEMA)
    printed = run("found", f"--draft={schema}", "--founders", "Cleveland Clinic, basel").stdout
    assert agreement(tmp_path, printed).network.founders == ("Cleveland Clinic", "basel")


def test_two_files_are_the_same_if_they_say_the_same(tmp_path: Path) -> None:
    first = agreement(tmp_path).hash
    lines = NETWORK.strip().splitlines()
    other = "\ufeff# for us all\r\n" + "\r\n".join(f"{line}  # so" for line in reversed(lines))

    assert agreement(tmp_path, other).hash == first
    assert agreement(tmp_path, NETWORK.replace("rounds = 3", "rounds = 4")).hash != first


@pytest.mark.parametrize(
    ("old", "new", "fault"),
    [
        ('"south"', '"North"', "founders names north twice: give each organisation a name of its own"),
        ('"south"', '"../south"', "'../south' is not a valid file name|../south is not a valid file name"),
        ('"south"', '"Süd"', "write it in ASCII letters"),
        ('["north", "south", "east"]', "[]", "founders: give at least one"),
        ("rounds = 3", 'admits = "west"', "admits is west, which is not a founder: name one of them"),
        ("rounds = 3", "newcomers = -1", "newcomers: give at least 0"),
        ("rounds = 3", 'probe = "photos"', "photos does not exist"),
        ("rounds = 3", 'validation = "photos"', "needs a requester"),
        ("rounds = 3", "rounds = 3\n[schema]\ntarget = 3", "schema.target: name the column that is to be predicted"),
        ("rounds = 3", "rounds = three", "is not valid TOML"),
    ],
)
def test_a_mistake_is_named(tmp_path: Path, old: str, new: str, fault: str) -> None:
    assert old in NETWORK
    with pytest.raises(HomeError, match=fault):
        agreement(tmp_path, NETWORK.replace(old, new))
