"""Outside a task, a recipe gets records only if the gate allows it."""

import os
import sys
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.studies.training_request import training_settings
from bflnode.studies import SettingsError
from tests.node.command_line import complaint, read, run

MARK = 0.8125


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", "north")
    inputs = np.random.default_rng(0).random((60, 1, 8, 8), dtype="float32")
    inputs[:, 0, 0, 0] = MARK
    np.savez("scans.npz", x=inputs, y=np.arange(60) % 2)
    read("found", "--name", "north", "--yes", "--home", "north")
    read("data", "add", "scans", "scans.npz")
    read("recipe", "new", "own", "--short")
    return Home(tmp_path / "north")


def gets_records(home: Home, data: str = "") -> bool:
    samples = load_shard(training_settings(home, None, data, {"recipe": "own"})[1].data).train
    assert (samples.inputs.shape[1:], samples.classes) == ((1, 8, 8), 2)
    return bool((samples.inputs == MARK).any())


def test_a_notebook_gives_records_only_to_chosen_code_and_as_the_policy_allows(home):
    assert [gets_records(home), gets_records(home, "scans")] == [False, True]
    read("recipe", "add", "own", "--data", "scans", "--no-sandbox")
    assert gets_records(home)
    other = read("init", "--genesis", home.genesis_file, "--home", "other")["account"]
    read("data", "policy", "scans", "--requesters", other)
    assert not gets_records(home, "scans")
    read("data", "policy", "scans", "--requesters", "any", "--privacy", "required")
    assert not gets_records(home, "scans")


def test_commands_refuse_a_protected_dataset_by_name_and_by_path(home):
    Path("images/ill").mkdir(parents=True)
    Path("images/ill/one").write_text("record")
    read("data", "add", "raw", "folder:images", "--privacy", "required")
    read("data", "policy", "scans", "--privacy", "required")
    file = home.data_sets / "scans.npz"
    for data in ("scans", file, f"npz:{file}", "images/ill"):
        assert "requires differential privacy" in complaint(
            run("recipe", "check", "own", "--no-sandbox", "--data", data), 1
        )
    drafted = run("task", "publish", "--name", "t", "--set", "recipe=own", "--recipe-data", file, "--dry-run")
    assert "requires differential privacy" in complaint(drafted, 1)


def test_a_trial_keeps_the_wrapper_of_the_approval(home):
    wrapper = Path("wrapper").absolute()
    wrapper.write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
    wrapper.chmod(0o755)
    read("recipe", "add", "own", "--data", "scans", "--no-sandbox", "--python", wrapper)
    with RecipeStore(home).trial(Path("own")) as installation:
        assert installation.python == str(wrapper)


def test_a_model_of_tables_on_arrays_is_refused_with_the_arguments_that_it_needs(home):
    with pytest.raises(SettingsError, match=r"gam needs tables with a data dictionary.*dictionary=.*`outcome`"):
        training_settings(home, "gam", "scans", {})


@pytest.mark.parametrize("samples", [{}, {"probe": (np.zeros((8, 1, 8, 8), "float32"), np.arange(8) % 2)}])
def test_only_the_owner_can_open_a_new_drafts_folder(home, samples):
    usual = os.umask(0o022)
    try:
        training_settings(home, None, "", {"recipe": "own", **samples})
    finally:
        os.umask(usual)

    assert home.drafts.stat().st_mode & 0o777 == 0o700
