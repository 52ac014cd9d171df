"""The base model of a recipe with its own `train`. A new `NativeRecipe` stands for another site."""

import gc
import weakref
from dataclasses import replace
from itertools import permutations

import pytest
import torch
from torch import nn

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.recipes.runner import native
from bflnode.fl.recipes.runner.channel import Failure, Fault
from bflnode.fl.recipes.runner.local_tensors import base_fingerprint, checksum
from bflnode.fl.tensors.weights import serialize
from bflnode.node.tasks.recipe_task import described_model, unchecked_base_notes
from bflnode.node.tasks.task_file import TaskSettings
from tests.fl.recipes.test_native import CONFIG, copied, recipe_of
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec


class Adapted(nn.Module):
    def __init__(self):
        super().__init__()
        self.base, self.adapter, self.personal = (nn.Linear(4, 4) for _ in range(3))
        self.base.requires_grad_(False)
        self.register_buffer("mean", torch.zeros(4))


def adapter_recipe(change=lambda _: None, task=None, **functions):
    def build_model():
        model = Adapted()
        with torch.no_grad():
            change(model)
        return model

    exchange = {"get_weights": lambda model: dict(model.adapter.named_parameters("adapter"))}
    recipe = recipe_of(**{"build_model": build_model} | exchange | functions)
    recipe.task_module = task
    return recipe


def described(**functions):
    requester = adapter_recipe(**functions)
    return copied(requester.describe(None, CONFIG)[0]), requester.description


@pytest.fixture
def config(tmp_path):
    return replace(CONFIG, state=tmp_path)


@pytest.mark.parametrize("action", ["build", "train", "evaluate"])
def test_another_base_model_is_refused_unless_the_task_records_none(config, action):
    tensors, task = described()

    def run(task):
        site = adapter_recipe(lambda model: model.base.weight.mul_(1.1), task)
        getattr(site, action)(*(() if action == "build" else (copied(tensors), config.state)), config)

    run(task | {"frozen": []})
    with pytest.raises(Failure, match="Compare the base model's revision") as refusal:
        run(task)
    assert refusal.value.fault is Fault.FROZEN


@pytest.mark.parametrize(("requester", "own"), list(permutations([torch.float32, torch.float16, torch.bfloat16], 2)))
def test_the_same_base_model_is_accepted_in_another_precision(config, requester, own):
    _, task = described(change=lambda model: model.base.to(requester))
    adapter_recipe(lambda model: model.base.to(own), task).build(config)
    with pytest.raises(Failure, match="Compare the base model's revision"):
        adapter_recipe(lambda model: model.base.to(own).weight.mul_(1.05), task).build(config)


@pytest.mark.parametrize("name", ["personal.weight", "adapter.weight", "mean"])
def test_sites_may_differ_in_all_but_frozen_parameters_and_need_not_have_the_tasks_seed(config, name):
    _, task = described()
    assert (len(task["frozen"]), CONFIG.seed != 0) == (8, True)
    adapter_recipe(lambda model: model.state_dict()[name].add_(1), task).build(config)


def test_a_restarted_site_is_checked_before_it_restores_what_training_has_changed(config):
    def train(model, *_):
        return {"sum": model.base.weight.add_(1).sum()}

    tensors, task = described()
    first, second = (
        adapter_recipe(task=task, train=train).train(copied(tensors), config.state, config)[1]["sum"] for _ in range(2)
    )
    assert second == pytest.approx(first + 16)


def test_a_base_that_differs_in_each_call_is_reported_and_not_recorded(capsys):
    generator = torch.Generator().manual_seed(1)
    _, task = described(change=lambda model: model.base.weight.normal_(generator=generator))
    assert (task["frozen"], "other frozen weights in each call" in capsys.readouterr().err) == ((), True)


def test_exchanged_and_quantised_parameters_are_no_part_of_the_base():
    class Quantised(nn.Parameter):
        pass

    model = Adapted()
    model.tied, model.packed = model.base, Quantised(torch.ones(2, dtype=torch.uint8), requires_grad=False)
    weights = {"tied.weight": model.base.weight.clone(), "renamed": model.base.bias.detach()}
    assert base_fingerprint(model, weights) == ()


def test_the_fingerprints_of_stored_manifests_stay_valid():
    model = Adapted()
    model.base.weight.copy_(torch.linspace(-1, 1, 16).view(4, 4))
    model.base.bias.fill_(0.5)
    assert base_fingerprint(model, {}) == pytest.approx((-29783, -26691, 56, -23655, -23310, 22970, 22112, 6756), abs=1)


@pytest.mark.parametrize(("frozen", "cause"), [((1,) * 8, ""), ((), "initial model")])
def test_a_requester_learns_why_a_base_model_is_not_checked(tmp_path, frozen, cause):
    folder = tiny_recipe(tmp_path / "own")
    with (folder / "recipe.py").open("a") as file:
        file.write("get_weights = dict")
    spec = replace(tiny_spec(folder), loop=ModuleSpec(loads_data=True, frozen=frozen))
    zeros = serialize({one.name: torch.zeros(one.shape).numpy() for one in spec.tensors})
    (tmp_path / "start").write_bytes(described_model(spec, zeros))
    settings = TaskSettings(name="own", recipe="own", reward=1, initial="start")
    notes = unchecked_base_notes(settings, tmp_path, spec)
    assert [cause in note for note in notes] == [True] * bool(cause)


def test_a_short_float_has_the_checksum_of_its_exchanged_form():
    tensor = torch.randn(600, 600).bfloat16().T
    assert checksum(tensor) == checksum(tensor.float().numpy())


def test_a_large_models_optimiser_is_freed_after_its_round(config, monkeypatch):
    optimisers = []

    def train(model, *_):
        optimiser = torch.optim.SGD(model.adapter.parameters())
        optimiser.trainer = [optimiser]
        optimisers.append(weakref.ref(optimiser))

    monkeypatch.setattr(native, "LARGE_MODEL_BYTES", 1)
    tensors, task = described()
    gc.disable()
    try:
        adapter_recipe(task=task, train=train).train(tensors, config.state, config)
        assert optimisers[0]() is None
    finally:
        gc.enable()
