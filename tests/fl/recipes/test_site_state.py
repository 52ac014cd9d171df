"""A site keeps its own model and dataset. A new `NativeRecipe` stands for a restarted process."""

import random
from dataclasses import replace
from functools import cache
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.recipes.runner.local_tensors import LOCAL_FILE
from tests.fl.recipes.test_native import CONFIG, copied, recipe_of


@pytest.fixture
def run(tmp_path):
    def run(recipe, action="train", site="east"):
        (tmp_path / site).mkdir(exist_ok=True)
        initial = copied(type(recipe)(recipe._code).describe(tmp_path, CONFIG)[0])
        found = getattr(recipe, action)(initial, tmp_path, replace(CONFIG, state=tmp_path / site))
        return found[1] if action == "train" else found

    return run


class Crops:
    def __init__(self, *_):
        tensors = torch.Generator().manual_seed(1)
        self.generators = [random.Random(1), np.random.RandomState(1), np.random.default_rng(1)]
        self.transform = lambda: torch.rand(1, generator=tensors).item()

    def draw(self):
        return {type(one).__name__: one.random() for one in self.generators} | {"torch": self.transform()}


def draw(_model, data, _config):
    return data.draw()


def test_each_split_is_loaded_once(run):
    loaded = []
    recipe = recipe_of(load_data=lambda _, split: loaded.append(split) or (np.full(3, np.nan), [1, 2, 3]))
    for action in ("evaluate", "train") * 2:
        run(recipe, action)
    assert loaded == ["test", "train"]


def test_augmentation_continues_as_in_a_plain_script_even_after_a_restart(run):
    first, restarted = (recipe_of(load_data=Crops, train=draw) for _ in range(2))
    script = Crops()
    assert [run(first), run(first), run(restarted)] == [script.draw() for _ in range(3)]


def test_every_model_gets_the_same_test_crops(run):
    recipe = recipe_of(load_data=Crops, evaluate=draw)
    assert run(recipe, "evaluate") == run(recipe, "evaluate") == Crops().draw()


def test_the_secret_global_generators_are_not_stored(run, tmp_path):
    run(recipe_of(load_data=lambda *_: [random.shuffle, np.random.mtrand._rand, torch.default_generator]))
    assert list((tmp_path / "east").iterdir()) == []


@pytest.mark.parametrize(
    ("load", "use"),
    [
        (lambda: iter([2]), sum),
        (lambda: [1, 2], list.pop),
        (lambda: (np.ones(1), [0]), lambda data: np.add(data[0], 1, out=data[0])[0]),
        (lambda: DataLoader(TensorDataset(torch.ones(1))), lambda data: data.dataset.tensors[0].add_(1)),
    ],
    ids=["stream", "list", "array", "loader"],
)
def test_data_that_training_consumes_or_changes_is_loaded_again(run, load, use):
    recipe = recipe_of(load_data=lambda *_: load(), train=lambda _, data, __: {"value": use(data)})
    assert run(recipe) == run(recipe) == {"value": 2}


def personal(step=1.0):
    return recipe_of(
        build_model=lambda: {"shared": np.zeros(1), "own": np.zeros(1)},
        get_weights=lambda model: {"shared": model["shared"]},
        train=lambda model, *_: model.update(own=model["own"] + step) or {"own": model["own"][0]},
    )


def test_sites_that_take_turns_keep_their_own_layers(run):
    recipe = personal()
    assert [run(recipe, site=site)["own"] for site in ("east", "east", "north", "east")] == [1, 2, 1, 3]


def test_diverged_layers_are_not_kept(run):
    assert [run(personal(step))["own"] for step in (1, np.nan, 1)][-1] == 2


def test_a_damaged_file_is_named(run, tmp_path):
    run(personal())
    (tmp_path / "east" / LOCAL_FILE).write_bytes(b"PK\3\4")
    with pytest.raises(Failure, match="is damaged: delete it"):
        run(personal())


def frozen_backbone(get_weights, *, is_frozen=False):
    def train(model, *_):
        model[0].train(not is_frozen)
        model(torch.rand(4, 2) + 5).sum().backward()
        for parameter in model[1].parameters():
            parameter.data -= parameter.grad + 1

    return recipe_of(
        build_model=lambda: nn.Sequential(nn.BatchNorm1d(2).requires_grad_(False), nn.Linear(2, 1)),
        get_weights=get_weights,
        set_weights=lambda *_: None,
        train=train,
        evaluate=lambda model, *_: {"loss": model[0](torch.ones(1, 2)).sum()},
    )


