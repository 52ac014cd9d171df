"""A Hugging Face `Dataset` from a program is stored by rows, and given back as one."""

import datetime
import sys

import pytest
import torch
from datasets import Array2D, ClassLabel, Dataset, DatasetDict, Features, Image, List, Value
from PIL import Image as Pillow
from torch.utils.data import DataLoader, Subset, SubsetRandomSampler

from bflnode.fl.data import hugging_face
from bflnode.fl.data.samples import DatasetError, load_shard, save_shard
from bflnode.fl.data.stored_samples import SampleSplit, read_samples
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.recipes.runner.subsets import subset
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.train.loop_data import copy_note, named_classes, stored_split
from bflnode.node.testnets.site_data import partition_dataset, read_sites

pytestmark = pytest.mark.usefixtures("offline_hub")


def reviews(count=20, start=0):
    numbers = range(start, start + count)
    rows = {"text": [f"review {one}" for one in numbers], "ids": [[one] * (one % 3) for one in numbers]}
    dataset = Dataset.from_dict(rows | {"label": [one % 2 for one in numbers]})
    return dataset.cast_column("label", ClassLabel(names=["poor", "good"]))


@pytest.fixture
def received(tmp_path):
    def received(data, class_names=(), **options):
        shard = data if hasattr(data, "schema") else load_memory(data, **options)
        save_shard(tmp_path / "data.npz", shard)
        return [stored_split(tmp_path / "data.npz", split, class_names) for split in ("train", "test")]

    return received


def described(dataset):
    return type(dataset), dataset.column_names, dataset.features, dataset.format, dataset.to_list()


def texts(*datasets):
    return sorted(text for one in datasets for text in one["text"])


def test_both_splits_keep_their_class_features_and_rows(received, monkeypatch):
    monkeypatch.setattr(hugging_face, "BATCH_BYTES", 500)
    features = {
        "messages": List({"role": Value("string"), "content": Value("large_string")}),
        "grid": Array2D((2, 2), "float32"),
        "ragged": Array2D((None, 2), "int16"),
        "tags": List(ClassLabel(names=["O", "B"])),
        "pair": List(Value("float16"), length=2),
        "day": Value("timestamp[s]"),
        "raw": Value("binary"),
        "labels": List(Value("int32")),
    }
    rows = [
        {
            "messages": [{"role": "user", "content": "ü" * one or None}] * one,
            "grid": [[one, 0.5], [1, 2]],
            "ragged": [[one, 1]] * (1 + one),
            "tags": [1, 0] if one else None,
            "pair": [0.5, one],
            "day": datetime.datetime(2020, 1, 1 + one),
            "raw": bytes(one),
            "labels": [-100, one],
        }
        for one in range(12)
    ]
    given = Dataset.from_list(rows, Features(features)).train_test_split(0.25, seed=0)

    assert [described(one) for one in received(given)] == [described(one) for one in given.values()]


def test_each_route_gives_a_dataset(received):
    whole, features = reviews(60), reviews().features
    sites = read_sites({"a": reviews(), "b": (reviews(20, 20), reviews(20, 40))}, TableOptions(), 0)
    routes = [
        received(whole),
        received(DatasetDict(train=whole.select(range(50)), test=whole.select(range(50, 60)))),
        received((Subset(whole, range(50)), Subset(whole, torch.arange(50, 60)))),
        [loader.dataset for loader in received(DataLoader(whole, 4, sampler=SubsetRandomSampler(range(59, -1, -1))))],
        [split for site in partition_dataset(whole, 2, 0, 0).values() for split in received(site)],
        [split for site in sites.values() for split in received(site)],
    ]

    for splits in routes:
        assert [(type(one), one.features, one.cache_files) for one in splits] == [(Dataset, features, [])] * len(splits)
        assert texts(*splits) == texts(whole)
    assert described(subset(whole, [3, 1])) == described(whole.select([3, 1]))


