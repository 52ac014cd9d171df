"""PyTorch recipes and the examples. They run in the test's process, which saves importing torch for each."""

import json
import re
import runpy
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from safetensors.torch import load_model
from torch import nn

from bflnode.fl.recipes.declaration import MAX_TEXT
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import WARNING_PREFIX, Failure
from bflnode.fl.recipes.runner.native import NativeRecipe
from bflnode.fl.tensors.weights import serialize

EXAMPLES = Path(__file__).parents[3] / "examples" / "recipes"
CONFIG = Config(1, epochs=2, batch_size=8, learning_rate=0.01, seed=3, device="cpu", state=Path(), node_config={})


@pytest.fixture(autouse=True)
def _own_state(tmp_path_factory, monkeypatch):
    """`CONFIG.state` is the working directory."""
    monkeypatch.chdir(tmp_path_factory.mktemp("state"))


def recipe_of(**functions):
    defaults = dict.fromkeys(("load_data", "train", "evaluate"), lambda *_: None) | {"build_model": awkward_model}
    return NativeRecipe(SimpleNamespace(**defaults | functions))


def awkward_model():
    model = nn.Sequential(nn.Embedding(2, 2), nn.Linear(2, 2, bias=False), nn.BatchNorm1d(2, affine=False)).bfloat16()
    model[1].weight = model[0].weight
    model.register_buffer("mask", torch.tensor([True, False]))
    model.register_buffer("causal", torch.tensor([0, -torch.inf]))
    return model


def copied(tensors):
    return {name: array.copy() for name, array in tensors.items()}


def test_tied_weights_buffers_and_types_survive_the_exchange(tmp_path):
    recipe = recipe_of(train=lambda model, *_: {"tied": model[1].weight.detach().sum(), "mask": model.mask.all()})
    initial, statistics = recipe.describe(None, CONFIG)
    assert {name: (array.dtype.name, name in statistics) for name, array in initial.items()} == {
        "mask": ("int64", True),
        "0.weight": ("float32", False),
        "2.running_mean": ("float32", True),
        "2.running_var": ("float32", True),
        "2.num_batches_tracked": ("int64", True),
    }
    ones = {name: np.ones_like(array) for name, array in initial.items()}
    trained, metrics = recipe.train(copied(ones), tmp_path, CONFIG)
    assert (serialize(trained), metrics) == (serialize(ones), {"tied": 4, "mask": 1})
    (tmp_path / "model").write_bytes(serialize(trained))
    assert list(map(list, load_model(awkward_model(), tmp_path / "model", strict=False))) == [["causal"], []]


def test_training_keeps_neither_the_request_nor_the_gradients(tmp_path):
    model = nn.Linear(2, 2)
    recipe = recipe_of(build_model=lambda: model, train=lambda *_: model.weight.sum().backward())
    request = copied(recipe.describe(None, CONFIG)[0])
    recipe.train(request, tmp_path, CONFIG)
    assert (request, model.weight.grad) == ({}, None)


def test_renamed_tensors_are_never_silently_ignored(tmp_path):
    recipe = recipe_of(get_weights=lambda model: {"other": model[0].weight})
    with pytest.raises(Failure, match="define set_weights"):
        recipe.train(recipe.describe(None, CONFIG)[0], tmp_path, CONFIG)


def test_random_split_is_fixed_while_training_follows_the_seed(tmp_path):
    recipe = recipe_of(load_data=lambda *_: torch.rand(1), train=lambda _, x, __: {"split": x, "step": torch.rand(1)})
    initial, _ = recipe.describe(None, CONFIG)
    first, second = (recipe.train(copied(initial), tmp_path, replace(CONFIG, seed=seed))[1] for seed in (1, 2))
    assert (first["split"] == second["split"], first["step"] == second["step"]) == (True, False)


@pytest.mark.parametrize(
    "samples", [[0] * 5, ([0] * 5, [1] * 5), {"x": [0] * 5}, torch.utils.data.DataLoader(range(5), batch_size=2)]
)
def test_samples_are_counted_rather_than_columns_or_batches(tmp_path, samples):
    assert recipe_of(load_data=lambda *_: samples).count(tmp_path, CONFIG) == 5


def federated(folder, tmp_path, rounds):
    """FedAvg on two of the example's sites: the test metrics before and after, the tensors, and the code."""
    runpy.run_path(str(EXAMPLES / "make_sites.py"))["make_sites"](folder.name, tmp_path / "sites", 2)
    sites, code = sorted((tmp_path / "sites").iterdir()), SimpleNamespace(**runpy.run_path(str(folder / "recipe.py")))
    recipe = NativeRecipe(code)
    tensors, _ = recipe.describe(None, CONFIG)
    before = recipe.evaluate(copied(tensors), sites[0], CONFIG)
    for _ in range(rounds):
        one, other = (copied(recipe.train(copied(tensors), site, CONFIG)[0]) for site in sites)
        tensors = {name: (one[name] + other[name]) / 2 for name in tensors}
    return before, recipe.evaluate(copied(tensors), sites[0], CONFIG), tensors, code