@pytest.mark.parametrize(
    "get_weights",
    [
        lambda model: model[1].state_dict(prefix="1."),
        lambda model: {name: one.clone() for name, one in model[1].state_dict().items()},
        lambda model: {"flat": nn.utils.parameters_to_vector(model[1].parameters())},
    ],
    ids=["named", "renamed", "packed"],
)
def test_batch_statistics_that_are_not_exchanged_are_reported_and_survive_a_restart(run, capsys, get_weights):
    run(frozen_backbone(get_weights, is_frozen=True))
    assert capsys.readouterr().err == ""
    recipe = frozen_backbone(get_weights)
    before, _, after = (run(recipe, action) for action in ("evaluate", "train", "evaluate"))
    assert "not exchanged: 0.running_mean, 0.running_var and " in capsys.readouterr().err
    assert before != after == run(frozen_backbone(get_weights), "evaluate")


def test_a_requester_without_data_is_told_of_batch_statistics_that_stay_local(capsys):
    frozen_backbone(lambda model: model.state_dict()).describe(None, CONFIG)
    assert "no tensor" not in capsys.readouterr().err
    frozen_backbone(lambda model: model[1].state_dict(prefix="1.")).describe(None, CONFIG)
    assert "no tensor 0.running_mean" in capsys.readouterr().err


class Caching(nn.Linear):
    """Keeps the first weight that it sees, in each place that a model might."""

    def __init__(self):
        super().__init__(1, 1)
        self.is_stale, self.history, self.helper, self.array = True, [], SimpleNamespace(), np.zeros(1)
        self.register_buffer("unsaved", torch.zeros(1), persistent=False)
        self.register_buffer("unsent", torch.zeros(1))
        first = None

        def enclosed():
            nonlocal first
            return (first := first or self.weight.item())

        self.enclosed = enclosed

    @cache  # noqa: B019 - as in a user's model
    def memoised(self):
        return self.weight.item()

    def forward(self):
        weight = self.weight.item()
        if self.is_stale:
            self.flagged, self.is_stale = weight, False
        self.history.append(weight)
        arrays = {"array": self.array, "unsaved": self.unsaved, "unsent": self.unsent}
        for array in arrays.values():
            array[0] = array[0] or weight
        return {name: array.item() for name, array in arrays.items()} | {
            "flagged": self.flagged,
            "history": self.history[0],
            "helper": vars(self.helper).setdefault("weight", weight),
            "enclosed": self.enclosed(),
            "memoised": self.memoised(),
        }


@pytest.mark.parametrize("build_model", [Caching, cache(Caching)], ids=["new object", "same object"])
def test_scores_are_those_of_the_loaded_weights_whatever_the_model_caches(tmp_path, build_model):
    recipe = recipe_of(
        build_model=build_model,
        get_weights=lambda model: {"weight": model.weight},
        evaluate=lambda model, *_: model(),
    )
    for weight, site in enumerate(["east", "east", "north"], 1):
        tensors, config = {"weight": np.full((1, 1), weight, "f4")}, replace(CONFIG, state=tmp_path / site)
        scores = recipe.evaluate(tensors, tmp_path, config)
        assert scores == dict.fromkeys(scores, weight)


SHARED_WITH_LOAD_DATA = []


def test_each_round_restarts_attributes_and_hooks_but_keeps_the_module_and_its_local_tensors(run):
    calls = []

    def build_model():
        model = nn.Linear(1, 1)
        model.base, model.rounds, model.vocabulary = nn.Linear(1, 1).requires_grad_(False), 0, SHARED_WITH_LOAD_DATA
        model.register_buffer("personal", torch.zeros(1))
        return model

    def train(model, *_):
        calls.append((model, model.base.weight.data_ptr()))
        model.rounds += 1
        model.personal = model.personal + 1
        model.weight.register_hook(lambda gradient: 2 * gradient)
        model.register_forward_hook(lambda _layer, _inputs, output: 3 * output)
        model(torch.ones(1)).backward()
        counts = {"rounds": model.rounds, "personal": model.personal, "words": len(model.vocabulary)}
        return counts | {"gradient": model.weight.grad}

    SHARED_WITH_LOAD_DATA.clear()
    recipe = recipe_of(
        build_model=build_model,
        load_data=lambda *_: SHARED_WITH_LOAD_DATA.append("word"),
        get_weights=lambda model: {"weight": model.weight},
        train=train,
    )
    rounds = [run(recipe), run(recipe)]
    assert rounds == [{"rounds": 1, "personal": count, "words": 1, "gradient": 6} for count in (1, 2)]
    assert calls[0] == calls[1]
