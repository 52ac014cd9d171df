"""The loader that all passes share."""

import os
from collections import UserDict, namedtuple
from dataclasses import dataclass
from types import ModuleType

import numpy as np
import pytest
import torch

from bflnode.fl.models import batches
from bflnode.fl.models.batches import RepeatedPass, in_order, load_batches, to_device
from bflnode.fl.recipes.runner.splits import Split, reseed_generators
from bflnode.fl.support.devices import Batching, batching
from tests.simulated_gpu import Machine

CPU = torch.device("cpu")

Pair = namedtuple("Pair", "first second")


@dataclass(frozen=True)
class Box:
    value: object


class Noisy:
    def __init__(self):
        self.random, self.recipe, self.reads = np.random.default_rng(0), ModuleType("recipe"), 0
        self.recipe.random = np.random.RandomState(0)

    def __getitem__(self, indices):
        self.reads += 1
        noise = [self.random.random(), self.recipe.random.random(), np.random.random()]
        return {"indices": torch.tensor(indices), "noise": noise, "process": os.getpid()}


def test_a_tree_moves_with_its_types_and_the_original_stays(tmp_path):
    mask = torch.ones(2, dtype=torch.bool)
    tree = UserDict(pair=Pair([mask], "text"), box=Box(mask))
    with Machine(tmp_path, 1).installed():
        moved = to_device(tree, torch.device("cuda"))
        leaves = moved["pair"].first[0], moved["box"].value, tree["box"].value
        assert [leaf.is_cuda for leaf in leaves] == [True, True, False]
    assert (type(moved), moved["pair"].second, leaves[0].dtype) == (UserDict, "text", torch.bool)


class Nested:
    """Its `to` works in place, and returns nothing."""

    def __init__(self, values):
        self.values = values

    def to(self, device):
        self.values = self.values.to(device)


def test_objects_with_a_to_method_move_and_the_originals_stay():
    transformers = pytest.importorskip("transformers")
    tree = {"own": Nested(torch.ones(1))}, transformers.BatchEncoding({"input_ids": torch.ones(1)})

    def devices(entries, tokens):
        return {one.device.type for one in (entries["own"].values, tokens.input_ids)}

    moved = to_device(tree, torch.device("meta"))

    assert (devices(*moved), devices(*tree)) == ({"meta"}, {"cpu"})


def test_a_repeated_pass_keeps_no_object_that_it_cannot_copy():
    class Objects:
        def __getitem__(self, indices):
            return Nested(torch.zeros(1)), torch.tensor(indices)

    repeated = RepeatedPass(Objects(), in_order(2, 2), CPU)

    assert [batch[0].values.add_(1).item() for _ in range(2) for batch in repeated.batches()] == [1, 1]


@pytest.mark.filterwarnings("ignore:This DataLoader will create")
def test_workers_keep_the_order_and_never_repeat_an_augmentation():
    split = Split(Noisy())
    with batching(Batching(loader_workers=2, start_worker=lambda _: reseed_generators(split.samples.recipe))):
        read = [batch for _ in range(2) for batch in load_batches(split.samples, in_order(5, 2), CPU)]
    assert [batch["indices"].tolist() for batch in read] == [[0, 1], [2, 3], [4]] * 2
    assert len({batch["process"] for batch in read} - {os.getpid()}) == 4
    assert len({value for batch in read for value in batch["noise"]}) == 18


def test_a_repeated_pass_keeps_the_batches_that_fit_unchanged(monkeypatch):
    monkeypatch.setattr(batches, "MAX_KEPT_BYTES", 44)
    samples = Noisy()
    repeated = RepeatedPass(samples, in_order(7, 2), CPU)
    for count in (1, None, None):
        found = [batch["indices"].add_(1).tolist() for batch in repeated.batches(count)]
        assert found == [[1, 2], [3, 4], [5, 6], [7]][:count]
    assert samples.reads == 4 + 2
