"""Rows whose `ClassLabel` is -1 never reach bflnode's own loss, and always reach a recipe's.

Each sample is its own one-hot class in the order of `CLASSES`; an unlabelled one is all zeros.
"""

import json
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, Sampler, Subset, TensorDataset, WeightedRandomSampler

from bflnode.fl.data.samples import save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import ALERT_PREFIX, Failure
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.recipes.runner.native import NativeRecipe
from bflnode.fl.train.own_classes import with_model_labels
from bflnode.fl.train.own_data import LazyInputs

datasets = pytest.importorskip("datasets")

pytestmark = pytest.mark.usefixtures("offline_hub")

CLASSES, NAMES = ["red", "green", "blue"], ["blue", "red"]
LABELS = [-1, 0, 1, -1, 0, 1, 0, 1]
TRIAL, COUNTS = "bflnode.fl.train.own_check:try_training", "bflnode.fl.train.own_site:count_classes"


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.head = nn.Linear(3, 3)

    def forward(self, x):
        return self.head(x)


class WithoutHead(Network):
    def __init__(self):
        nn.Module.__init__(self)
        self.scale = nn.Parameter(torch.ones(3))

    def forward(self, x):
        return self.scale * x


class Backwards(Sampler):
    def __iter__(self):
        return reversed(range(len(LABELS)))


def rows(labels=LABELS):
    x = [[float(label in (0, 1) and NAMES[label] == name) for name in CLASSES] for label in labels]
    dataset = datasets.Dataset.from_dict({"x": x, "label": labels})
    return dataset.cast_column("label", datasets.ClassLabel(names=NAMES)).with_format("torch")


def transformed(target=int):
    return rows().with_transform(
        lambda batch: {"x": torch.tensor(batch["x"]), "labels": [*map(target, batch["label"])]}
    )


KINDS = {
    "Dataset": rows,
    "null": lambda: rows([None, *LABELS[1:]]),
    "transform": transformed,
    "Subset": lambda: Subset(rows([-1, *LABELS]), range(1, 9)),
    "ConcatDataset": lambda: ConcatDataset([rows([-1, -1]), rows([0, 1] * 3)]),
    "DataLoader": lambda: DataLoader(rows(), 2, shuffle=True),
    "weighted": lambda: DataLoader(rows(), 2, sampler=WeightedRandomSampler([9, 1, 1, 9, 1, 1, 1, 1], 8)),
}


@pytest.fixture(params=["load_data", "notebook"])
def site(request, tmp_path, monkeypatch):
    """Gives a recipe on these splits, and a function that answers a request as a site's process does."""
    monkeypatch.setattr(inference, "_determinism", "error")
    config = Config(1, 1, 2, 0.1, 1, "cpu", tmp_path / "state", {})

    def site(training, test, **given):
        splits, path = {"train": training, "test": test}, tmp_path
        code = SimpleNamespace(**{"build_model": Network, "CLASSES": CLASSES} | given)
        if request.param == "notebook":
            save_shard(path := tmp_path / "data.npz", load_memory(splits))
        else:
            code.load_data = lambda _, split: splits[split]
        if "train" in given:
            return NativeRecipe(code).count(path, config)
        recipe, call = ModuleRecipe(code), {"action": "describe", "data": path, "function": "", "arguments": {}}
        call["module"] = json.loads(json.dumps(recipe.answer(call, {}, config)[0]["module"]))

        def ask(action, function=""):
            tensors = dict(recipe.network.initial_tensors(0))
            return recipe.answer(call | {"action": action, "function": function}, tensors, config)

        return recipe, ask

    return site


@pytest.mark.parametrize("kind", KINDS)
def test_unlabelled_rows_are_left_out_of_both_splits_and_of_the_published_counts(kind, site, capsys):
    def evaluate(_model, data, _config):
        return {"given": len(data.dataset if isinstance(data, DataLoader) else data)}

    _, ask = site(KINDS[kind](), KINDS[kind](), evaluate=evaluate)

    assert ask("count")[0] == {"samples": 6}
    assert ask("count", COUNTS)[1]["counts"].tolist() == [3, 0, 3]
    assert ask("try_training", TRIAL) == ({}, {})
    assert ask("train")[0]["samples"] == 6
    tested = ask("evaluate")[0]
    assert (tested["samples"], tested["metrics"]["given"]) == (6, 6)
    assert f"{ALERT_PREFIX}bflnode leaves out" in capsys.readouterr().err


