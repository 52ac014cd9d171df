"""Recipes under Python 3.11, the oldest interpreter that `--python` may name. Their process imports parts of `fl/`."""

import sys
from pathlib import Path

import pytest

from bflnode.fl.recipes import RecipeConfig
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.learner import trial
from tests.fl.recipes.test_flower import EXAMPLE
from tests.fl.recipes.tiny import tiny_recipe

PYTHON = f"{sys.prefix}/flower311/bin/python"

pytestmark = pytest.mark.skipif(
    not Path(PYTHON).exists(), reason="`make install-dev` found no python3.11 for the environment flower311"
)


def checked(folder, digits_file):
    with trial(folder, PYTHON) as installation:
        return check_recipe(installation, digits_file, RecipeConfig(), print)


def test_a_recipe_without_torch_learns(tmp_path, digits_file):
    folder = tiny_recipe(tmp_path / "tiny", in_train="import sys; assert sys.version_info[:2] == (3, 11)")
    report = checked(folder, digits_file)
    assert report.after["error_rate"] < 0.5 < report.before["error_rate"]


@pytest.mark.slow
def test_a_flower_app_learns(digits_file):
    report = checked(EXAMPLE, digits_file)
    assert report.before["accuracy"] < 0.2 < 0.8 < report.after["accuracy"]
