"""A user's own module under the training code of built-in networks, in this process."""

import re
import tracemalloc
from dataclasses import replace
from functools import cache
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset

from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.models import inference
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round

LABELS = torch.arange(33) % 2  # the last batch has one sample, and the site lacks class 2
ROWS = torch.randn(33, 4, generator=torch.Generator().manual_seed(0)) + 4 * LABELS[:, None]
DEFAULT_METHOD = {"has_prior": True, "personalises": True}


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


class Site:
    def __init__(self, path, **functions):
        defaults = {"build_model": lambda: nn.Linear(4, 3), "load_data": lambda *_: (ROWS, LABELS)}
        self.path, self.recipe = path, ModuleRecipe(SimpleNamespace(**defaults | functions))
        self.description, self.initial = self.call("", {})

    def call(self, name, tensors, **arguments):
        function = name and f"bflnode.fl.train.own_site:{name}"
        request = {"action": "describe", "data": self.path, "function": function, "arguments": arguments}
        return self.recipe.answer(request, tensors, Config(1, 5, 16, 0.05, 1, "cpu", self.path, {}))

    def train(self):
        response, models = self.call(
            "run_round",
            bundled({"start": self.initial}),
            settings=DEFAULT_METHOD | {"smooths_labels": True},
            share=1,
            age=1,
        )
        return response, unbundled(models)


def frozen_backbone():
    backbone = nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8)).requires_grad_(False)
    return nn.Sequential(backbone, nn.Dropout(0.2), nn.BatchNorm1d(8), nn.Linear(8, 3, bias=False), nn.LogSoftmax(1))


class TiedTokens(nn.Module):
    def __init__(self):
        super().__init__()
        self.words, self.head, self.hidden = nn.Embedding(3, 8), nn.Linear(8, 3), nn.Linear(8, 8)
        self.head.weight = self.words.weight

    def forward(self, tokens):
        return {"logits": self.head(self.hidden(self.words(tokens).mean(1)))}


class Viewing(nn.Module):
    def __init__(self):
        super().__init__()
        self.convolution, self.head = nn.Conv2d(2, 4, 1), nn.Linear(8, 3)

    def forward(self, images):
        return self.head(self.convolution(images).view(-1, 8))


class Untraceable(nn.Module):
    def __init__(self):
        super().__init__()
        self.head, self.hidden = nn.Linear(3, 3), nn.Linear(4, 3)

    def forward(self, rows):
        return self.head(self.hidden(rows.reshape(len(rows), -1)))


def closure():
    model = Untraceable()
    model.forward = lambda rows: model.hidden(rows)
    return model


def test_a_copy_of_a_built_in_network_gets_its_update_and_personalised_model():
    built_in, digits = architecture("cnn/1x8x8/10"), load_digits()
    shard, weights = replace(digits, train=digits.train.take(np.arange(100))), built_in.initial_weights(1)
    own = own_network(SimpleNamespace(build_model=lambda: built_in.load(weights))).checked(shard.train.inputs)
    start, config = parse(weights, own.table), TrainingConfig(epochs=2, device="cpu")
    ours, theirs = (
        run_round(SiteRound(one, shard.train, config, SiteTraining(**DEFAULT_METHOD)), start, shard.test)
        for one in (own, built_in)
    )
    assert (serialize(ours.trained), serialize(ours.state["personal"]), own.roles) == (
        serialize(theirs.trained),
        serialize(theirs.state["personal"]),
        built_in.roles,
    )


@pytest.mark.parametrize(
    ("build", "inputs", "sent"),
    [
        (frozen_backbone, ROWS, "2.weight 2.bias 2.running_mean 2.running_var 2.num_batches_tracked 3.weight"),
        (TiedTokens, LABELS[:, None].repeat(1, 5).int(), "head.weight head.bias hidden.weight hidden.bias"),
        (Viewing, ROWS.view(-1, 2, 2, 1).double(), "convolution.weight convolution.bias head.weight head.bias"),
    ],
)
def test_the_personalised_model_scores_in_a_new_process_what_training_reported(tmp_path, build, inputs, sent):
    site, restarted = (Site(tmp_path, build_model=build, load_data=lambda *_: (inputs, LABELS)) for _ in range(2))
    response, models = site.train()
    assert list(site.initial) == sent.split()
    assert response["post"]["metrics"]["accuracy"] == 1
    assert restarted.call("evaluate_model", models["personal"], has_prior=True)[0] == response["post"]


