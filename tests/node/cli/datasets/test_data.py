"""A node's data sets by name: what is added is what training takes, with the classes in a task's order."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.samples import load_shard
from bflnode.node.config.home import Home
from tests.consensus.economy.contract_harness import TERMS, network, publish
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of


@pytest.fixture
def home(tmp_path: Path) -> Home:
    """A home on whose chain somebody has ordered a model of newts and cats."""
    harness = network()
    publish(harness, replace(TERMS, class_names=("newt", "cat")), architecture="mlp/1x6x5/2", name="pets")
    return home_of(tmp_path / "home", harness)


def images(folder: Path) -> Path:
    """Ten grey pictures of cats and of newts, larger than the task wants them."""
    for shade, name in enumerate(("cat", "newt"), start=1):
        (folder / name).mkdir(parents=True)
        for number in range(10):
            Image.fromarray(np.full((12, 10), 100 * shade + number, dtype=np.uint8)).save(
                folder / name / f"{number}.png"
            )
    return folder


def test_images_are_read_in_the_order_and_size_of_a_task(home: Home, tmp_path: Path) -> None:
    added = read("data", "add", "mine", images(tmp_path / "photos"), "--task", "pets", "--home", home.root)
    assert (added["input_shape"], added["class_names"], added["train"]) == ([1, 6, 5], ["newt", "cat"], 16)
    data = load_shard(home.data_sets / "mine.npz").train
    assert {int(data.inputs[data.labels == label].max()) // 100 for label in (0, 1)} == {2, 1}
    assert data.inputs[data.labels == 0].min() > data.inputs[data.labels == 1].max(), "newts are the lighter ones"


def test_a_random_split_is_named_with_a_remedy_that_works(home: Home, tmp_path: Path) -> None:
    x, y = np.random.default_rng(0).random((20, 1, 6, 5), np.float32), np.arange(20) % 2
    np.savez(tmp_path / "whole.npz", x=x, y=y)
    np.savez(tmp_path / "own.npz", x_train=x[:12], y_train=y[:12], x_test=x[12:], y_test=y[12:])

    whole = run("data", "add", "whole", tmp_path / "whole.npz", "--home", home.root)
    own = read("data", "add", "own", tmp_path / "own.npz", "--home", home.root)

    assert "drawn at random" in " ".join(whole.output.split())
    assert "x_train" in whole.output
    assert (own["has_random_split"], own["test"]) == (False, 8)


def test_data_sets_are_listed_and_removed_by_name(home: Home) -> None:
    assert read("data", "list", "--home", home.root) == []
    read("data", "add", "digits", "digits", "--home", home.root)
    (listed,) = read("data", "list", "--home", home.root)
    assert (listed["name"], listed["input_shape"], listed["fault"]) == ("digits", [1, 8, 8], None)
    assert home.data_sets.stat().st_mode & 0o077 == 0
    read("data", "remove", "digits", "--home", home.root)
    assert read("data", "list", "--home", home.root) == []


def test_what_init_was_given_is_replaced_and_removed_like_any_data_set(home: Home, tmp_path: Path) -> None:
    read("data", "add", "shard", images(tmp_path / "photos"), "--task", "pets", "--home", home.root)
    (tmp_path / "photos" / "cat" / "0.png").unlink()
    again = ("data", "add", "shard", tmp_path / "photos", "--task", "pets", "--home", home.root)
    assert "give --force" in complaint(run(*again), 1)
    read(*again, "--force")
    shard = load_shard(home.shard)
    assert len(shard.train) + len(shard.test) == 19
    read("data", "remove", "shard", "--home", home.root)
    assert not home.shard.exists()


def test_a_file_of_the_owner_is_neither_replaced_nor_removed(home: Home, tmp_path: Path) -> None:
    own = tmp_path / "own.npz"
    read("data", "add", "shard", "digits", "--home", home.root)
    home.shard.rename(own)
    home.configuration_file.write_text(f'[training]\nshard = "{own}"\n')
    for verb in (("add", "shard", "digits", "--force"), ("remove", "shard")):
        assert "change that file yourself" in complaint(run("data", *verb, "--home", home.root), 1)
    assert own.exists()


def test_a_damaged_data_set_is_listed_with_its_fault(home: Home) -> None:
    home.data_sets.mkdir()
    (home.data_sets / "old.npz").write_bytes(b"damaged")
    (listed,) = read("data", "list", "--home", home.root)
    assert "cannot be read as .npz" in listed["fault"]
    assert "unreadable" in run("data", "list", "--home", home.root).stdout


def test_what_cannot_be_a_data_set_is_said_with_what_to_do(home: Home, tmp_path: Path) -> None:
    def refusal(*arguments: object, exit_code: int = 1) -> str:
        return complaint(run("data", *arguments, "--home", home.root), exit_code)

    assert "does not exist" in refusal("add", "mine", tmp_path / "none")
    assert "use letters, digits" in refusal("add", "../mine", "digits", exit_code=2)
    assert "give --classes or --task" in refusal("add", "a", "digits", "--task", "pets", "--classes", "b", exit_code=2)
    read("data", "add", "mine", "digits", "--home", home.root)
    assert "give --force" in refusal("add", "mine", "digits")
    assert f"`bflnode data list --home {home.root}`" in refusal("remove", "yours")
    assert not list(home.data_sets.glob("*.partial"))
