"""The two splits of `load_data`, as an approval loads them."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset, SubsetRandomSampler, TensorDataset, random_split

from bflnode.fl.models import inference
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.recipes.runner.native import NativeRecipe
from bflnode.fl.recipes.runner.overlap import require_disjoint
from bflnode.fl.recipes.runner.splits import GlobalGenerators, Split

X = torch.randn(200, 4, generator=torch.Generator().manual_seed(0))
Y = torch.arange(200) % 2
DATA = TensorDataset(X, Y)


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def count(path, load_data, *, has_loop=False, **names):
    code = SimpleNamespace(build_model=lambda: nn.Linear(4, 2), load_data=load_data, **names)
    config = Config(1, 1, 8, 0.1, 1, "cpu", path, {})
    if has_loop:
        code.train = code.evaluate = lambda *_: {}
        return NativeRecipe(code).count(path, config)
    return ModuleRecipe(code).answer({"action": "count", "data": path, "function": ""}, {}, config)[0]["samples"]


@pytest.mark.parametrize("has_loop", [False, True])
def test_a_generator_of_the_module_splits_as_in_a_script(tmp_path, has_loop):
    generator = torch.Generator().manual_seed(42)
    chosen = {}

    def load_data(_, split):
        part = random_split(DATA, [0.8, 0.2], generator)[split == "test"]
        chosen[split] = part.indices
        return part

    train, test = random_split(DATA, [0.8, 0.2], torch.Generator().manual_seed(42))
    assert count(tmp_path, load_data, has_loop=has_loop) == 160
    assert chosen == {"train": train.indices, "test": test.indices}


def test_a_generator_that_training_has_used_continues_after_loading():
    code = SimpleNamespace(noise=np.random.default_rng(0))
    generators = GlobalGenerators(code)
    drawn = [code.noise.random()]
    with generators.rewound():
        assert code.noise.random(3)[0] == drawn[0]
    assert [*drawn, code.noise.random()] == np.random.default_rng(0).random(2).tolist()


FORMS = {
    "subset": lambda rows: Subset(DATA, rows),
    "sampler": lambda rows: DataLoader(DATA, 8, sampler=SubsetRandomSampler(rows.tolist())),
    "columns": lambda rows: (X[rows].numpy(), Y[rows].numpy()),
    "dicts": lambda rows: [{"input": X[row], "label": Y[row]} for row in rows],
}


@pytest.mark.parametrize("has_loop", [False, True])
@pytest.mark.parametrize("form", FORMS)
def test_an_unseeded_split_is_refused(tmp_path, form, has_loop):
    def load_data(split, seed):
        rows = np.random.default_rng(seed).permutation(200)
        return FORMS[form](rows[:160] if split == "train" else rows[160:])

    count(tmp_path, lambda _, split: load_data(split, 0), has_loop=has_loop)
    with pytest.raises(Failure, match="of 40 compared test samples are also in the training split"):
        count(tmp_path, lambda _, split: load_data(split, None), has_loop=has_loop)


@pytest.mark.parametrize("distinct", [2, 50, 300, 2000, 20_000])
def test_duplicate_records_are_no_overlap(distinct):
    for seed in range(20):
        records = np.random.default_rng(seed).integers(distinct, size=(500, 1))
        require_disjoint(Split(records[:400]), Split(records[400:]))


def test_a_loader_without_a_batch_is_refused(tmp_path):
    def load_data(_, split):
        return DataLoader(Subset(DATA, range(split == "test", 96, 2)), 64, drop_last=True)

    with pytest.raises(Failure, match="gives no batch"):
        count(tmp_path, load_data)


@pytest.mark.parametrize("has_loop", [False, True])
def test_a_missing_test_split_is_refused(tmp_path, has_loop):
    with pytest.raises(KeyError, match="test"):
        count(tmp_path, lambda _, split: {"train": DATA}[split], has_loop=has_loop)
