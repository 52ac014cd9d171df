"""Founders sign and keep a task whose members are not known yet. Their copies must give the same genesis."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec, TaskManifest
from bflnode.fl.tensors.weights import serialize, table_of
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.membership.founding.founding_file import founding_text, read_founding_file
from bflnode.node.membership.founding.genesis import found
from bflnode.node.membership.founding.member import read_members
from bflnode.node.membership.founding.network_file import read_agreement
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.tasks.recipe_task import described_model
from tests.fl.recipes.modules import module_recipe
from tests.node.command_line import complaint, run
from tests.node.tasks.site_data import write_images
from tests.node.tasks.test_models import initialised, succeed
from tests.ready_python import starting_at_once

TENSORS = {"bias": np.zeros(3, np.float32)}
OWN_LOOP = RecipeSpec(name="own", digest="a" * 64, tensors=table_of(TENSORS).tensors, loop=ModuleSpec(loads_data=True))

TRAIN_ON_IMAGES = """
from torch import nn
CLASSES, INPUT_SHAPE = ("red", "green", "blue"), (3, 5, 5)
def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(75, 3))
def train(model, data, config):
    assert data[0][0].shape == INPUT_SHAPE
"""


@pytest.fixture(autouse=True)
def _own_folder(short_path, monkeypatch):
    monkeypatch.chdir(short_path)


def write_network(spec):
    Path("start").write_bytes(described_model(spec, serialize(TENSORS)))
    Path("network.toml").write_text(f'name = "n"\nfounders = ["north"]\nrecipe = "{spec.digest}"\ninitial = "start"\n')


def introduce(data="digits"):
    succeed("init", "--network", "network.toml", "--name", "north", "--data", data, "--home", "north")


def founding_recipe():
    return TaskManifest.from_bytes(read_founding_file(Path("genesis.json")).manifest).recipe


def test_a_founder_joins_with_an_own_loop():
    write_network(OWN_LOOP)
    introduce()
    founded = found(read_agreement(Path("network.toml")), read_members(Path("north/north.member")))
    Path("genesis.json").write_text(founding_text(founded, bytes(32)))
    Path("start").unlink()

    succeed("join", "genesis.json", "--home", "north", "--yes")

    assert founding_recipe() == OWN_LOOP


def test_a_founder_whose_copy_lacks_the_loop_is_told_to_sign_again():
    """Version 0.7.0 left the loop out of the copy and of the signed hash."""
    write_network(replace(OWN_LOOP, loop=None))
    introduce()
    write_network(OWN_LOOP)

    assert "`bflnode init --network` again" in complaint(run("found", "network.toml", "north/north.member"), 1)
    introduce()
    succeed("found", "network.toml", "north/north.member")
    succeed("join", "genesis.json", "--home", "north", "--yes")
    assert founding_recipe() == OWN_LOOP


@pytest.mark.slow
@starting_at_once()
def test_a_founder_imports_images_for_a_loop_without_load_data():
    module_recipe(Path("code"), TRAIN_ON_IMAGES)
    write_images(Path("images"))
    draft = succeed("found", "--draft=imagefolder:images", "--recipe", "code", "--founders", "north")
    Path("network.toml").write_text(draft)
    introduce("images")
    succeed("found", "network.toml", "north/north.member")
    succeed("join", "genesis.json", "--home", "north", "--yes")

    write_images(Path("later"), seed=1)
    succeed("data", "add", "later", "later", "--task", "0", "--home", "north")

    stored = [summary(DatasetStore(Home(Path("north"))).path(name)) for name in ("shard", "later")]
    assert [(one.input_shape, one.class_names) for one in stored] == [((3, 5, 5), ("red", "green", "blue"))] * 2


@pytest.mark.slow
@starting_at_once()
@pytest.mark.parametrize("form", ["images", "arrays"])
def test_a_testnet_imports_its_sites_data_for_a_loop_without_load_data(form):
    module_recipe(Path("code"), TRAIN_ON_IMAGES)
    Path("sites").mkdir()
    for site in ("sites/north", "sites/south"):
        if form == "images":
            write_images(Path(site))
        else:
            np.savez(site, x=np.random.default_rng(0).random((30, 3, 5, 5), np.float32), y=np.arange(30) % 3)

    testnet = initialised("--sites", "sites", "--recipe", "code")

    assert [summary(home.shard).input_shape for home in testnet.homes] == [(3, 5, 5)] * 2
