"""A notebook's `DataLoader`s and test sets, from `start_testnet` to the code that the sites run."""

from functools import partial

import pytest
import torch
from torch import nn
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader, TensorDataset, WeightedRandomSampler

from bflnode.fl.tables.loading import TableOptions
from bflnode.node.studies.sites import SiteLoaders
from bflnode.node.testnets.site_data import read_sites
from bflnode.studies import SettingsError, start_testnet

pytestmark = pytest.mark.usefixtures("forked_recipes")

ROWS = TensorDataset(torch.arange(120.0).reshape(40, 3), torch.arange(40) % 2)


def padded(samples, value=0):
    words, labels = zip(*samples, strict=True)
    return pad_sequence(words, batch_first=True, padding_value=value), torch.tensor(labels)


def build_model():
    return nn.Sequential(nn.EmbeddingBag(60, 4), nn.Linear(4, 2))


def train(model, loader, _config):
    optimiser = torch.optim.SGD(model.parameters(), 0.1)
    assert [len(labels) for _, labels in loader] == [6] * 8
    for words, labels in loader:
        optimiser.zero_grad()
        nn.functional.cross_entropy(model(words), labels).backward()
        optimiser.step()


def evaluate(_model, loader, _config):
    return {"batches": len(loader), "lowest": min(words[:, 0].min() for words, _ in loader)}


def loaders_of(**sources):
    return SiteLoaders.of(read_sites(sources, TableOptions(), 0), sources)


def test_a_built_in_model_takes_the_batch_size_and_names_the_rest():
    said, loader = [], DataLoader(ROWS, 8, sampler=WeightedRandomSampler([1] * 40, 40), drop_last=True)

    assert loaders_of(a=loader, b=loader).task_settings("mlp", {}, said.append) == {"batch_size": 8}
    assert said == ["Warning: a built-in model draws its own batches, without the DataLoaders' sampler, drop_last."]


def test_equal_collate_functions_are_one_and_conflicts_are_refused():
    first, second, other = (DataLoader(ROWS, 8, collate_fn=partial(padded, value=value)) for value in (0, 0, 1))

    assert loaders_of(a=first, b=second).task_settings(build_model, {}, print)["collate"].function is first.collate_fn
    with pytest.raises(SettingsError, match="differ in their collate_fn"):
        loaders_of(a=first, b=other).task_settings(build_model, {}, print)
    with pytest.raises(SettingsError, match="leave out `batch_size`"):
        loaders_of(a=first, b=second).task_settings(build_model, {"batch_size": 4}, print)


@pytest.mark.slow
def test_the_sites_get_their_loaders_and_test_sets_with_and_without_an_own_loop():
    def site():
        samples = [(torch.full((1 + number % 3,), number), number % 2) for number in range(60)]
        sampler = WeightedRandomSampler([1] * 40, 50)
        training = DataLoader(samples[:40], 6, sampler=sampler, drop_last=True, collate_fn=padded)
        return training, DataLoader(samples[40:], 4, collate_fn=padded)

    said = []
    with start_testnet(sites=[site(), site()], config={"training": {"control": False}}, report=said.append) as net:
        for code in ({}, {"train": train}):
            results = net.train(build_model, evaluate=evaluate, rounds=1, **code).wait(300)
            found = [[row["personalised"] for row in results.history(name).records] for name in ("batches", "lowest")]
            assert found == [[5, 5], [40, 40]]

    assert not [line for line in said if "DataLoader" in line or "at random" in line]
