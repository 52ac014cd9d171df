"""An own `train` from a notebook: its recipe, its data and its trial. The recipe runs in the test's process."""

import ast
import re
import sys
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec, TaskManifest
from bflnode.fl.data.samples import DatasetError, save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.recipes.own_loop import LoopTrial
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.recipes.runner.native import NativeRecipe, NativeSite
from bflnode.fl.tensors.weights import table_of
from bflnode.fl.train.loop_check import try_round
from bflnode.fl.train.loop_data import stored_split, validation_file, validation_split
from bflnode.node.studies.capture.recipe_values import RecordsError
from bflnode.node.studies.own_code import own_code
from bflnode.node.studies.own_loop import require_usable
from bflnode.node.tasks.task_file import parse_settings
from bflnode.studies import SettingsError
from tests.node.studies.capture.test_recipe_source import notebook

SCRIPT = """
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

model, steps = nn.Linear(2, 1), 0
optimizer = torch.optim.SGD(model.parameters(), 0.5)
loader = DataLoader(TensorDataset(torch.full((50, 2), 0.8125), torch.ones(50, 1)), 5)

def train():
    global steps
    for x, y in loader:
        optimizer.zero_grad()
        (nn.functional.mse_loss(model(x), y, reduction="sum") / len(loader.dataset)).backward()
        optimizer.step()
        steps += 1
"""

WITH_GLOBAL = """
def one_round(net, data, config):
    global model, optimizer, loader
    model, optimizer, loader = net, torch.optim.SGD(net.parameters(), 0.1), DataLoader(data, 4)
    train()
    return {"steps": steps}
"""

WITH_IMPORT = """
import torch, loop_script as script
def one_round(model, data, config):
    script.model, script.loader = model, torch.utils.data.DataLoader(data, 4)
    script.optimizer = torch.optim.SGD(model.parameters(), 0.1)
    script.train()
    return {"steps": script.steps}
"""

X = np.random.default_rng(0).normal(size=(200, 2)).astype("f")
Y = X @ np.array([[1], [-2]], "f")


@pytest.fixture
def config(tmp_path):
    (tmp_path / "state").mkdir()
    return Config(1, 1, 8, 0.1, seed=3, device="cpu", state=tmp_path / "state", node_config={})


def stored(folder, data):
    save_shard(folder / "data.npz", load_memory(data))
    return folder / "data.npz"


def line():
    return nn.Linear(2, 1)


def descend(model, data, config, batch_size=8):
    optimiser = torch.optim.SGD(model.parameters(), config.learning_rate)
    for x, y in DataLoader(data, batch_size, drop_last=True):
        optimiser.zero_grad()
        nn.functional.mse_loss(model(x), y).backward()
        optimiser.step()


def mean_error(model, data, _):
    x, y = next(iter(DataLoader(data, len(data))))
    return {"loss": nn.functional.mse_loss(model(x), y)}


def started(config, **functions):
    recipe = NativeRecipe(SimpleNamespace(**{"build_model": line} | functions))
    return recipe, {name: one.copy() for name, one in recipe.describe(None, config)[0].items()}


@pytest.mark.parametrize("cells", [(SCRIPT, WITH_GLOBAL), (WITH_IMPORT,)], ids=["global", "import"])
def test_a_script_with_global_variables_trains_the_given_model_on_the_given_data(cells, config, tmp_path, monkeypatch):
    (tmp_path / "loop_script.py").write_text(SCRIPT)
    monkeypatch.syspath_prepend(tmp_path)
    sys.modules.pop("loop_script", None)
    one_round, data = notebook(*cells)["one_round"], stored(tmp_path, (X, Y))
    written = own_code(line, {"train": one_round}).written()
    recipe, initial = started(config, **notebook(written.text))
    live = line()
    live.load_state_dict({name: torch.tensor(one) for name, one in initial.items()})

    trained, metrics = recipe.train(initial, data, config)

    assert metrics == one_round(live, stored_split(data, "train", ()), config) == {"steps": 40}
    assert {name: one.tolist() for name, one in trained.items()} == {
        name: one.tolist() for name, one in live.state_dict().items()
    }
    assert ("0.8125" in written.text, written.notes, recipe.has_baseline) == (False, (), True)


@pytest.mark.parametrize("variable", ["loader", "optimizer"])
def test_a_global_that_train_does_not_assign_is_refused_with_the_remedy(variable):
    names = notebook(SCRIPT, WITH_GLOBAL.replace(f", {variable}", ", other"))

    with pytest.raises(SettingsError, match=f"assign it in `train`, after `global {variable}`"):
        own_code(line, {"train": names["one_round"]}).written()


@pytest.mark.parametrize("key", ["loss", "step", "optimiser", "collate", "head"])
def test_a_part_of_the_built_in_training_is_refused_beside_train(key):
    with pytest.raises(SettingsError, match=f"`{key}` would be ignored"):
        own_code(line, {"train": descend, key: max})


