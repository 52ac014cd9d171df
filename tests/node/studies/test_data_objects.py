"""An own `train` gets the user's data objects, and the warnings and errors around it name what the user can change."""

import gc
import os
import traceback

import peft
import pytest
import torch
import transformers
from datasets import Dataset
from torch import nn

from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.learner import count_samples, stop_processes
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import WARNING_PREFIX
from bflnode.fl.recipes.runner.native import NativeSite
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.train.loop_check import try_round
from bflnode.fl.train.loop_data import stored_split
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import withdraw
from bflnode.node.studies.errors import SettingsError, recipe_cause
from bflnode.node.studies.training_request import training_settings
from bflnode.node.testnets.consortium import make_consortium
from bflnode.node.testnets.site_data import read_sites
from tests.fl.recipes.tiny import installed, write_files
from tests.node.studies.test_own_loop import X, Y, descend, started, stored

pytestmark = pytest.mark.usefixtures("offline_hub")


@pytest.fixture
def config(tmp_path):
    (tmp_path / "state").mkdir()
    return Config(1, 1, 8, 0.1, seed=3, device="cpu", state=tmp_path / "state", node_config={})


def warnings_in(text):
    return [line.partition(WARNING_PREFIX)[2] for line in text.splitlines() if WARNING_PREFIX in line]


def files_with(folder, text):
    return [path.name for path in folder.rglob("*") if path.is_file() and text.encode() in path.read_bytes()]


def lora_model():
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    base = transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=16, **sizes))
    return peft.get_peft_model(base, peft.LoraConfig(r=2, task_type="CAUSAL_LM"))


@pytest.mark.slow
def test_a_trainer_gets_a_dataset_in_the_trial_and_no_advice_about_its_seed(config, tmp_path, capsys):
    given = Dataset.from_dict({"text": [f"{one:04}" for one in range(100)]})
    received = []

    def trainer(model, data):
        received.append((type(data), data.features, len(data)))
        tokens = data.map(lambda row: {key: list(map(int, row["text"])) for key in ("input_ids", "labels")})
        arguments = transformers.TrainingArguments(tmp_path / "output", max_steps=2, save_strategy="no", use_cpu=True)
        return transformers.Trainer(model, arguments, train_dataset=tokens, eval_dataset=tokens)

    recipe, initial = started(
        config,
        build_model=lora_model,
        get_weights=lambda model: {name: one for name, one in model.named_parameters() if one.requires_grad},
        train=lambda model, data, _: trainer(model, data).train().metrics,
        evaluate=lambda model, data, _: {"loss": trainer(model, data).evaluate()["eval_loss"]},
    )

    report, _ = try_round(NativeSite(recipe, stored(tmp_path, given), config), initial)

    log = capsys.readouterr().err
    assert (report["has_changed"], received) == (True, [(Dataset, given.features, size) for size in (20, 64, 20)])
    assert (warnings_in(log), log.count("transformers is mixed with the node's secret seed")) == ([], 1)


def test_the_users_call_of_a_librarys_seed_function_is_named_once(config, tmp_path, capsys):
    recipe, initial = started(config, train=lambda *_: transformers.set_seed(1))

    recipe.train(initial, stored(tmp_path, (X, Y)), config)

    (warning,) = warnings_in(capsys.readouterr().err)
    assert warning.startswith("training calls set_seed of transformers, but a node mixes")


@pytest.mark.slow
def test_a_withdrawal_leaves_no_copy_of_the_persons_rows_in_the_home(tmp_path):
    def notes(site):
        people = [f"{site}{one // 2}" for one in range(40)]
        return Dataset.from_dict({"patient": people, "note": [f"<{one}:{at}>" for at, one in enumerate(people)]})

    def received():
        splits = [stored_split(store.path(FIRST), split, ()) for split in ("train", "test")]
        return sorted(one for split in splits for one in split.map(lambda row: row).shuffle()["note"])

    sites = read_sites({"north": notes("n"), "south": notes("s")}, TableOptions(unit="patient"), 0)
    home = make_consortium(tmp_path / "net", sites, {}, print).homes[0]
    store = DatasetStore.of(home)
    before = received()
    assert files_with(tmp_path, "<n7:") == [store.path(FIRST).name]

    withdraw(store, plan_withdrawal(store, GateContext(), ["n7"]), is_node_running=False)

    assert received() == [one for one in before if not one.startswith("<n7:")] != before
    assert files_with(tmp_path, "<n7:") == []


def test_a_dataset_as_the_validation_set_is_refused_with_the_forms_that_work(tmp_path):
    with pytest.raises(SettingsError, match="`validation` cannot be a Dataset: give a path, or a pair"):
        training_settings(Home(tmp_path), "mlp", "", {"validation": Dataset.from_dict({"x": [1, 2]})})


