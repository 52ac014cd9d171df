"""The recipe commands, and the approvals that they store."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from bflnode.consensus.codec.keys import SecretKey, account_text
from bflnode.fl.data.samples import DatasetError
from bflnode.node.ingest.recipes import RecipeStore
from tests.consensus.economy.contract_harness import TERMS, network, publish
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

TASK = bytes(32)
FRIEND, STRANGER = (SecretKey.from_seed(bytes([number]) * 32).account for number in (1, 2))


@pytest.fixture(autouse=True)
def _own_home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.setenv("BFLNODE_TRAINING__SANDBOX", "false")  # some checks have no home


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "home"))
    harness = network()
    publish(harness, TERMS)
    home = home_of(tmp_path / "home", harness)
    read("data", "add", "mine", "digits")
    return RecipeStore(home)


@pytest.fixture
def folder(tmp_path):
    return tiny_recipe(tmp_path / "tiny")


@pytest.mark.slow
def test_new_recipe_is_short_learns_and_is_never_overwritten(tmp_path):
    file = Path(read("recipe", "new", tmp_path / "new")["file"])
    assert len(file.read_text().splitlines()) < 50
    report = read("recipe", "check", file.parent, "--learning-rate", "0.01")
    assert (report["samples"], report["warnings"]) == (1438, [])
    assert report["after"]["accuracy"] > 0.8
    assert "File exists" in complaint(run("recipe", "new", file.parent), 1)


def test_check_shows_the_traceback_and_leaves_no_log(tmp_path, monkeypatch):
    (scratch := tmp_path / "scratch").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(scratch))
    folder = tiny_recipe(tmp_path / "bad", in_train="raise KeyError(config.node_config)")
    result = run("recipe", "check", folder, "--node-config", "a=1", "--node-config", "b=x y")
    assert result.exit_code == 1
    assert (
        "KeyError: {'a': 1, 'b': 'x y'}\nbflnode: the recipe raised an exception in train: see its output"
        in result.stderr
    )
    assert list(scratch.glob("*.log")) == []


def test_check_warns_of_training_without_effect_and_of_an_unstable_loss(tmp_path):
    folder = tiny_recipe(tmp_path / "bad", in_evaluate="metrics['loss'] = time.monotonic()")
    with (folder / "recipe.py").open("a") as file:
        file.write("def train(*_): pass")
    unchanged, unstable = read("recipe", "check", folder)["warnings"]
    assert "changed no exchanged tensor" in unchanged
    assert "rules out Shapley pay" in unstable


def test_approval_covers_only_the_named_uses_and_can_be_extended(store, folder):
    options = ("--data", "mine", "--requesters", account_text(FRIEND), "--python", sys.executable)
    added = read("recipe", "add", folder, *options)
    name = added["architecture"]
    assert store.installation(name, TASK, FRIEND, "mine") == store.installation(name, TASK, None, "mine")
    assert store.samples(name, "mine") == 1438
    for who, dataset, hint in ((STRANGER, "mine", "--requesters"), (FRIEND, "b", "--data b"), (None, None, "--valid")):
        with pytest.raises(DatasetError, match=f"bflnode recipe add FOLDER.* {hint}"):
            store.installation(name, TASK, who, dataset)
    assert read("recipe", "add", folder, "--validate") == added | {"validates": True}
    assert store.installation(name, TASK, FRIEND, None).state != store.installation(name, TASK, FRIEND, "mine").state


def test_changed_copy_is_reported_repaired_and_removed(store, folder):
    added = read("recipe", "add", folder, "--data", "mine", "--hash", tiny_spec(folder).digest[:32])
    (Path(added["folder"]) / "extra.py").touch()
    assert "changed: add it again" in run("recipe", "list").stdout
    assert "approved" in run("recipe", "add", folder, "--data", "mine").stdout
    assert read("recipe", "list") == [added]
    read("recipe", "remove", "tiny")
    assert (store.approvals(), Path(added["folder"]).exists()) == ([], False)


def test_recipe_counts_the_samples_of_a_folder_dataset(store, folder, tmp_path, monkeypatch):
    (tmp_path / "scans").mkdir()
    shutil.copy(store.dataset_file("mine"), tmp_path / "scans" / "data.npz")
    read("data", "add", "scans", f"folder:{tmp_path}/scans")
    monkeypatch.setattr("bflnode.node.support.wait_notices.NOTICE_S", 0.01)
    added = run("recipe", "add", folder, "--data", "scans", "--json")
    assert json.loads(added.stdout)["datasets"] == {"scans": 1438}
    assert "running it to count the samples; " in added.stderr
    assert read("recipe", "add", folder, "--data", "scans", "--samples", "9")["datasets"] == {"scans": 9}


def test_refused_recipe_is_not_approved(store, folder):
    read("data", "policy", "mine", "--privacy", "required")
    for options, message in (
        (("--data", "mine"), "requires differential privacy"),
        (("--data", "../sets/mine"), "there is no dataset"),
        (("--validate", "--hash", "0" * 12), "has the hash"),
        (("--validate", "--python", folder), "is not an executable"),
    ):
        assert message in complaint(run("recipe", "add", folder, *options), 1)
    assert store.approvals() == []
    with pytest.raises(DatasetError, match="not the id of a recipe"):
        store.installation("recipe/../sets", TASK, None, "mine")