def test_the_format_is_kept_and_the_unit_is_no_column(received):
    given = reviews().add_column("person", [one // 4 for one in range(20)])

    train, test = received(
        given.with_format("torch", ["ids", "person"], dtype=torch.int16, device="cpu"), unit="person"
    )

    assert (train.column_names, list(train[0]), train[0]["ids"].dtype) == (
        ["text", "ids", "label"],
        ["ids"],
        torch.int16,
    )
    assert len({int(text.split()[1]) // 4 for text in texts(test.with_format())}) * 4 == len(test) > 0
    with pytest.raises(DatasetError, match="the data has no 'patient'"):
        load_memory(given, unit="patient")


def test_images_are_copied_from_their_files(received, tmp_path):
    files = [tmp_path / f"{shade}.png" for shade in range(6)]
    for shade, file in enumerate(files):
        Pillow.new("L", (2, 2), shade).save(file)
    given = Dataset.from_dict({"image": list(map(str, files))}).cast_column("image", Image())
    shard = load_memory(given)
    for file in files:
        file.unlink()

    assert sorted(row["image"].getpixel((0, 0)) for split in received(shard) for row in split) == list(range(6))
    with pytest.raises(DatasetError, match="a file in the column 'image' cannot be read"):
        load_memory(given)


@pytest.mark.parametrize("classes", [("cat", "dog"), (False, True), ("0", "1")])
def test_names_and_booleans_become_class_numbers_in_sorted_order(classes, received, tmp_path):
    given, path = Dataset.from_dict({"x": [1, 0] * 10, "label": list(classes[::-1]) * 10}), tmp_path / "data.npz"
    classes = tuple(map(str, classes))

    numbered = received(given)[0]

    assert (numbered.features["label"].names, numbered["label"][:]) == (list(classes), numbered["x"][:])
    assert named_classes(path) == (() if "0" in classes else classes)
    assert "rename that column" in copy_note(path, numbered)
    stored = read_samples(path)  # for bflnode's own loop
    assert {(row["x"], stored.class_names[row["label"]]) for row in stored.train} == {*enumerate(classes)}

    renamed = given.rename_column("label", "kind")
    assert (received(renamed)[0].features, copy_note(path, None)) == (renamed.features, "")


@pytest.mark.parametrize("answer", ["long " * 50, "this|that"])
def test_answers_that_repeat_are_not_classes(answer, received):
    given = Dataset.from_dict({"text": list("abcdefghij"), "target": [answer, "no"] * 5})

    assert texts(*received(given)) == texts(given)


def test_a_row_with_a_corrected_label_is_the_same_record():
    shard = load_memory((reviews(), reviews(3).map(lambda row: {"label": 1 - row["label"]})))

    assert shard.test.digests.tolist() == shard.train.digests[:3].tolist()
    assert len(set(shard.train.digests)) == 20


@pytest.mark.parametrize(
    ("given", "warning"),
    [
        (lambda: reviews().with_transform(lambda rows: {"text": rows["text"]}), "call with_transform in `train`"),
        (lambda: (reviews(), reviews(5, 20).cast_column("label", Value("int8"))), "differ in the column 'label'"),
    ],
)
def test_what_cannot_stay_a_dataset_is_copied_with_a_warning(given, warning, received, caplog):
    train, _ = received(given())

    assert (type(train), train[0]["text"][:6], warning in caplog.text) == (SampleSplit, "review", True)


def test_damaged_rows_are_reported(received, tmp_path):
    received(reviews())
    shard = load_shard(tmp_path / "data.npz")
    shard.train.trees[0] = shard.train.trees[0][:-1]

    with pytest.raises(DatasetError, match="the stored rows are damaged"):
        received(shard)


@pytest.mark.parametrize("container", [Dataset.from_list, list], ids=["dataset", "list"])
def test_the_import_runs_no_python_function_for_each_token(container):
    def calls(length):
        data = container([{"ids": list(range(one, one + length)), "labels": [one] * length} for one in range(10)])
        events = []
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            load_memory(data)
        finally:
            sys.setprofile(None)
        return events.count("call")

    assert calls(2) + 1000 > calls(1000)