CACHING_RECIPE = """
def build_model(): pass
def train(model, data, config): pass

def load_data(path, split):
    import datasets
    def lines():
        yield from ({"text": line} for line in (path / "notes.txt").read_text().split())
    saved = datasets.load_from_disk(path / "saved").map(lambda row: {"text": row["text"].upper()})
    assert len(datasets.load_dataset(str(path / "reviews"), split="train")) == 1
    for name in ("stanfordnlp___imdb", "reviews"):
        assert (datasets.config.HF_DATASETS_CACHE / name / "default/0.0.0" / ("a" * 40) / "rows.arrow").exists()
    return datasets.concatenate_datasets([datasets.Dataset.from_generator(lines), saved])
"""


@pytest.mark.slow
def test_the_caches_of_load_data_end_with_its_process(tmp_path, monkeypatch):
    data = write_files(tmp_path / "data", {"notes.txt": "first second", "reviews/train.txt": "fourth"})
    hub = [
        f"huggingface/datasets/{one}/default/0.0.0/{'a' * 40}/rows.arrow" for one in ("stanfordnlp___imdb", "reviews")
    ]
    write_files(tmp_path, dict.fromkeys([*hub, "temporary/empty"], ""))
    monkeypatch.setenv("TMPDIR", str(tmp_path / "temporary"))
    monkeypatch.setattr("tempfile.tempdir", os.environ["TMPDIR"])
    Dataset.from_dict({"text": ["third"]}).save_to_disk(data / "saved")
    installation = installed(write_files(tmp_path / "own", {"recipe.py": CACHING_RECIPE}))

    try:
        assert count_samples(installation, data, RecipeConfig(device="cpu")) == 3
        assert files_with(tmp_path / "temporary", "THIRD")
    finally:
        stop_processes()

    assert (files_with(tmp_path, "second"), files_with(tmp_path, "THIRD")) == (["notes.txt"], [])
    assert files_with(tmp_path, "fourth") == ["train.txt"]
    assert all((tmp_path / file).exists() for file in hub)


@pytest.mark.parametrize("function", ["train", "evaluate"])
def test_a_failure_on_copied_samples_names_load_data(function, config, tmp_path):
    def cause(**others):
        recipe, initial = started(config, **{"train": descend, function: lambda _, data, __: data.vocabulary} | others)
        with pytest.raises(AttributeError) as failure:
            getattr(recipe, function)(initial, stored(tmp_path, (X, Y)), config)
        return recipe_cause(RecipeError("", "".join(traceback.format_exception(failure.value))))

    assert cause().startswith("AttributeError: 'SampleSplit' object has no attribute 'vocabulary' [Note: `data`")
    assert "build it in load_data(path, split)" in cause()
    assert "load_data" not in cause(load_data=lambda *_: [1])


@pytest.mark.parametrize(("labels", "count"), [(["spam", "ham"], 1), ([0, 1], 0)])
def test_the_author_learns_that_names_become_class_numbers(labels, count, config, tmp_path, capsys):
    recipe, _ = started(config, train=descend)

    recipe.describe(stored(tmp_path, Dataset.from_dict({"x": range(20), "label": labels * 10})), config)

    assert sum("'label' as class numbers" in one for one in warnings_in(capsys.readouterr().err)) == count


class Centres(nn.Module):
    def __init__(self):
        super().__init__()
        self.centres = nn.Parameter(torch.ones(3, 1))


def test_parameters_that_are_trained_outside_the_model_are_named(config, tmp_path, capsys):
    criterion, scale = Centres(), nn.Parameter(torch.ones(2))

    def with_criterion(model, *_):
        optimisers = [torch.optim.SGD(one, 0.1) for one in (model.parameters(), [criterion.centres, scale])]
        for _ in range(2):
            (model(scale) * criterion.centres).sum().backward()
            for optimiser in optimisers:
                optimiser.step()

    def on_a_copy(model, data, config):
        descend(other := nn.Linear(2, 1), data, config)
        model.load_state_dict(other.state_dict())

    def warnings_of(train):
        recipe, initial = started(config, train=train)
        recipe.train(initial, stored(tmp_path, (X, Y)), config)
        return warnings_in(capsys.readouterr().err)

    assert warnings_of(descend) == warnings_of(on_a_copy) == []
    gc.freeze()  # as the runner does with all that a recipe makes when it is imported
    (warning,) = warnings_of(with_criterion)
    assert warning.startswith("training changes parameters outside the model: Centres.centres, one of shape (2,).")


def test_trainable_tensors_that_get_weights_omits_are_named_first(config, tmp_path, capsys):
    def build_model():
        return nn.Sequential(nn.BatchNorm1d(2, affine=False), nn.Linear(2, 1))

    functions = {"train": descend, "get_weights": lambda model: {"1.weight": model[1].weight}}
    recipe, initial = started(config, build_model=build_model, **functions)
    assert "get_weights omits trainable parameters: 1.bias." in capsys.readouterr().err

    recipe.train(initial, stored(tmp_path, (X, Y)), config)

    assert "not exchanged: 1.bias, 0.running_mean and 2 more" in capsys.readouterr().err
