"""Every kind of dataset with class names reaches the training code with the task's class numbers.

Each sample is one pixel in the colour that names its class, so its brightest channel is its right label.
"""

import json
import pickle
from dataclasses import make_dataclass
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from PIL import Image, ImageColor
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, Subset
from torchvision.datasets import ImageFolder
from torchvision.transforms import ToTensor

from bflnode.fl.data.samples import DatasetError, save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference
from bflnode.fl.models.own_network import OwnModelError, own_network
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import ALERT_PREFIX, Failure
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.recipes.runner.native import NativeRecipe, NativeSite
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.train.loop_data import stored_split
from bflnode.fl.train.own_check import ModelCheck, stored_samples
from bflnode.fl.train.own_classes import with_loop_labels, with_model_labels
from bflnode.node.ingest.datasets import summary_of
from bflnode.node.tasks.recipe_task import _with_class_label_names
from bflnode.node.testnets.site_data import read_sites

pytest.importorskip("datasets")

from datasets import ClassLabel, Dataset, Features, List, Value, load_from_disk

pytestmark = pytest.mark.usefixtures("offline_hub")

CLASSES = ["red", "green", "blue"]
PRESENT = {"train": ["blue", "red"], "test": ["green", "red"]}


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.head = nn.Linear(3, 3)

    def forward(self, x):
        return self.head(x.flatten(1))


def strings(names, _=None):
    pixels = [[channel / 255 for channel in ImageColor.getrgb(name)] for name in names]
    return Dataset.from_dict({"x": pixels * 2, "label": names * 2}).with_format("torch")


def labelled(names, _=None):
    features = Features(x=List(Value("float32")), label=ClassLabel(names=names))
    return Dataset.from_dict(strings(names).to_dict(), features).with_format("torch")


def transformed(names, _=None, column="label", target=int):
    dataset = labelled(names).rename_columns({"label": column})
    return dataset.with_transform(lambda rows: {"x": torch.tensor(rows["x"]), "labels": [*map(target, rows[column])]})


def on_disk(names, folder):
    labelled([*names, "black"]).save_to_disk(folder)
    return load_from_disk(folder).select([4, 3, 1, 0])


def images(names, folder):
    for index, name in enumerate(names * 2):
        (folder / name).mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (1, 1), name).save(folder / name / f"{index}.png")
    return ImageFolder(folder, ToTensor())


KINDS = {
    "ImageFolder": images,
    "ClassLabel": labelled,
    "selected on disk": on_disk,
    "transform": transformed,
    "other column": lambda names, _: transformed(names, column="colour"),
    "copied column": lambda names, _: labelled(names).map(lambda row: {"labels": int(row["label"])}),
    "Subset": lambda names, _: Subset(labelled(["black", *names]), [1, 2, 4, -1]),
    "ConcatDataset": lambda names, _: ConcatDataset([labelled([name]) for name in names]),
    "DataLoader": lambda names, _: DataLoader(Subset(transformed(names), range(4)), 2),
    "strings": strings,
}


@pytest.fixture(params=["recipe", "recipe with train", "notebook", "notebook with train"])
def received(request, tmp_path, monkeypatch):
    """Gives (brightest channel, label) for the samples that a site trains and tests on."""
    monkeypatch.setattr(inference, "_determinism", "error")
    config = Config(1, 1, 2, 0.1, 1, "cpu", tmp_path / "state", {})

    def received(splits, classes, **code):
        path, code = tmp_path, code | {"build_model": Network, "CLASSES": classes}
        code["load_data"] = lambda _, split: splits[split]
        if "notebook" in request.param:
            save_shard(path := tmp_path / "data.npz", load_memory(splits))
            code["load_data"] = None
        if "train" in request.param:
            recipe = NativeRecipe(SimpleNamespace(**code, train=print))
            site = NativeSite(recipe, path, config)
            return [pair for split in splits for pair in pairs(site.samples(split))]
        recipe = ModuleRecipe(SimpleNamespace(**code))
        call = {"action": "describe", "data": path, "function": ""}
        task = json.loads(json.dumps(recipe.answer(call, {}, config)[0]["module"]))
        recipe.answer(call | {"module": task}, {}, config)
        with recipe._uses:  # as in a request; a loader's batch size would otherwise stay set for later tests
            found = list(map(recipe.data, splits))
        return [pair for one in found for pair in pairs(getattr(one.inputs, "dataset", None) or array_samples(one))]

    received.route = request.param
    return received


def array_samples(data):
    return list(zip(data.inputs, data.labels, strict=True))


def pairs(data):
    data = data.dataset if isinstance(data, DataLoader) else data
    for sample in map(data.__getitem__, range(len(data))):
        x, label = (sample["x"], sample.get("labels", sample.get("label"))) if isinstance(sample, dict) else sample
        yield int(np.ravel(x).argmax()), int(label)


@pytest.mark.parametrize("kind", KINDS)
def test_a_missing_class_and_another_order_are_matched_by_name(kind, received, tmp_path, capsys):
    if kind == "strings" and "recipe" in received.route:
        pytest.skip("load_data gives numbers")
    splits = {split: KINDS[kind](names, tmp_path / split) for split, names in PRESENT.items()}
    # For a plain classifier on arrays, the node demands the task's order at the import.
    code = {"loss": nn.CrossEntropyLoss()} if (kind, received.route) == ("ImageFolder", "notebook") else {}

    assert sorted(received(splits, CLASSES, **code)) == [(0, 0)] * 4 + [(1, 1)] * 2 + [(2, 2)] * 2
    assert "cannot renumber" not in capsys.readouterr().err