def test_the_default_loss_of_a_model_without_a_head_gets_only_labelled_rows(site, capsys):
    _, ask = site(rows(), rows(), build_model=WithoutHead)

    assert ask("train")[0]["samples"] == 6
    assert "leaves out 2 unlabelled samples (ClassLabel -1) of a split's 8" in capsys.readouterr().err


@pytest.mark.slow
def test_a_transformers_classifier_keeps_bflnodes_loss(site):
    transformers = pytest.importorskip("transformers")
    sizes = {"hidden_size": 4, "num_hidden_layers": 1, "num_attention_heads": 1, "intermediate_size": 4}
    config = transformers.BertConfig(vocab_size=2, num_labels=3, **sizes)
    texts = rows().map(lambda row: {"input_ids": row["x"].long()}, remove_columns="x")

    _, ask = site(texts, texts, build_model=lambda: transformers.BertForSequenceClassification(config))

    assert ask("train")[0]["samples"] == 6


def test_a_loader_keeps_its_weights_and_full_batches():
    loader = DataLoader(rows(), 3, sampler=WeightedRandomSampler([9, 1, 2, 9, 0, 4, 5, 6], 14), drop_last=True)

    found = with_model_labels(loader, own_network(SimpleNamespace(build_model=Network)))

    assert found.sampler.weights.tolist() == [1, 2, 4, 5, 6]
    assert list(map(len, LazyInputs(found).order.epoch())) == [3, 3, 3]


def test_an_own_sampler_is_refused_with_advice_that_works():
    network = own_network(SimpleNamespace(build_model=Network))
    with pytest.raises(ValueError, match=r'dataset.filter\(lambda row: row\["label"\] != -1\)'):
        with_model_labels(DataLoader(rows(), 2, sampler=Backwards()), network)

    loader = DataLoader(rows([*LABELS, 0, 1]).filter(lambda row: row["label"] != -1), 2, sampler=Backwards())

    assert with_model_labels(loader, network) is loader


def test_rows_to_which_a_transform_gives_a_class_stay(site):
    dataset = transformed(lambda label: label + 1)

    assert site(dataset, dataset)[1]("count", COUNTS)[1]["counts"].tolist() == [2, 3, 3]


@pytest.mark.parametrize("request_", [("try_training", TRIAL), ("count", COUNTS), ("count",)])
def test_an_unlabelled_test_split_is_refused_before_publication_and_registration(request_, site):
    with pytest.raises(Failure, match=r"all 3 samples of a split are unlabelled .* give a labelled split"):
        site(rows(), rows([-1] * 3))[1](*request_)

    divided = rows().train_test_split(3, seed=0)
    site(divided["train"], divided["test"])[1](*request_)


def test_an_own_loss_and_an_own_loop_get_every_row(site):
    with pytest.raises(Failure, match=r"loss fails on the label -1: .* ignore_index=-1"):
        site(rows(), rows(), loss=nn.CrossEntropyLoss())[1]("try_training", TRIAL)

    _, ask = site(rows(), rows(), loss=nn.CrossEntropyLoss(ignore_index=-1))

    assert (ask("count")[0]["samples"], ask("evaluate")[0]["samples"]) == (8, 8)
    assert site(rows(), rows([-1] * 3), train=print) == 8


def test_minus_one_in_another_format_is_refused_with_advice_that_works(site):
    plain = TensorDataset(torch.eye(8, 3), torch.tensor(LABELS))
    with pytest.raises(Failure, match="sample 0 has the label -1: if that means unlabelled, remove such samples"):
        site(plain, plain)[1]("count")

    labelled = Subset(plain, [1, 2, 4, 5])

    assert site(labelled, Subset(labelled, [0, 1]))[1]("count")[0] == {"samples": 4}
