"""Readers never accept two datasets that differ in one record and then differ in others."""

from collections.abc import Callable, Sequence
from itertools import combinations_with_replacement
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, numbered_classes
from bflnode.fl.images.folder import load_image_folder
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import architecture
from bflnode.node.ingest.label_mapping import in_network_classes


def check_neighbours(read: Callable[[Sequence[Any]], list[Any]], records: Sequence[Any]) -> None:
    """Read every dataset of three or four of the records, and compare all neighbours that are accepted."""
    accepted = {}
    for dataset in (one for size in (3, 4) for one in combinations_with_replacement(records, size)):
        try:
            accepted[dataset] = read(dataset)
        except DatasetError:
            continue
    pairs = [
        (values[:place] + values[place + 1 :], accepted[rest])
        for dataset, values in accepted.items()
        for place in range(len(dataset))
        if (rest := dataset[:place] + dataset[place + 1 :]) in accepted
    ]
    assert len(pairs) > 4 * len(records)
    assert [pair for pair in pairs if pair[0] != pair[1]] == []


def arrays(folder: Path, values: Sequence[float], labels: Sequence[int], names: tuple[str, ...] | None) -> Shard:
    x = np.array(values, dtype=float).reshape(-1, 1, 1)
    np.savez(folder / "data.npz", x_train=x[1:], y_train=labels[1:], x_test=x[:1], y_test=labels[:1])
    return load("npz", folder / "data.npz", LoadOptions(class_names=names))


def images(folder: Path, pixels: dict[str, Any]) -> Path:
    (folder / "a").mkdir(parents=True)
    for name, values in pixels.items():
        Image.fromarray(values).save(folder / "a" / f"{name}.png")
    return folder


def test_one_sample_does_not_scale_others(tmp_path: Path) -> None:
    def read(values: Sequence[float]) -> list[float]:
        shard = arrays(tmp_path, values, [0] * len(values), None)
        return [*shard.test.inputs.ravel(), *shard.train.inputs.ravel()]

    check_neighbours(read, [-1, 0, 1, 255, 300])
    assert read([1, 255, 255]) == pytest.approx([1 / 255, 1, 1])
    with pytest.raises(DatasetError, match=r"x_train\[1\] alone decides whether all samples are divided by 255"):
        read([1, 1, 17])


@pytest.mark.parametrize("names", [("a", "b", "c"), ("1", "2", "3"), ("2", "1", "other")])
def test_one_label_does_not_translate_others(tmp_path: Path, names: tuple[str, ...]) -> None:
    def read(labels: Sequence[int]) -> list[int]:
        shard = arrays(tmp_path, [0] * len(labels), labels, names)
        return [*shard.test.labels, *shard.train.labels]

    check_neighbours(read, range(4))


def test_one_label_does_not_match_others_with_the_networks_classes() -> None:
    def read(labels: Sequence[int]) -> list[int]:
        data = LabelledData(np.zeros((len(labels), 1, 1, 1), np.uint8), np.array(labels), numbered_classes(3))
        shard = Shard(data.take(np.arange(1, len(data))), data.take(np.arange(1)))
        shard = in_network_classes(shard, [(architecture("linear/1x1x1/3"), ("1", "2", "3"))], [])
        return [*shard.test.labels, *shard.train.labels]

    check_neighbours(read, range(3))


def test_one_image_does_not_decide_the_grey_depth_of_others(tmp_path: Path) -> None:
    def read(values: Sequence[int]) -> list[int]:
        pixels = {str(place): np.full((2, 2), value, np.uint16) for place, value in enumerate(values)}
        return list(load_image_folder(images(tmp_path / str(values), pixels)).train.inputs[:, 0, 0, 0])

    check_neighbours(read, [0, 4095, 5000, 65535])


def test_one_image_does_not_decide_whether_several_others_are_copies(tmp_path: Path) -> None:
    def count(*names: str) -> int:
        pixels = dict.fromkeys(names, np.full((2, 2), 99, np.uint8))
        return len(load_image_folder(images(tmp_path / "".join(names), pixels)).train)

    assert count("x", "x (1)", "x (2)", "x (3)") == count("x (1)", "x (2)", "x (3)") == 1
    assert count("x-1", "x-2", "x-3") == 3
    with pytest.raises(DatasetError, match=r"x\.png alone decides whether 3 identical files"):
        count("x", "x-1", "x-2", "x-3")


def test_the_pixels_of_an_image_depend_only_on_the_shape_that_the_task_declares(tmp_path: Path) -> None:
    grey = {"0": np.arange(0, 256, 4, dtype=np.uint8).reshape(8, 8)}
    mixed = images(tmp_path / "mixed", {**grey, "1": np.full((5, 5, 3), 99, np.uint8)})
    inferred = load_image_folder(mixed, is_for_new_model=True).train
    declared = load_image_folder(images(tmp_path / "grey", grey), input_shape=inferred.input_shape).train

    assert np.array_equal(inferred.inputs[0], declared.inputs[0])
