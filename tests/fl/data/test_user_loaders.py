"""A user's `DataLoader`, from `load_data` or from a notebook, beside plain PyTorch."""

from collections import Counter
from itertools import count
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import (
    DataLoader,
    DistributedSampler,
    IterableDataset,
    SubsetRandomSampler,
    TensorDataset,
    WeightedRandomSampler,
)

from bflnode.fl.data.samples import DatasetError, load_shard, save_shard
from bflnode.fl.data.user_loaders import UserLoader
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference
from bflnode.fl.models.own_batches import BatchForm
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.train.own_data import pooled_inputs
from tests.fl.train.test_own_contract import EPOCHS, RATE, Task

X = torch.randn(40, 4, generator=torch.Generator().manual_seed(0))
X[:, 0] = torch.arange(40) / 40
Y = (torch.arange(40) >= 36).long()
DATA = TensorDataset(X, Y)
BALANCING = torch.where(Y == 1, 9.0, 1.0)


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def rows(inputs):
    return (inputs[:, 0] * 40).round().int().tolist()


def seeded():
    return torch.Generator().manual_seed(3)


def doubled(samples):
    inputs, labels = torch.utils.data.default_collate(samples)
    return 2 * inputs, labels


class Growing:
    """Its epochs differ in their number of batches, and it has no length."""

    def __init__(self):
        self.epoch = 0

    def __iter__(self):
        self.epoch += 1
        return iter(torch.arange(40).chunk(self.epoch + 1))


LOADERS = {
    "in order": lambda: DataLoader(DATA, 7),
    "shuffled": lambda: DataLoader(DATA, 7, shuffle=True, drop_last=True, generator=seeded()),
    "weighted": lambda: DataLoader(DATA, 7, sampler=WeightedRandomSampler(BALANCING, 30, generator=seeded())),
    "subset": lambda: DataLoader(DATA, 7, sampler=SubsetRandomSampler(range(9, 40), seeded())),
    "batch sampler": lambda: DataLoader(DATA, batch_sampler=Growing()),
    "collate": lambda: DataLoader(DATA, 7, collate_fn=doubled),
}


def train_once(task):
    response, models = task.call("train.own_site:train_round", bundled({"start": task.weights}))
    return response, unbundled(models)["trained"]


def loading(make, **names):
    defaults = {"build_model": lambda: nn.Linear(4, 2), "loss": nn.CrossEntropyLoss(), "optimiser": torch.optim.SGD}
    return SimpleNamespace(load_data=lambda _, split: make(split), **defaults | names)


@pytest.mark.parametrize("kind", LOADERS)
def test_a_loader_from_load_data_trains_as_in_plain_pytorch(kind, tmp_path):
    task, model = Task(tmp_path / "data", code=loading(lambda _: LOADERS[kind]())), nn.Linear(4, 2)
    with torch.no_grad():
        for name, parameter in model.named_parameters():
            parameter.copy_(torch.tensor(task.weights[name]))
    loader, optimiser = LOADERS[kind](), torch.optim.SGD(model.parameters(), RATE)
    for _ in range(EPOCHS):
        for inputs, labels in loader:
            optimiser.zero_grad()
            functional.cross_entropy(model(inputs), labels).backward()
            optimiser.step()

    torch.testing.assert_close(
        {name: torch.tensor(one) for name, one in train_once(task)[1].items()}, dict(model.state_dict())
    )


def test_samples_that_a_sampler_leaves_to_the_test_set_never_reach_the_model_in_training(tmp_path):
    seen = set()

    class Recording(nn.BatchNorm1d):
        def forward(self, inputs):
            seen.update(rows(inputs) if self.training and inputs[:, 0].min() >= 0 else ())
            return super().forward(inputs)

    def make(split):
        return DataLoader(DATA, 5, sampler=SubsetRandomSampler(range(split == "test", 40, 2)))

    task = Task(tmp_path / "data", code=loading(make, build_model=lambda: nn.Sequential(Recording(4), nn.Linear(4, 2))))
    seen.clear()
    response, _ = train_once(task)

    assert seen == set(range(0, 40, 2))
    assert (response["training"]["samples"], response["post"]["samples"]) == (20, 20)


def test_evaluate_gets_the_loader_with_the_recipe_s_class_numbers_and_the_test_loss_its_batches(tmp_path):
    named, sizes = TensorDataset(X, Y), set()
    named.classes = ["common", "rare"]

    def loss(outputs, targets):
        sizes.add(len(targets))
        return functional.cross_entropy(outputs, targets)

    def evaluate(_model, loader, _config):
        sizes.clear()
        return {"ones": sum(labels.sum() for _, labels in loader), "batches": len(loader)}

    code = loading(
        lambda split: DataLoader(named, 20 if split == "test" else 4),
        CLASSES=["rare", "common"],
        loss=loss,
        evaluate=evaluate,
    )
    metrics = train_once(Task(tmp_path / "data", code=code))[0]["post"]["metrics"]

    assert (metrics["ones"], metrics["batches"], sizes) == (36, 2, {20})