@pytest.mark.parametrize("kind", [labelled, transformed])
@pytest.mark.parametrize(
    ("classes", "warning"), [([], "the task names no classes"), (["bleu", "vert", "rouge"], "none of the dataset's")]
)
def test_without_comparable_names_the_numbers_stay_with_a_warning(kind, classes, warning, received, capsys):
    assert set(received(dict.fromkeys(PRESENT, kind(CLASSES[::-1])), classes)) == {(2, 0), (1, 1), (0, 2)}
    assert ALERT_PREFIX + warning in capsys.readouterr().err


@pytest.mark.parametrize("classes", [["red", "green", "pink"], ["rouge", "vert", "bleu"]])
def test_other_names_are_refused(classes, received):
    with pytest.raises(
        (Failure, OwnModelError, DatasetError), match="the dataset has the class 'blue', but the task has"
    ):
        received(dict.fromkeys(PRESENT, labelled(["blue", "red"])), classes)


def test_a_transform_that_matches_names_itself_is_not_renumbered_again(received):
    names = PRESENT["train"]
    dataset = transformed(names, target=lambda label: CLASSES.index(names[label]))

    assert set(received(dict.fromkeys(PRESENT, dataset), CLASSES)) == {(0, 0), (2, 2)}


def test_labels_that_a_map_may_have_renumbered_are_reported_and_the_advice_works(received, capsys):
    mapped = labelled(CLASSES[::-1]).map(lambda row: {"label": 2 - row["label"]})
    received(dict.fromkeys(PRESENT, mapped), CLASSES)
    assert 'cast the column to Value("int64")' in capsys.readouterr().err

    found = received(dict.fromkeys(PRESENT, mapped.cast_column("label", Value("int64"))), CLASSES)

    assert (set(found), ALERT_PREFIX in capsys.readouterr().err) == ({(0, 0), (1, 1), (2, 2)}, False)


def test_an_own_loops_reordered_folder_is_reported_and_the_advice_works(tmp_path):
    folder, warnings = images(CLASSES, tmp_path), []
    assert set(pairs(with_loop_labels(folder, tuple(CLASSES), warnings.append))) == {(0, 0), (1, 1), (2, 2)}
    assert ["set `dataset.classes = None`" in text for text in warnings] == [True]
    assert with_loop_labels(folder, tuple(sorted(CLASSES)), pytest.fail) is folder

    folder.classes = None

    assert set(pairs(with_loop_labels(folder, tuple(CLASSES), pytest.fail))) == {(0, 2), (1, 1), (2, 0)}


def test_a_renumbered_dataset_has_the_tasks_names_and_the_original_keeps_its_own(tmp_path):
    given = on_disk(["blue", "red"], tmp_path)
    given.map(dict)  # leaves a cache file

    found = pickle.loads(pickle.dumps(with_loop_labels(given, tuple(CLASSES), pytest.fail))).map(dict)

    assert (found.features["label"].names, found.to_dict()["label"]) == (CLASSES, [0, 2, 0, 2])
    assert (given.features["label"].names[0], given.to_dict()["label"]) == ("blue", [1, 0, 1, 0])


def test_lists_of_labels_keep_their_marks_for_no_label():
    given = Dataset.from_dict({"tags": [[0, -1, 1], None]}, Features(tags=List(ClassLabel(names=["blue", "red"]))))

    assert with_loop_labels(given, tuple(CLASSES), pytest.fail).to_dict() == {"tags": [[2, -1, 0], None]}


@pytest.mark.parametrize("kind", [labelled, transformed])
def test_a_notebooks_sites_get_the_same_numbers_without_classes(kind, tmp_path):
    sites = {"a": (kind(["green", "red"]), kind(["red"])), "b": kind(["blue", "green"])}

    for shard in read_sites(sites, TableOptions(), 0).values():
        save_shard(path := tmp_path / "data.npz", shard)
        assert {sum(pair) for split in PRESENT for pair in pairs(stored_split(path, split, ()))} == {2}
        assert summary_of(shard).label_names == ("blue", "green", "red")


@pytest.mark.parametrize(("classes", "expected"), [((), {(2, 0), (0, 1)}), (tuple(CLASSES), {(2, 2), (0, 0)})])
def test_a_site_with_fewer_classes_follows_the_requesters_description(classes, expected, tmp_path, monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")
    requester, site, code = tmp_path / "requester.npz", tmp_path / "site.npz", SimpleNamespace(build_model=Network)
    save_shard(requester, load_memory(labelled(["blue", "red", "green"])))
    save_shard(site, load_memory(labelled(["blue", "red"])))
    spec = make_dataclass("Spec", ["module"])(ModelCheck(code, None, requester, print).describe("cpu"))

    network = own_network(code, spec=_with_class_label_names(spec, requester, classes).module)

    assert set(pairs(with_model_labels(stored_samples(site).split("train", network), network))) == expected


def test_targets_that_are_derived_from_conflicting_numbers_are_reported(caplog):
    sites = {"a": ["blue", "red"], "b": ["red"]}

    read_sites({site: transformed(names, target=np.exp) for site, names in sites.items()}, TableOptions(), 0)

    assert "number the classes of 'label' differently" in caplog.text


@pytest.mark.parametrize(
    ("classes", "fits"),
    [(CLASSES, True), (["bleu", "rouge"], True), (["red", "green"], False), ([], True), ("012", True)],
)
def test_the_node_accepts_the_classes_that_a_recipe_can_match(classes, fits):
    shard = load_memory(labelled(["blue", "red"]))
    task = SimpleNamespace(classes=len(classes) or 3, class_names=tuple(classes))

    assert (summary_of(shard)._module_misfit(task, task) == "") == fits
    # Version 0.8.0 stored the same, so these tests cover its datasets too.
    assert (shard.train.class_names, b"label_names" in shard.train.form.to_bytes()) == (("0", "1"), False)
