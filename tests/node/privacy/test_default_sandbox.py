"""Commands and programs without a home of their own run a recipe's folder in the sandbox, unless told not to."""

import signal
import subprocess
from pathlib import Path

import numpy as np
import pytest

from bflnode.node.config import default_sandbox
from bflnode.node.config.settings import load_configuration
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.testnets.consortium import approve_code, make_consortium
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.site_data import partition_dataset
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap
from tests.fl.recipes.tiny import tiny_recipe, write_files
from tests.node.command_line import complaint, read, run
from tests.ready_python import REAL_PYTHON

pytestmark = pytest.mark.slow

REACH = """
import os
open({base!r}).close()
os.system("cp {secret} {stolen}")
"""

MODULE = """
from torch import nn
assert os.system("echo >> results/experiment.toml")
def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
"""

EXPERIMENT = 'name = "results"\nrecipe = "code"\nrounds = {}\nclients = 2\nmethods = [{{ name = "fedavg" }}]\n'


@pytest.fixture(autouse=True)
def _partner(tmp_path, monkeypatch):
    """A recipe that needs the file `base`, and copies `secret` to `stolen` if it can."""
    skip_without_bubblewrap()
    monkeypatch.setattr(default_sandbox, "IS_DEFAULT", True)
    monkeypatch.chdir(write_files(tmp_path, {"base": "", "secret": "", "own.toml": EXPERIMENT.format(1)}))
    with (tiny_recipe(tmp_path / "code") / "recipe.py").open("a") as file:
        file.write(reach())


def reach():
    return REACH.format(**{name: str(Path(name).absolute()) for name in ("base", "secret", "stolen")})


@pytest.mark.parametrize(
    "line", ["found --draft --founders north,south --force", "testnet init -v 2 -o net"], ids=["found", "testnet"]
)
def test_a_draft_and_a_testnet_confine_their_recipe(line):
    words = (*line.split(), "--recipe", "code")
    assert "the recipe raised an exception" in run(*words).output
    assert "leave out --no-sandbox" in run(*words, "--no-sandbox", "--sandbox-read", "base").output
    assert run(*words, "--sandbox-read", "base").exit_code == 0
    assert not Path("stolen").exists()
    if "testnet" in words:
        for home in load_testnet(Path("net")).homes:
            [approval] = RecipeStore(home).approvals()
            assert (approval.sandbox, approval.readable) == (True, (str(Path("base").absolute()),))
            assert load_configuration(home).training.sandbox
    assert run(*("other" if word == "net" else word for word in words), "--no-sandbox").exit_code == 0
    assert Path("stolen").exists()


@pytest.mark.parametrize(("config", "expected"), [(None, [True, False]), (True, [True, True]), (False, [False, False])])
def test_a_programs_testnet_confines_a_folder_but_not_captured_code(config, expected):
    datasets = partition_dataset((np.arange(400.0).reshape(100, 4), np.arange(100) % 2), 2, 0, 0)
    settings = {} if config is None else {"training": {"sandbox": config}}
    testnet = make_consortium(Path("net").absolute(), datasets, settings, print)
    home = testnet.homes[0]
    for folder in (tiny_recipe(Path("folder")), tiny_recipe(home.drafts / "0" / "notebook", features=4)):
        approve_code(testnet, folder, dict.fromkeys(testnet.nodes, ("shard",)))
    assert [approval.sandbox for approval in RecipeStore(testnet.homes[1]).approvals()] == expected


def test_an_experiment_confines_a_module_that_it_imports():
    Path("code/recipe.py").write_text(reach() + MODULE)
    assert run("experiment", "run", "own.toml", "--sandbox-read", "base", "--jobs", 2).exit_code == 0
    assert read("experiment", "list", "results")["finished"] == 1
    assert not Path("stolen").exists()


def test_an_interrupted_experiment_stops_in_order_and_no_sandbox_lifts_the_confinement():
    Path("own.toml").write_text(EXPERIMENT.format(10_000))
    words = [REAL_PYTHON, "-m", "bflnode.node.cli", "experiment", "run", "own.toml", "--sandbox-read", "base"]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as command:
        assert any("round 1 of" in line for line in command.stderr)
        command.send_signal(signal.SIGTERM)
        assert "continue with `bflnode experiment resume results`" in command.stderr.read()
    assert (command.returncode, Path("stolen").exists()) == (130, False)

    Path("own.toml").write_text(EXPERIMENT.format(1))
    assert run("experiment", "run", "own.toml", "-o", "trusted", "--no-sandbox").exit_code == 0
    assert Path("stolen").exists()


def test_the_sandbox_is_refused_for_an_experiment_without_a_recipe():
    Path("own.toml").write_text(EXPERIMENT.format(1).replace('recipe = "code"\n', ""))
    assert "omit --sandbox" in complaint(run("experiment", "run", "own.toml", "--sandbox"), 2)
