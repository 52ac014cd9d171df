"""Frozen tensors that training changes, from a notebook and in experiments. The advised line must work."""

import ast
import re
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch.nn import functional

from bflnode.fl.data.samples import save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.native import NativeRecipe
from bflnode.node.experiments.file import ExperimentError
from bflnode.studies import SettingsError, StudyError, start_testnet
from tests.fl.recipes.modules import module_recipe
from tests.node.experiments.test_module_run import SMALL, last_rounds
from tests.node.experiments.test_recipe_run import make, run
from tests.node.studies.capture.test_recipe_source import notebook

pytestmark = pytest.mark.usefixtures("forked_recipes")

MODEL = """
import copy, torch
from torch import nn

class Smoothed(nn.Module):
    def __init__(self):
        super().__init__()
        self.net = nn.Linear(4, 4)
        self.ema = copy.deepcopy(self.net).requires_grad_(False)

    def forward(self, rows):
        return (self.net if self.training else self.ema)(rows)

def averaged_loss(model, batch):
    for slow, fast in zip(model.ema.parameters(), model.net.parameters()):
        slow.data.lerp_(fast.data, 0.2)
    return nn.functional.cross_entropy(model(batch[0]), batch[1])

def one_round(model, data, config):
    optimiser = torch.optim.Adam(model.parameters(), config.learning_rate)
    for batch in 5 * list(torch.utils.data.DataLoader(data, 16)):
        optimiser.zero_grad()
        averaged_loss(model, batch).backward()
        optimiser.step()
"""


def samples(count, seed):
    labels = np.arange(count) % 4
    return (4 * np.eye(4)[labels] + np.random.default_rng(seed).normal(size=(count, 4))).astype("f"), labels


def trained_by_loop(tmp_path, task_module):
    code = notebook(MODEL)
    recipe = NativeRecipe(SimpleNamespace(build_model=code["Smoothed"], train=code["one_round"]))
    config = Config(1, 1, 16, 0.05, seed=3, device="cpu", state=tmp_path / "state", node_config={})
    config.state.mkdir(exist_ok=True)
    save_shard(tmp_path / "data.npz", load_memory(samples(40, 0)))
    initial = {name: one.copy() for name, one in recipe.describe(None, config)[0].items()}
    recipe.task_module = task_module
    trained = recipe.train(dict(initial), tmp_path / "data.npz", config)[0]
    return [name for name in trained if not np.array_equal(trained[name], initial[name])]


@pytest.mark.parametrize("task_module", [None, {"labels": ()}], ids=["edition 7", "edition 8"])
def test_an_own_loop_sends_its_whole_state_dict(tmp_path, task_module):
    assert "ema.weight" in trained_by_loop(tmp_path, task_module)


@pytest.mark.slow
def test_a_notebook_follows_the_advice_and_gets_its_moving_average(tmp_path):
    code, sites = notebook(MODEL), {"east": samples(100, 1), "west": samples(100, 2)}
    inputs, labels = map(torch.from_numpy, samples(400, 3))
    late = MODEL.replace("0.2", "0.2 * (next(calls) > 100)").replace("import copy", "import itertools, copy")
    late = module_recipe(
        tmp_path / "late",
        f"{late}\ncalls, HOOKS = itertools.count(), ['step']\nbuild_model, step = Smoothed, averaged_loss\n",
    )
    with start_testnet(sites=sites, seed=1, config={"training": {"control": False}}, report=print) as net:
        arguments = {"step": code["averaged_loss"], "rounds": 1, "learning_rate": 0.1}
        with pytest.raises(SettingsError, match=r"ema\.weight, ema\.bias") as refusal:
            net.train(code["Smoothed"], **arguments)
        names = ast.literal_eval(re.search(r"send_frozen=(\[.*?\])", str(refusal.value))[1])
        task = net.train(code["Smoothed"], **arguments, send_frozen=names)
        assert task.number == 0  # the refused call published nothing
        assert functional.cross_entropy(task.wait().model().classifier.eval()(inputs), labels) < 0.5
        with pytest.raises(StudyError, match=r"(?s)too few sites can train.*ema\.weight"):
            net.train(recipe=late, rounds=1, epochs=100).wait()


DIGITS = MODEL.replace("nn.Linear(4, 4)", "nn.Sequential(nn.Flatten(), nn.Linear(64, 10))") + "build_model = Smoothed\n"

DETECTOR = """
SEND_FROZEN = ["ema"]

def step(model, batch):
    return averaged_loss(model, batch) if model.training else None

def evaluate(model, data, config):
    return {"hits": (model(data.tensors[0]).argmax(1) == data.tensors[1]).float().mean()}
"""


@pytest.mark.slow
def test_an_experiment_needs_the_name_of_a_moving_average_and_no_test_loss(tmp_path):
    module_recipe(tmp_path / "recipe", DIGITS + DETECTOR.replace('SEND_FROZEN = ["ema"]', ""))
    with pytest.raises(ExperimentError, match=r'ema\.1\.weight, .* SEND_FROZEN = \["ema"\]'):
        run(make(tmp_path, "refused", **SMALL, recipe_kind="loss"))
    module_recipe(tmp_path / "recipe", DIGITS + DETECTOR)
    last = last_rounds(run(make(tmp_path, **SMALL, recipe_kind="loss")))["fedavg"]
    assert (last["post/hits"]["mean"] > 0.5, "post/loss" in last) == (True, False)
