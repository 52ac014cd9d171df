"""Pickled models and notebooks' recipes of every release load, wherever their classes are today (see `pickles`)."""

import importlib
import json
import pkgutil
import subprocess
import sys
import tarfile
from functools import cache
from pathlib import Path

import numpy as np
import pytest
import torch

from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.in_process import imported_recipe
from bflnode.fl.serving import stored_paths
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap
from tests.node.command_line import run

from .pickles import outputs_of
from .released import FORMAT_4, FORMAT_6, PACKAGES, RELEASES, REPOSITORY

WITH_PICKLES = RELEASES[1:]
"""The first release had no `load_model`."""

WITH_RECIPES = RELEASES[RELEASES.index(FORMAT_6) :]


def archive(commit):
    return Path(__file__).with_name("releases") / commit / "pickles.tar.xz"


@cache
def released(commit):
    with tarfile.open(archive(commit)) as files:
        return json.load(files.extractfile("released.json"))


def unpacked(commit, folder):
    with tarfile.open(archive(commit)) as files:
        files.extractall(folder)
    return folder


def unresolved(paths):
    def is_missing(path):
        try:
            pkgutil.resolve_name(path)
        except ImportError, AttributeError:
            return True
        return False

    return sorted(filter(is_missing, paths))


def test_every_path_that_a_release_can_have_stored_resolves():
    paths = {path for commit in WITH_PICKLES for path in released(commit)["paths"]}

    assert unresolved(paths) == [], "give these their present place in fl/serving/stored_paths.py"


def test_the_table_has_only_paths_that_a_release_can_have_stored():
    paths = {path for commit in WITH_PICKLES for path in released(commit)["paths"]}
    listed = {f"bflnode.{module}:{name}" for module, names in stored_paths.MOVED.items() for name in names}

    assert listed - paths == set()


def test_only_modules_that_pickles_name_start_with_an_underscore():
    stored = {path.partition(":")[0] for path in released(RELEASES[-1])["paths"]}
    files = (file for package in PACKAGES for file in (REPOSITORY / package).rglob("_[!_]*.py"))
    modules = {".".join(("bflnode", *file.relative_to(REPOSITORY).with_suffix("").parts)) for file in files}

    assert modules - stored == set()


@pytest.mark.slow
@pytest.mark.parametrize("commit", WITH_PICKLES)
def test_pickled_models_predict_as_their_release_did(commit, tmp_path):
    folder = unpacked(commit, tmp_path)

    for name, outputs in released(commit)["outputs"].items():
        model, table = torch.load(folder / f"{name}.pt", weights_only=False), folder / f"{name}.csv"

        assert outputs_of(model, table) == pytest.approx(outputs, abs=1e-4), name
        if table.exists():
            assert np.isfinite(model.predict_proba(table)).all(), name
            assert len(model.predict_labels(table)) == 5, name


@pytest.mark.slow
def test_a_new_process_loads_a_pickle_without_importing_bflnode_first(tmp_path):
    program = "import sys, torch; print(torch.load(sys.argv[1], weights_only=False).class_names)"

    shown = subprocess.check_output([sys.executable, "-P", "-c", program, unpacked(FORMAT_4, tmp_path) / "table.pt"])

    assert shown.decode().strip() == "('healthy', 'ill')"


@pytest.mark.parametrize("commit", WITH_RECIPES)
def test_a_notebooks_recipe_builds_its_model(commit, tmp_path):
    folder = unpacked(commit, tmp_path) / "recipe"
    assert "from bflnode." in (folder / "recipe.py").read_text()

    with imported_recipe(folder, recipe_digest(folder)) as code:
        assert code.build_model()(torch.zeros(1, 1, 2, 2)).shape == (1, 2)


MOVED_RECIPE = """
from bflnode.fl.networks import Classifier
from torch import nn

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
"""


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["--no-sandbox", "--sandbox"])
def test_a_recipes_process_imports_a_moved_name(isolation, tmp_path):
    if isolation == "--sandbox":
        skip_without_bubblewrap()
    (folder := tmp_path / "recipe").mkdir()
    (folder / "recipe.py").write_text(MOVED_RECIPE)

    checked = run("recipe", "check", folder, isolation)

    assert checked.exit_code == 0, checked.output


@pytest.fixture
def modules(tmp_path, monkeypatch):
    """A module `bflnode.fl.present`, and a table for it and for a module in a package that no longer exists."""
    (tmp_path / "present.py").write_text("class Renamed: ...\n")
    package = importlib.import_module("bflnode.fl")
    monkeypatch.setattr(package, "__path__", [*package.__path__, str(tmp_path)])
    moved = {"Kind": "fl.present:Renamed"}
    monkeypatch.setattr(stored_paths, "MOVED", {"fl.present": moved, "fl.former": {}, "fl.former.module": moved})
    yield
    for name in stored_paths.MOVED:
        sys.modules.pop(f"bflnode.{name}", None)
        vars(package).pop(name.removeprefix("fl."), None)


@pytest.mark.usefixtures("modules")
def test_the_table_serves_a_renamed_class_and_a_removed_package_but_no_other_name():
    kind = pkgutil.resolve_name("bflnode.fl.present:Renamed")
    others = ["bflnode.fl.former.module:Renamed", "bflnode.fl.former.other:Kind", "bflnode.fl.present:Other"]

    assert pkgutil.resolve_name("bflnode.fl.present:Kind") is kind
    assert pkgutil.resolve_name("bflnode.fl.former.module:Kind") is kind
    assert unresolved(others) == others
