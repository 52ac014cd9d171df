"""bflnode's training code in the process of a recipe without `train`."""

import subprocess
import venv
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.installation import RecipeConfig, Sandbox
from bflnode.fl.recipes.learner import trial
from bflnode.fl.recipes.template import SHORT_TEMPLATE
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle

NEEDED = ("torch", "numpy", "typing_extensions", "nvidia", "sympy", "mpmath")


@pytest.mark.slow
def test_the_short_template_trains_in_an_environment_with_only_torch_and_numpy(tmp_path, digits_file):
    venv.create(tmp_path / "env", symlinks=True)
    (packages,) = (tmp_path / "env").glob("lib/*/site-packages")
    for package in Path(torch.__file__).parents[1].iterdir():
        if package.name.startswith(NEEDED):
            (packages / package.name).symlink_to(package)
    python = tmp_path / "env" / "bin" / "python"
    assert subprocess.run([python, "-Ic", "import bflnode"], capture_output=True, check=False).returncode
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "recipe.py").write_text(SHORT_TEMPLATE)

    with trial(tmp_path / "own", python) as plain:
        installation = replace(plain, sandbox=None if bubblewrap_obstacle() else Sandbox())
        report = check_recipe(installation, digits_file, RecipeConfig(device="cpu"), print)

    assert (report.module.head, report.module.input_shape, report.warnings) == (("3.weight", "3.bias"), (1, 8, 8), ())
    assert report.before["accuracy"] < 0.3 < 0.8 < report.after["accuracy"]
