"""Labels of torchvision's `ImageFolder` at sites with different class folders."""

import re
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn
from torch.utils.data import Subset, TensorDataset
from torchvision.datasets import ImageFolder
from torchvision.transforms import ToTensor

from bflnode.fl.models import inference
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.simulation.module_round import LoadedModule
from tests.fl.train.test_own_site import Site

CLASSES = ["red", "green", "blue"]


@pytest.fixture(autouse=True)
def _images(tmp_path, monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")
    for folder in ("train/blue", "train/red", "test/blue"):
        (tmp_path / folder).mkdir(parents=True)
        Image.new("RGB", (1, 1), folder.partition("/")[2]).save(tmp_path / folder / "0.png")


def images(path, split, **options):
    return ImageFolder(path / split, ToTensor(), **options)


def recipe(**changes):
    model = nn.Sequential(nn.Flatten(), nn.Linear(3, 3))
    return {"build_model": lambda: model, "load_data": images, "CLASSES": CLASSES} | changes


def labels(data):
    return data.batch(np.arange(len(data)))[1].tolist()


def without_classes(path, split):
    dataset = images(path, split, target_transform=lambda label: label + 1)
    dataset.classes = None
    return dataset


@pytest.mark.parametrize(
    ("changes", "train", "test"),
    [
        ({}, [2, 0], [2]),
        ({"CLASSES": ["Red", "Green", "Blue"]}, [2, 0], [2]),
        ({"loss": nn.CrossEntropyLoss()}, [2, 0], [2]),
        ({"load_data": lambda *place: Subset(images(*place), [0]), "CLASSES": ["a", "blue", "c"]}, [1], [1]),
        ({"load_data": lambda path, split: Subset(images(path, split) + images(path, "train"), [1])}, [0], [2]),
        ({"load_data": without_classes}, [1, 2], [1]),
    ],
)
def test_sites_and_experiments_number_classes_by_name(tmp_path, changes, train, test):
    site = Site(tmp_path, **recipe(**changes))
    code = SimpleNamespace(**recipe(**changes), __file__=tmp_path / "recipe.py")
    simulated = LoadedModule(code, {}, own_network(code))
    site.train()
    for split, expected in (("train", train), ("test", test)):
        assert labels(site.recipe.data(split)) == labels(simulated.read([tmp_path], split)) == expected


def test_the_recipes_evaluate_gets_the_same_labels(tmp_path):
    site = Site(tmp_path, **recipe(evaluate=lambda model, data, config: {"label": data[0][1]}))
    assert site.train()[0]["post"]["metrics"]["label"] == 2


def test_numbered_folders_need_no_names(tmp_path):
    (tmp_path / "test/blue").rename(tmp_path / "test/2")
    assert labels(Site(tmp_path, **recipe(CLASSES=[])).recipe.data("test")) == [2]


def test_the_masks_of_a_segmentation_keep_their_numbers(tmp_path):
    masks = TensorDataset(torch.ones(1, 3, 1), torch.tensor([[0, 1, 1]]))
    masks.classes = ["background", "lesion"]
    site = Site(tmp_path, **recipe(load_data=lambda *_: masks, loss=nn.L1Loss(), CLASSES=2))
    assert labels(site.recipe.data("train")) == [[0, 1, 1]]


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"CLASSES": []}, "as in CLASSES = ['blue']"),
        ({"CLASSES": ["pink", "green", "blue"]}, "has the class 'red', but CLASSES is ['pink', 'green', 'blue']"),
        ({"load_data": lambda *place: images(*place, target_transform=bool)}, "has a target_transform"),
    ],
)
def test_classes_that_cannot_be_matched_are_refused(tmp_path, changes, cause):
    with pytest.raises(Failure, match=re.escape(cause)):
        Site(tmp_path, **recipe(**changes)).train()
