"""The user's own data wins over an example of the same name."""

import tomllib

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.node.cli.datasets.recipe import _trial_data
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import kind_and_place
from bflnode.node.studies.repeats.identity import with_contents
from bflnode.node.tasks.publish import _sample_paths, read_samples, with_absolute_paths
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.node.testnets.folder import load_testnet
from tests.fl.images.test_folder import picture, write_tree
from tests.node.command_line import run

TASK = {"name": "a", "architecture": "mlp", "reward": 1}

IMAGES = {f"digits/{('one', 'two')[number % 2]}/{number}.png": picture(number, size=(8, 8)) for number in range(80)}


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("file", "kind"),
    [
        ("digits/a/1.png", "imagefolder"),
        ("digits/part-0.parquet", "table"),
        ("digits", "table"),
        ("table/a/1.png", "imagefolder"),
        ("mnist/a/1.jpg", "imagefolder"),
        ("fashion-mnist/train-images-idx3-ubyte.gz", "fashion-mnist"),
        ("cifar10/cifar-10-batches-py/data_batch_1", "cifar10"),
    ],
)
def test_a_path_with_data_wins_over_a_kind(tmp_path, file, kind):
    name = file.partition("/")[0]
    assert kind_and_place(name, write_tree(tmp_path, {file: b"a,b\n"})) == (kind, tmp_path / name)


@pytest.mark.parametrize(
    "files",
    ["testnet.json test.npz", "config/config.toml data/shard.npz", "experiment.json a.png", "a.py requirements.txt"],
)
def test_a_testnet_a_home_results_and_code_are_not_data(tmp_path, caplog, files):
    write_tree(tmp_path / "digits", dict.fromkeys(files.split(), b"1"))
    assert kind_and_place("digits", tmp_path) == ("digits", None)
    assert "'digits' is the example dataset" in caplog.text
    assert kind_and_place("./digits", tmp_path)[1] == tmp_path / "digits"


def test_the_prefix_always_gives_the_example(tmp_path, caplog):
    assert kind_and_place("example:digits", write_tree(tmp_path, IMAGES)) == ("digits", None)
    assert not caplog.messages
    with pytest.raises(DatasetError, match="no example 'iris': use one of digits, fashion-mnist"):
        kind_and_place("example:iris", tmp_path)


def test_a_draft_takes_the_folder_only_if_it_is_named_and_says_so_once(here, caplog):
    write_tree(here, IMAGES)
    assert tomllib.loads(run("found", "--draft=digits").stdout)["classes"] == ["one", "two"]
    assert caplog.messages == [
        f"'digits' is your own data in {here / 'digits'}. For the example dataset, write example:digits"
    ]
    assert run("found", "--draft").stdout == run("found", "--draft=example:digits").stdout
    assert "/1x8x8/10" in run("found", "--draft").stdout


@pytest.mark.slow
def test_a_testnet_takes_the_folder_only_if_it_is_named(here):
    write_tree(here, IMAGES)
    for name, data in {"default": (), "prefix": ("--data", "example:digits"), "own": ("--data", "digits")}.items():
        assert run("testnet", "init", "-v", 2, *data, "-o", name).exit_code == 0
        assert load_testnet(here / name, "").options.data == (str(here / "digits") if name == "own" else "")


def test_a_recipe_check_takes_the_folder_only_if_it_is_named(here):
    def is_own(source, **default):
        with _trial_data(Home(here / "home"), source, is_sandboxed=True, **default) as path:
            return path.is_dir()

    write_tree(here, {"digits/samples.bin": b"1"})
    assert (is_own("digits"), is_own("digits", is_default=True), is_own("example:digits")) == (True, False, False)
    write_tree(here, {"digits/testnet.json": b"{}"})
    assert not is_own("digits")


def test_a_probe_set_of_own_data_is_checked_as_such_and_is_another_request(tmp_path):
    settings, identity = TaskSettings(**TASK, probe="digits"), {"probe": "digits"}
    assert (_sample_paths(settings, tmp_path), with_contents(identity, tmp_path)) == ([], identity)
    write_tree(tmp_path, IMAGES)
    assert read_samples(settings, tmp_path).probe.class_names == ("one", "two")
    assert _sample_paths(settings, tmp_path) == [("probe", tmp_path / "digits")]
    assert with_contents(identity, tmp_path) == with_contents({"probe": "./digits"}, tmp_path) != identity
    assert with_contents({"probe": "example:digits"}, tmp_path) == identity


def test_a_task_files_choice_does_not_depend_on_the_working_directory(here):
    write_tree(here, IMAGES)
    assert with_absolute_paths({"probe": "digits"}, here) == {"probe": str(here / "digits")}
    elsewhere = TaskSettings(**TASK, **with_absolute_paths({"probe": "digits"}, here / "tasks"))
    assert (read_samples(elsewhere, here).probe.classes, _sample_paths(elsewhere, here)) == (10, [])
