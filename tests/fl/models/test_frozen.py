"""The fingerprint of frozen tensors."""

import copy
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
from torch import nn

import bflnode
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.models import inference
from bflnode.fl.models.frozen import FrozenMismatchError, frozen_fingerprint, require_same_frozen
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.learner import (
    RecipeConfig,
    RecipeError,
    build_model,
    describe,
    recipe_learner,
    stop_processes,
    trial,
)
from bflnode.fl.recipes.own_model import prototype
from bflnode.fl.tensors.weights import serialize
from bflnode.node.tasks.recipe_task import described_model
from tests.fl.recipes.modules import module_recipe

PRETRAINED = """
import os, torch
from torch import nn

def build_model():
    backbone = nn.Linear(4, 8).requires_grad_(False)
    backbone.weight.copy_(torch.load(os.environ["RECIPE_WEIGHTS"]))
    return nn.Sequential(backbone, nn.Linear(8, 3))
"""


OWN_LOOP = f"""{PRETRAINED}
def get_weights(model): return {{n: p for n, p in model.named_parameters() if p.requires_grad}}
def load_data(path, split): return [0]
def train(model, data, config): pass
def evaluate(model, data, config): return {{"loss": 1.0}}
"""


@pytest.fixture
def model():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(600, 600), nn.BatchNorm1d(16)).requires_grad_(False)
    model.register_buffer("mask", torch.tensor([0, -torch.inf, torch.nan], dtype=torch.bfloat16))
    model.register_buffer("graph", torch.eye(3).to_sparse())
    model.register_buffer("empty", torch.empty(0))
    return model


def test_differences_in_the_last_bits_are_accepted(model):
    expected = frozen_fingerprint(model, ())
    for parameter in model.parameters():
        parameter.mul_(1 + 1e-6 * torch.randn_like(parameter)).add_(1e-8)
    require_same_frozen(frozen_fingerprint(model, ()), expected)


@pytest.mark.parametrize(
    "change",
    [
        lambda model: model[0].reset_parameters(),
        lambda model: model[0].weight.copy_(model[0].weight.flip(0)),
        lambda model: model[0].weight[-1].zero_(),
        lambda model: model[1].running_var.mul_(1.01),
    ],
)
def test_other_values_in_one_layer_are_refused(model, change):
    expected = frozen_fingerprint(model, ())
    change(model)
    with pytest.raises(FrozenMismatchError):
        require_same_frozen(frozen_fingerprint(model, ()), expected)


def test_the_fingerprints_of_stored_manifests_stay_valid(model):
    model[0].weight.copy_(torch.linspace(-1, 1, 600))
    stored = (-10775, 474563, 30061, 16080, 45117, -14100, -31428, -20397)
    assert frozen_fingerprint(model, ["0.bias"]) == pytest.approx(stored, abs=1)


def test_tied_tensors_and_caches_are_not_frozen():
    model = nn.Sequential(*[nn.Linear(2, 2)] * 2)
    model.register_buffer("cache", torch.ones(2), persistent=False)
    assert frozen_fingerprint(model, ["1.weight", "1.bias"]) == ()


@pytest.mark.slow
def test_a_recipes_process_and_load_model_refuse_other_pretrained_weights(tmp_path, monkeypatch):
    folder, weights, file = module_recipe(tmp_path / "own", PRETRAINED), tmp_path / "weights", tmp_path / "model"
    config, inputs = RecipeConfig(seed=7, device="cpu"), torch.ones(2, 4).numpy()
    monkeypatch.setattr(inference, "_determinism", "error")
    monkeypatch.setenv("RECIPE_WEIGHTS", str(weights))
    torch.save(torch.eye(8, 4), weights)
    with trial(folder) as installation:
        spec, tensors = describe(installation, config)
        file.write_bytes(described_model(spec, serialize(tensors)))
        learner = recipe_learner(installation, spec)
        prototype(learner, tensors, inputs, config)
        bflnode.load_model(file, recipe=folder)

        stop_processes(installation.log)
        torch.save(-torch.eye(8, 4), weights)
        with pytest.raises(RecipeError, match="builds other frozen") as refusal:
            prototype(learner, tensors, inputs, config)
    assert "install the requester's pretrained weights" in refusal.value.output
    with pytest.raises(ValueError, match="install the requester's pretrained weights"):
        bflnode.load_model(file, recipe=folder)
    assert b"frozen" not in TaskManifest(recipe=replace(spec, module=replace(spec.module, frozen=()))).to_bytes()


@pytest.mark.slow
def test_an_own_loop_is_described_and_checked_like_any_model(tmp_path, monkeypatch):
    folder, weights, file = module_recipe(tmp_path / "own", OWN_LOOP), tmp_path / "weights", tmp_path / "model"
    config = RecipeConfig(seed=7, device="cpu")
    monkeypatch.setenv("RECIPE_WEIGHTS", str(weights))
    torch.save(torch.eye(8, 4), weights)
    with trial(folder) as installation:
        spec, tensors = describe(installation, config)
    file.write_bytes(described_model(spec, serialize(tensors)))
    loaded = bflnode.load_model(file, recipe=folder).classifier
    assert spec.loop.frozen == frozen_fingerprint(loaded, tensors) != ()

    torch.save(-torch.eye(8, 4), weights)
    with pytest.raises(FrozenMismatchError, match="Compare the base model's revision"):
        bflnode.load_model(file, recipe=folder)
    older = replace(spec, loop=replace(spec.loop, frozen=()))
    file.write_bytes(described_model(older, serialize(tensors)))
    bflnode.load_model(file, recipe=folder)
    assert b"frozen" not in TaskManifest(recipe=older).to_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("code", [PRETRAINED, OWN_LOOP], ids=["module", "loop"])
def test_a_rounded_base_is_accepted_except_for_results_that_other_nodes_recompute(tmp_path, monkeypatch, code):
    folder, weights, file = module_recipe(tmp_path / "own", code), tmp_path / "weights", tmp_path / "model"
    config, base = RecipeConfig(device="cpu"), torch.linspace(1, 1.2, 32).view(8, 4)
    monkeypatch.setattr(inference, "_determinism", "error")
    monkeypatch.setenv("RECIPE_WEIGHTS", str(weights))
    torch.save(base.bfloat16(), weights)
    with trial(folder) as installation:
        spec, tensors = describe(installation, config)
        stop_processes(installation.log)
        torch.save(base, weights)
        learner = recipe_learner(installation, spec)
        build_model(learner.installation, None, config)
        calls = [lambda: learner.loss(tensors, tmp_path, config)]
        if spec.module:
            calls.append(lambda: prototype(learner, tensors, base.numpy(), config))
        for call in calls:
            with pytest.raises(RecipeError, match="builds other frozen") as refusal:
                call()
            assert "in the requester's dtype" in refusal.value.output
    file.write_bytes(described_model(spec, serialize(tensors)))
    bflnode.load_model(file, recipe=folder)


def test_a_layer_starts_equal_to_its_frozen_copy():
    def build_model():
        layer = nn.Linear(4, 4)
        return nn.Sequential(layer, copy.deepcopy(layer).requires_grad_(False), nn.Linear(4, 4))

    network = own_network(SimpleNamespace(build_model=build_model))
    first = network.with_tensors(network.initial_tensors(1)).model

    assert torch.equal(first[0].weight, first[1].weight)
    assert torch.equal(first[0].bias, first[1].bias)