def test_a_loop_with_other_parameters_gets_the_wrapper_as_advice():
    with pytest.raises(SettingsError, match=r"takes \(args, model, device, loader\): define a function of \(model,"):
        own_code(line, {"train": lambda args, model, device, loader: None})
    with pytest.raises(SettingsError, match="`get_weights` needs your own `train`"):
        own_code(line, {"get_weights": vars})


@pytest.mark.parametrize(
    "columns",
    [
        (np.arange(240, dtype=np.uint8).reshape(40, 2, 3), np.arange(40) % 3),
        (X[:40], (np.arange(40) % 2).astype("f")[:, None]),
        (np.arange(120).reshape(40, 3), Y[:40]),
    ],
    ids=["uint8", "float labels", "tokens"],
)
def test_a_loop_gets_the_samples_as_they_were_given(columns, tmp_path):
    def described(samples):
        return sorted(repr([(one.dtype, one.tolist()) for one in sample]) for sample in samples)

    data, given = stored(tmp_path, columns), TensorDataset(*map(torch.tensor, columns))
    (tmp_path / "validation.npz").write_bytes(validation_file(*columns))

    assert described([*stored_split(data, "train", ()), *stored_split(data, "test", ())]) == described(given)
    assert described(validation_split(tmp_path / "validation.npz")) == described(given)


def test_a_site_numbers_its_labels_by_the_classes_of_the_task(tmp_path):
    data = stored(tmp_path, (np.array([[1.0], [2.0]] * 10), ["cat", "dog"] * 10))

    assert {(x.item(), y.item()) for x, y in stored_split(data, "train", ("ant", "cat", "dog"))} == {(1, 1), (2, 2)}
    with pytest.raises(DatasetError, match="has the class 'dog'"):
        stored_split(data, "train", ("ant", "cat"))


def test_train_returns_nothing_metrics_the_loss_or_its_model(config, tmp_path, capsys):
    from transformers.trainer_utils import TrainOutput

    def metrics(result):
        recipe, initial = started(config, train=lambda model, *_: result(model))
        return recipe.train(initial, stored(tmp_path, (X, Y)), config)[1]

    assert [metrics(lambda _: None), metrics(lambda model: model)] == [{}, {}]
    assert [metrics(lambda _: 0.5), metrics(lambda _: torch.tensor(0.5))] == [{"loss": 0.5}] * 2
    assert metrics(lambda _: TrainOutput(3, 0.5, {"train_runtime": 2.0})) == {"loss": 0.5}
    assert metrics(lambda _: [0.7, 0.5]) == {}
    assert "train returns a list, which is not reported" in capsys.readouterr().err
    with pytest.raises(Failure, match="train returns another Linear, which would be lost"):
        metrics(lambda _: line())


@pytest.mark.parametrize(
    ("trial", "given", "refusal"),
    [
        (LoopTrial(False, frozenset(), None), (), "did not change the model that it was given"),
        (LoopTrial(True, frozenset({"epochs"}), None), ("epochs", "batch_size"), "`batch_size` would be ignored"),
        (LoopTrial(True, frozenset(), {"accuracy": 1}), (), "`select` needs the test metric loss"),
    ],
)
def test_a_trial_that_shows_an_ignored_model_or_setting_is_refused(trial, given, refusal):
    with pytest.raises(SettingsError, match=refusal):
        require_usable(trial, parse_settings({"name": "a", "reward": 1, "recipe": "a", "select": "loss"}), given, print)


def test_the_trial_takes_few_samples_unless_the_loop_needs_more(config, tmp_path):
    def tried(batch_size):
        sizes = []

        def train(model, data, config):
            sizes.append(len(data))
            descend(model, data, config, batch_size)

        recipe, initial = started(config, train=train)
        report, _ = try_round(NativeSite(recipe, stored(tmp_path, (X, Y)), config), initial)
        return sizes, report["has_changed"], report["used_fields"]

    assert tried(8) == ([64], True, ["learning_rate"])
    assert tried(100) == ([64, 160], True, ["learning_rate"])
    assert tried(500) == ([64, 160], False, ["learning_rate"])


PATCH = """
import torch
from torch import nn

def quick(self, x):
    return x * torch.sigmoid(1.702 * x)

def patch():
    {}

def build():
    {}
    return nn.GELU()
"""


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("nn.GELU.forward = quick", "torch.nn.modules.activation.GELU.forward"),
        ("setattr(nn.GELU, 'forward', staticmethod(quick))", "torch.nn.modules.activation.GELU.forward"),
        ("nn.functional.gelu = quick", "torch.nn.functional.gelu"),
    ],
)
def test_a_library_patch_is_named_unless_the_recipe_makes_it(statement, name, monkeypatch):
    def named(in_build):
        cell = notebook(PATCH.format(statement, in_build))
        cell["patch"]()
        return [name in note for note in own_code(cell["build"], {"train": descend}).written().notes]

    for owner, attribute in ((nn.GELU, "forward"), (nn.functional, "gelu")):
        monkeypatch.setattr(owner, attribute, getattr(owner, attribute))  # restores it afterwards

    assert (named("pass"), named("patch()")) == ([True], [])


