"""A recipe's process reports its GPU test, frees the GPU, and falls back to float32 or the CPU."""

import re
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from bflnode.fl.recipes import RecipeConfig, calls, check_steps
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.declaration import logged_alerts
from bflnode.fl.recipes.installation import RecipeError, Sandbox
from bflnode.fl.recipes.learner import trial
from bflnode.fl.recipes.runner.channel import Fault
from tests import strict_gpu
from tests.contrib.test_recipe_sandbox import bubblewrap_obstacle
from tests.fl.recipes import tiny
from tests.fl.recipes.modules import module_recipe
from tests.fl.recipes.test_learner import ZEROS, learner_in
from tests.fl.train.test_devices import CPU_ONLY, source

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
from bflnode.fl.support.devices import current_batching
(installed := strict_gpu.StrictGpu().installed()).__enter__()
torch.cuda.empty_cache = lambda: print("<freed>")
print("<started>")

class Samples(list):
    def __getitem__(self, index):
        if index == 0 and torch.utils.data.get_worker_info():
            print("<in a worker>")
        return super().__getitem__(index)

def load_data(path, split):
    print(f"<precision {current_batching().precision}>")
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
@pytest.mark.parametrize("sandbox", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_recipe_with_cpu_tensors_frees_the_gpu_and_continues_on_the_cpu_with_loader_workers(
    tmp_path, digits_file, monkeypatch, sandbox
):
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    folder = module_recipe(tmp_path / "own", ON_GPU + CPU_ONLY["CPU class weights"])
    shutil.copy(strict_gpu.__file__, folder)
    config = RecipeConfig(loader_workers=2, precision="bfloat16")
    with trial(folder) as plain:
        installation = replace(plain, sandbox=Sandbox() if sandbox and not bubblewrap_obstacle() else None)
        report = check_recipe(installation, digits_file, config, print)
        log = Path(installation.log).read_text()
    assert report.after["loss"] < report.before["loss"]
    assert any("register_buffer" in warning for warning in report.warnings)
    assert calls.last_device().detail == "the recipe fails on the GPU, and works on the CPU"
    assert (log.count("<started>"), "<freed>" in log, "<in a worker>" in log) == (5, True, True)
    assert set(re.findall("<precision (.*)>", log.rpartition("<started>")[2])) == {"float32"}


BCE = """
from torch._subclasses import FakeTensorMode

def loss(outputs, targets):
    if torch.is_autocast_enabled("cpu"):  # CUDA's own autocast rules, on tensors without storage
        with FakeTensorMode():
            torch.set_autocast_enabled("cuda", True)
            nn.functional.binary_cross_entropy(*torch.zeros(2, 1, device="cuda"))
    return nn.functional.binary_cross_entropy(outputs.sigmoid(), nn.functional.one_hot(targets, 10).float())
"""


@pytest.mark.slow
def test_a_loss_that_cudas_autocast_refuses_trains_in_float32_and_names_the_setting(tmp_path, digits_file):
    folder = module_recipe(tmp_path / "own", source(more=BCE))
    with trial(folder) as installation:
        report = check_recipe(installation, digits_file, RecipeConfig(device="cpu", precision="bfloat16"), print)
        assert "unsafe to autocast" in Path(installation.log).read_text()
    assert report.after["loss"] < report.before["loss"]
    assert [warning.partition(",")[0] for warning in report.warnings] == [
        'the recipe fails with training.precision = "bfloat16"'
    ]


def failing_learner(folder, monkeypatch, condition, message="any words", has_gpu=True):
    """A recipe whose evaluation fails under a condition, and a function that lists the devices of all its attempts."""
    stand_in = STAND_IN.format(is_found=has_gpu, error=None if has_gpu else "RuntimeError")
    monkeypatch.setattr(tiny, "SOURCE", stand_in + tiny.SOURCE)
    ending = f"print('<on ' + config.device + '>')\nif {condition}: raise RuntimeError({message!r})"
    learner = learner_in(folder, in_evaluate=ending)
    return learner, lambda: re.findall("<on ([a-z]+)>", Path(learner.installation.log).read_text())


def test_a_recipe_stays_on_the_cpu_after_two_failures_on_the_gpu_whatever_their_words(
    tmp_path, digits_file, monkeypatch
):
    learner, attempts = failing_learner(tmp_path, monkeypatch, "config.device == 'cuda'")
    for _ in range(3):
        learner.evaluate(ZEROS, digits_file, RecipeConfig())
    assert attempts() == ["cuda", "cpu", "cuda", "cpu", "cpu"]
    (alert,) = logged_alerts(Path(learner.installation.log))
    assert alert.startswith("the recipe fails on the GPU, so it runs on the CPU in float32 (training.device)")


def test_a_recipe_returns_to_the_gpu_after_single_failures(tmp_path, digits_file, monkeypatch):
    learner, attempts = failing_learner(tmp_path, monkeypatch, "config.device == 'cuda' and config.round % 2")
    for number in range(1, 5):
        learner.evaluate(ZEROS, digits_file, RecipeConfig(round=number))
    assert attempts() == ["cuda", "cpu", "cuda"] * 2


@pytest.mark.parametrize(
    ("device", "options", "expected"),
    [
        ("auto", {}, ["cuda", "cpu"]),
        ("auto", {"has_gpu": False}, ["cpu"]),
        ("auto", {"message": "CUDA error: an illegal memory access was encountered"}, ["cuda"]),
        ("cuda", {}, ["cuda"]),
    ],
    ids=["with a GPU", "without a GPU", "an error of the GPU", "without fallback"],
)
def test_a_recipe_that_always_fails_blames_no_setting(tmp_path, digits_file, monkeypatch, device, options, expected):
    learner, attempts = failing_learner(tmp_path, monkeypatch, "True", **options)
    with pytest.raises(RecipeError) as failure:
        learner.evaluate(ZEROS, digits_file, RecipeConfig(device=device, precision="bfloat16"))
    assert (attempts(), logged_alerts(Path(learner.installation.log))) == (expected, ())
    assert ("training.device" in failure.value.output) == (device == "cuda")


def test_a_limit_of_the_requesters_machine_ends_a_trial_without_failing_it(monkeypatch):
    def trial(fault):
        monkeypatch.setattr(check_steps, "run_on_module", Mock(side_effect=RecipeError("reworded", fault=fault)))
        return check_steps.try_steps(Mock(), {}, None, RecipeConfig())

    assert trial(Fault.KILLED) == "it was killed, possibly for lack of memory on this machine"
    with pytest.raises(RecipeError):
        trial(Fault.EXCEPTION)