def test_training_holds_no_copy_of_the_weights_beyond_the_start_and_the_average(tmp_path):
    """Only NumPy's memory is traced: the module, its gradients and Adam's moments are torch's."""
    traced_bytes, width = [], 512

    def build_model():
        model = nn.Sequential(nn.Linear(4, width), nn.Linear(width, width), nn.Linear(width, 3))
        model.register_forward_pre_hook(record)
        return model

    def record(model, _):
        if model.training:
            traced_bytes.append(tracemalloc.get_traced_memory()[0])

    site = Site(tmp_path, build_model=build_model)
    site.train()  # for its imports
    tracemalloc.start()
    try:
        given = bundled(dict.fromkeys(("start", "before", "average"), site.initial))
        given = {name: tensor.copy() for name, tensor in given.items()}
        site.call("run_round", given, settings=DEFAULT_METHOD, share=1, age=1, is_consumed=True)
    finally:
        tracemalloc.stop()
    assert round(traced_bytes[-1] / (4 * width**2)) == 2


def test_the_recipes_own_metrics_rate_the_same_model_as_bflnodes(tmp_path):
    def evaluate(model, data, config):
        return {"own": nn.functional.cross_entropy(model(data[0]), data[1])}

    response, _ = Site(tmp_path, evaluate=evaluate).train()
    for stage in ("received", "post"):
        assert response[stage]["metrics"]["own"] == pytest.approx(response[stage]["metrics"]["loss"], abs=1e-6)


def test_an_evaluate_that_changes_the_model_and_sets_a_seed_affects_no_training(tmp_path):
    def evaluate(model, data, config):
        torch.manual_seed(0)
        model.requires_grad_(False).half()
        return {"own": 1}

    (plain, expected), (response, models) = (
        Site(tmp_path, build_model=frozen_backbone, evaluate=function).train() for function in (None, evaluate)
    )
    np.testing.assert_equal(models, expected)
    assert response["post"]["metrics"] == plain["post"]["metrics"] | {"own": 1}


@pytest.mark.parametrize(
    ("functions", "expected"),
    [({}, 1), ({"evaluate": lambda *_: {"own": 1}}, 2), ({"loss": nn.CrossEntropyLoss()}, 3)],
    ids=["classifier", "evaluate", "own loss"],
)
def test_a_round_builds_another_model_only_to_keep_the_users_tests_apart(tmp_path, functions, expected):
    builds = []
    site = Site(tmp_path, build_model=lambda: builds.append(1) or nn.Linear(4, 3), **functions)
    site.train()  # the first round also tries the model
    builds.clear()
    site.train()
    assert len(builds) == expected


def test_smoothed_rates_give_an_absent_class_a_probability_in_all_metrics(tmp_path):
    def evaluate(model, data, config):
        return {"own": nn.functional.cross_entropy(model(data[0]), data[1]), "absent": model(data[0]).softmax(1)[0, 2]}

    site = Site(tmp_path, evaluate=evaluate)
    settings = DEFAULT_METHOD | {"smooths_rates": True}
    response, models = site.call("run_round", bundled({"start": site.initial}), settings=settings, share=1, age=1)
    metrics, personal = response["post"]["metrics"], unbundled(models)["personal"]

    assert (metrics["own"], metrics["absent"] > 0) == (pytest.approx(metrics["loss"], abs=1e-6), True)
    assert site.call("evaluate_model", personal, has_prior=True, smooths_rates=True)[0] == response["post"]
    assert site.call("evaluate_model", personal, has_prior=True)[0]["metrics"]["absent"] == 0


