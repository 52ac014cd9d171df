"""The sandbox script lets a recipe train, without the network or the files beside its dataset."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.learner import RecipeConfig, trial
from tests.fl.recipes.tiny import tiny_recipe

SCRIPT = Path(__file__).parents[2] / "contrib" / "recipes" / "sandboxed-python"

REPORT = """
(config.state / "saved").touch()
return dict(user=os.getuid(), network=os.stat("/proc/self/ns/net").st_ino, sees_key=os.path.exists("{key}"))
"""


def bubblewrap_obstacle():
    if shutil.which("bwrap") is None:
        return "bubblewrap is not installed"
    probe = ["bwrap", "--unshare-all", "--unshare-user", "--ro-bind", "/", "/", "--proc", "/proc", "true"]
    refusal = subprocess.run(probe, capture_output=True, text=True, check=False).stderr
    return refusal and f"this system forbids the sandbox: {refusal}"


def skip_without_bubblewrap():
    if obstacle := bubblewrap_obstacle():
        pytest.skip(obstacle)


def sandbox_for(data, folder):
    """A copy of the script that may read this dataset. Skips the test where it cannot run."""
    skip_without_bubblewrap()
    script = Path(shutil.copy(SCRIPT, folder))
    readable = shlex.join([sys.prefix, sys.base_prefix, str(Path(np.__file__).resolve().parents[1]), str(data)])
    text = re.sub("(?m)^python=.*", f"python={shlex.quote(sys.executable)}", script.read_text())
    script.write_text(re.sub("(?m)^readable=.*", f"readable=({readable})", text))
    return script


def test_recipe_trains_as_nobody_without_network_or_keys(tmp_path):
    data, key = tmp_path / "digits.npz", tmp_path / "account.key"
    script = sandbox_for(data, tmp_path)
    save_shard(data, load_digits())
    key.touch()
    with trial(tiny_recipe(tmp_path / "tiny", in_train=REPORT.format(key=key)), script) as installation:
        report = check_recipe(installation, data, RecipeConfig(), print)
        assert (Path(installation.state) / "saved").exists()
    assert report.training.pop("network") != Path("/proc/self/ns/net").stat().st_ino
    assert (report.training, report.warnings) == ({"user": 65534, "sees_key": 0}, ())