def test_settings_without_an_effect_are_named(tmp_path, capsys):
    def make(_):
        return DataLoader(DATA, 7, sampler=DistributedSampler(DATA, 1, 0), drop_last=True, worker_init_fn=print)

    train_once(Task(tmp_path / "data", code=loading(make)))
    said = capsys.readouterr().err

    assert all(one in said for one in ("set_epoch", "worker_init_fn", "sampler and drop_last", "batch size 7"))


def test_only_training_compares_the_batch_sizes_because_other_calls_lack_the_task_s(tmp_path, capsys):
    task = Task(tmp_path / "data", code=loading(lambda _: DataLoader(DATA, 8)))
    task.call("train.own_site:count_classes", {}, size=32)
    train_once(task)

    assert "batch size" not in capsys.readouterr().err


def test_an_experiment_s_pooled_data_keeps_each_site_s_draws_and_collate():
    loaders = [DataLoader(DATA, 4, sampler=drawn, collate_fn=doubled) for drawn in ([0, 0, 1], [7, 8])]
    pooled = pooled_inputs(loaders, BatchForm())

    assert sorted(row for batch in pooled.order.epoch() for row in rows(pooled[batch])) == [0, 0, 2, 14, 16]


class Stream(IterableDataset):
    def __iter__(self):
        return iter(())


class Endless:
    def __iter__(self):
        return ([0] * 2**16 for _ in count())


class Prefetching(DataLoader):
    def __iter__(self):
        return iter(())


@pytest.mark.parametrize(
    ("loader", "message"),
    [
        (DataLoader(Stream()), "reads a stream"),
        (DataLoader(DATA, batch_size=None), "batch_size=None"),
        (Prefetching(DATA), "Prefetching iterates in its own way"),
        (DataLoader(DATA, batch_sampler=Endless()), "does not end"),
        (DataLoader(DATA, sampler=iter(range(40))), "lasts for one epoch"),
        (DataLoader(DATA, sampler=["first"]), "not integers"),
        (DataLoader(DATA, sampler=[40]), "outside the dataset's 40 samples"),
        (DataLoader(DATA, 64, drop_last=True), "gives no batch"),
    ],
)
def test_a_loader_that_cannot_be_followed_is_refused(loader, message):
    with pytest.raises(DatasetError, match=message):
        UserLoader(loader).epoch()


def test_two_collate_functions_are_refused(tmp_path):
    with pytest.raises(Failure, match="another collate_fn"):
        Task(tmp_path / "data", code=loading(lambda _: LOADERS["collate"](), collate=lambda samples: samples))


@pytest.mark.parametrize("targets", [Y, X[:, 1]], ids=["arrays", "trees"])
def test_a_notebook_s_loader_stores_each_sample_once_and_draws_them_by_weight(targets, tmp_path):
    sampler = WeightedRandomSampler(BALANCING * (torch.arange(40) > 0), 305)
    train = DataLoader(TensorDataset(X, targets), 50, sampler=sampler, drop_last=True)
    save_shard(tmp_path / "site.npz", load_memory((train, DataLoader(TensorDataset(X + 5, targets), 16))))
    batches = []

    def step(model, batch):
        batches.extend([rows(batch[0].flatten(1))] * (model.training and torch.is_grad_enabled()))
        return model(batch[0]).square().mean()

    task = Task(
        tmp_path / "site.npz", lambda: nn.Linear(4, 1), step=step, evaluate=lambda _, data, __: {"n": len(data)}
    )
    batches.clear()
    metrics = train_once(task)[0]["post"]["metrics"]
    drawn = Counter(row for batch in batches[-6 * EPOCHS :] for row in batch)

    assert (len(load_shard(tmp_path / "site.npz").train), metrics["n"]) == (39, 3)
    assert list(map(len, batches[-6 * EPOCHS :])) == [50] * 6 * EPOCHS
    assert 0 not in drawn
    assert sum(drawn[row] for row in range(36, 40)) / drawn.total() == pytest.approx(0.5, abs=0.1)


class Countdown:
    """Uses up its lists of indices, and makes new ones only at the end of an epoch."""

    def __init__(self):
        self.left = self.by_class()

    def by_class(self):
        return {label: (label == Y).nonzero().flatten().tolist() for label in (0, 1)}

    def __iter__(self):
        while any(self.left.values()):
            yield from (indices.pop() for indices in self.left.values() if indices)
        self.left = self.by_class()


def test_trial_epochs_leave_a_samplers_lists_as_they_are():
    loader = UserLoader(DataLoader(DATA, 8, sampler=Countdown()))
    assert loader.expected_draws().tolist() == [1] * len(DATA)
    assert len(loader.example_batch) == 8
    for _ in range(2):
        assert [index for batch in loader.epoch() for index in batch] == list(Countdown())
