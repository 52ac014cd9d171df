"""A recipe's process reports its GPU test, frees the GPU, and falls back to the CPU."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.fl.recipes import RecipeConfig, calls
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.installation import Sandbox
from bflnode.fl.recipes.learner import trial
from tests import strict_gpu
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle
from tests.fl.recipes import tiny
from tests.fl.recipes.modules import module_recipe
from tests.fl.recipes.test_learner import ZEROS, learner_in
from tests.fl.train.test_devices import CPU_ONLY

STAND_IN = """
import sys
from unittest.mock import MagicMock
sys.modules["torch"] = torch = MagicMock(Tensor=type("Tensor", (), dict()))
torch.nn.Module = torch.Generator = torch.Tensor
torch.cuda.is_available.return_value = {is_found}
torch.ones.side_effect = {error}
"""
"""Takes the place of torch, whose import takes seconds."""

ON_GPU = """
import strict_gpu, torch
(installed := strict_gpu.StrictGpu().installed()).__enter__()
torch.cuda.empty_cache = lambda: print("<freed>")
print("<started>")

class Samples(list):
    def __getitem__(self, index):
        if index == 0 and torch.utils.data.get_worker_info():
            print("<in a worker>")
        return super().__getitem__(index)

def load_data(path, split):
    return Samples(zip(np.load(path)[f"x_{split}"][:128], np.load(path)[f"y_{split}"]))
"""


@pytest.mark.parametrize(
    ("is_found", "error", "expected"),
    [(True, None, ("cuda", False)), (True, "RuntimeError", ("cpu", True)), (False, "RuntimeError", ("cpu", False))],
)
def test_the_caller_learns_where_a_recipe_ran(tmp_path, digits_file, monkeypatch, is_found, error, expected):
    monkeypatch.setattr(tiny, "SOURCE", STAND_IN.format(is_found=is_found, error=error) + tiny.SOURCE)
    learner_in(tmp_path).evaluate(ZEROS, digits_file, RecipeConfig(device="auto"))
    assert (calls.last_device().device, calls.last_device().has_gpu_failed) == expected


@pytest.mark.slow
def test_a_recipe_with_cpu_tensors_frees_the_gpu_and_continues_on_the_cpu_with_loader_workers(
    tmp_path, digits_file, monkeypatch
):
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    folder = module_recipe(tmp_path / "own", ON_GPU + CPU_ONLY["CPU class weights"])
    shutil.copy(strict_gpu.__file__, folder)
    config = RecipeConfig(loader_workers=2, precision="bfloat16")
    with trial(folder) as plain:
        installation = replace(plain, sandbox=None if bubblewrap_obstacle() else Sandbox())
        report = check_recipe(installation, digits_file, config, print)
        log = Path(installation.log).read_text()
    assert report.after["loss"] < report.before["loss"]
    assert any("register_buffer" in warning for warning in report.warnings)
    assert calls.last_device().detail == "the recipe mixes CPU and GPU tensors"
    assert (log.count("<started>"), "<freed>" in log, "<in a worker>" in log) == (2, True, True)