def test_a_wrapper_from_a_package_outside_site_packages_is_no_patch(tmp_path, monkeypatch):
    (tmp_path / "wrappers-1.dist-info").mkdir()
    (tmp_path / "wrappers.py").write_text("def forward(self, x):\n    return x\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(nn.GELU, "forward", __import__("wrappers").forward)

    assert own_code(line, {"train": descend}).written().notes == ()


def test_a_loop_that_replaces_layers_is_told_where_to_do_that(config, tmp_path):
    recipe, initial = started(config, train=lambda model, *_: nn.utils.parametrizations.weight_norm(model))

    with pytest.raises(Failure, match="renamed the model's tensor weight: change layers only in the function"):
        recipe.train(initial, stored(tmp_path, (X, Y)), config)


def test_the_trial_evaluates_before_it_trains_as_a_site_does(config, tmp_path):
    models = []
    functions = {
        "train": lambda model, *_: models.append(model),
        "evaluate": lambda *_: {"size": len(models.pop().bias)},
    }
    recipe, initial = started(config, **functions)

    with pytest.raises(IndexError):
        try_round(NativeSite(recipe, stored(tmp_path, (X, Y)), config), initial)


def test_a_loop_gets_the_loader_that_was_given_with_its_collate_function(config, tmp_path):
    def train(_, data, __):
        return {"batches": len(data), "first": next(iter(data))}

    loader = DataLoader(TensorDataset(torch.tensor(X), torch.tensor(Y)), 50, collate_fn=len)
    recipe, initial = started(config, train=train, collate=len)

    assert recipe.train(initial, stored(tmp_path, loader), config)[1] == {"batches": 4, "first": 50}


def test_a_manifest_has_the_key_loop_only_if_it_describes_one():
    tensors = table_of({"weight": np.ones(2, "f")}).tensors
    plain = RecipeSpec(name="own", digest="0" * 64, tensors=tensors)
    described = replace(plain, loop=ModuleSpec(loads_data=True))

    assert TaskManifest.from_bytes(TaskManifest(recipe=described).to_bytes()).loop == described.loop
    assert b"loop" not in TaskManifest(recipe=plain).to_bytes()


CORPUS = """
from types import SimpleNamespace
words = [f"word{number}" for number in range(2000)]
corpus = SimpleNamespace(numbers={word: number for number, word in enumerate(words)})
vocabulary = list(words)

def total():
    numbers = [corpus.numbers[word] for word in words]
    return sum(numbers) + vocabulary.index("word0")
"""


@pytest.mark.parametrize(
    ("cell", "call", "way", "assignment"),
    [
        (CORPUS, "total()", "after `global words, corpus`", "global corpus, words; corpus, words = data"),
        (
            "import corpus_script as script",
            "script.total()",
            "as `script.words = ...` and as `script.corpus = ...`",
            "script.corpus, script.words = data",
        ),
    ],
    ids=["global", "import"],
)
def test_one_refusal_names_all_variables_and_each_remedy_works(cell, call, way, assignment, tmp_path, monkeypatch):
    def written(first_line, include):
        train = notebook(cell, f"def train(model, data, config):\n    {first_line}\n    return {call}")["train"]
        return own_code(line, {"train": train, "include": include}).written().text

    (tmp_path / "corpus_script.py").write_text(CORPUS)
    monkeypatch.syspath_prepend(tmp_path)
    sys.modules.pop("corpus_script", None)
    with pytest.raises(RecordsError, match=r"variables `words` \(list\), `corpus.numbers` \(dict\)") as refused:
        written("", ["vocabulary"])
    include = ast.literal_eval(re.search(r"include=(\[.*\])", str(refused.value))[1])
    own_data = SimpleNamespace(numbers={"a": 7}), ["a"]

    assert f"in `train`, {way}" in str(refused.value)
    assert notebook(written("", include))["train"](None, None, None) == sum(range(2000))
    assert notebook(written(assignment, ["vocabulary"]))["train"](None, own_data, None) == 7


def test_a_variable_that_is_not_global_gets_no_advice_to_assign_it():
    names = notebook("def bound(rows):\n    return lambda model, data, config: print(rows)")

    with pytest.raises(RecordsError, match=r"create it inside the function; or give include=\['rows'\]"):
        own_code(line, {"train": names["bound"](list(range(2000)))}).written()