class Masks(Dataset):
    """Each read draws a new image. Test images differ in size."""

    def __init__(self, _, split):
        self.is_test, self.random = split == "test", np.random.default_rng(0)

    def __len__(self):
        return 64

    def __getitem__(self, index):
        image = self.random.normal(size=(1, 4, 4 + self.is_test * (index // 32)))
        return {"image": image, "label": image[0] > 0}


def test_an_own_loss_gets_each_augmented_image_with_its_mask(tmp_path, capsys):
    site = Site(tmp_path, build_model=lambda: nn.Conv2d(1, 2, 1), load_data=Masks, loss=nn.CrossEntropyLoss())
    response, _ = site.train()
    assert response["post"]["metrics"]["loss"] < 0.5 < response["received"]["metrics"]["loss"]
    assert "augment only in training" in capsys.readouterr().err


def test_imported_data_may_lack_classes_but_not_exceed_them(tmp_path):
    def site(classes):
        model = nn.Sequential(nn.Flatten(), nn.Linear(64, classes))
        return Site(tmp_path / "digits.npz", build_model=lambda: model, load_data=None)

    save_shard(tmp_path / "digits.npz", load_digits())
    assert site(11).call("count_classes", {})[1]["counts"].tolist() == [*load_digits().train.histogram(), 0]
    with pytest.raises(Failure, match="label 9, but the head has 9 outputs"):
        site(9)


def test_a_named_head_replaces_the_last_layer_of_a_model_that_cannot_be_traced(tmp_path):
    site = Site(tmp_path, build_model=Untraceable, HEAD="head")
    assert site.description["module"]["head"] == ("head.weight", "head.bias")
    assert site.train()[0]["post"]["metrics"]["accuracy"] == 1


@pytest.mark.parametrize(
    ("functions", "cause"),
    [
        ({"build_model": nn.PReLU, "load_data": lambda *_: (ROWS, ROWS)}, "cross-entropy does not fit"),
        ({"build_model": lambda: nn.Linear(4, 1)}, "has one output"),
        ({"build_model": lambda: nn.Linear(5, 3)}, "inputs of shape (2, 4)"),
        ({"build_model": lambda: nn.LazyConv3d(3, 3)}, "call the model once"),
        ({"build_model": lambda: nn.Sequential(nn.Linear(4, 3), nn.Softmax(1))}, "remove any softmax"),
        ({"build_model": lambda: nn.Sequential(nn.Linear(4, 3), nn.ReLU())}, "remove any softmax"),
        ({"build_model": Untraceable}, 'set HEAD = "head"'),
        ({"build_model": cache(closure)}, "still calls the original's Linear"),
        ({"HEAD": "fc"}, "names no torch.nn.Linear"),
        ({"CLASSES": ["a", "b"]}, "2 names, but the head has 3"),
        ({"INPUT_SHAPE": (5,)}, "the model takes (5,)"),
        ({"get_weights": dict}, "needs the recipe's own train"),
        ({"load_data": None}, "cannot read a folder"),
        ({"load_data": lambda *_: (ROWS[:, None], LABELS)}, "output has the shape (2, 1, 3)"),
        ({"load_data": lambda *_: (ROWS, LABELS + 2)}, "sample 1 has the label 3"),
        ({"load_data": lambda *_: (ROWS, LABELS / 2)}, "give one class number"),
        ({"load_data": lambda *_: (ROWS / 0, LABELS)}, "NaN or an infinity"),
        ({"load_data": lambda *_: [(ROWS[0], 0), (ROWS[1, :3], 1)]}, "shapes (4,) and (3,)"),
        ({"load_data": lambda *_: DataLoader(ROWS, None)}, "has batch_size=None"),
        ({"build_model": lambda: nn.Linear(4, 1), "loss": nn.MSELoss()}, "outputs of shape (33, 1)"),
    ],
)
def test_an_unusable_recipe_fails_with_its_cause(tmp_path, functions, cause):
    with pytest.raises(Failure, match=re.escape(cause)):
        Site(tmp_path, **functions).train()