def test_regression_example_learns(tmp_path):
    before, after, *_ = federated(EXAMPLES / "regression", tmp_path, 2)
    assert after["loss"] < before["loss"] / 5


@pytest.mark.slow
def test_segmentation_example_learns(tmp_path):
    before, after, *_ = federated(EXAMPLES / "segmentation", tmp_path, 3)
    assert before["dice"] < 0.5 < 0.8 < after["dice"]


@pytest.mark.slow
def test_lora_example_learns_and_peft_loads_the_model_file(tmp_path):
    from peft import PeftModel
    from tokenizers import Tokenizer, models, pre_tokenizers
    from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

    words = Tokenizer(models.WordLevel({"?": 0, "<end>": 1, ".": 2, "at": 3, "night": 4}, unk_token="?"))
    words.pre_tokenizer = pre_tokenizers.Whitespace()
    PreTrainedTokenizerFast(tokenizer_object=words, eos_token="<end>").save_pretrained(tmp_path / "base")
    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    base = LlamaForCausalLM(LlamaConfig(vocab_size=5, initializer_range=0.2, **sizes))
    base.save_pretrained(tmp_path / "base")
    folder = shutil.copytree(EXAMPLES / "lora", tmp_path / "lora")
    settings = folder / "adapter_config.json"
    settings.write_text(json.dumps(json.loads(settings.read_text()) | {"base_model_name_or_path": f"{tmp_path}/base"}))

    before, after, tensors, code = federated(folder, tmp_path, 1)
    assert after["loss"] < before["loss"] - 0.1
    assert ["lora_" in name for name in tensors] == [True] * 4
    (folder / "adapter_model.safetensors").write_bytes(serialize(tensors))
    loaded, texts = PeftModel.from_pretrained(base, folder), code.load_data(tmp_path / "sites" / "site0", "test")
    assert code.evaluate(loaded, texts, CONFIG)["loss"].item() == pytest.approx(after["loss"], abs=1e-5)


def pasted_advice(text):
    names = {}
    exec(re.search(r"`(get_weights=.*)`", text)[1], names)  # noqa: S102 - as a user would paste it
    return names["get_weights"]


def partly_frozen():
    model = awkward_model().append(nn.Linear(2, 1))
    model[0].requires_grad_(False)
    return model


def test_exchanged_frozen_parameters_are_reported_with_code_that_omits_only_them(tmp_path, capsys):
    whole = recipe_of(build_model=partly_frozen).describe(None, CONFIG)[0]
    notice = capsys.readouterr().err.removeprefix(WARNING_PREFIX)
    recipe = recipe_of(build_model=partly_frozen, get_weights=pasted_advice(notice))

    trained, _ = recipe.train(copied(recipe.describe(None, CONFIG)[0]), tmp_path, CONFIG)

    assert "frozen parameters are 4 of the 14 values (28.6 %)" in notice
    assert len(notice) < MAX_TEXT - 20  # room for the digits of a large model
    assert (trained.keys(), capsys.readouterr().err) == (whole.keys() - {"0.weight"}, "")


def test_a_model_over_the_size_limit_is_refused_with_code_that_omits_its_frozen_base():
    def build_model():
        model = nn.Linear(2, 1)
        model.base = nn.Parameter(torch.zeros(1).expand(1025 * 2**18), requires_grad=False)
        return model

    with pytest.raises(Failure, match="have 1,025 MiB in float32, and the limit is 1,024 MiB") as refused:
        recipe_of(build_model=build_model).describe(None, CONFIG)

    recipe = recipe_of(build_model=build_model, get_weights=pasted_advice(str(refused.value)))
    assert list(recipe.describe(None, CONFIG)[0]) == ["weight", "bias"]


@pytest.mark.parametrize(("dtype", "notices"), [(torch.float64, 1), (torch.float32, 0)])
def test_rounding_to_float32_is_reported_once(dtype, notices, tmp_path, capsys):
    recipe = recipe_of(build_model=lambda: nn.Linear(2, 1, dtype=dtype))

    recipe.train(copied(recipe.describe(None, CONFIG)[0]), tmp_path, CONFIG)

    assert capsys.readouterr().err.count("rounded to float32") == notices
