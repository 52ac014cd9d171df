"""Presents a user's `Dataset` as `LabelledData` whose inputs are read batch by batch. Importing this imports torch."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby, islice
from typing import Any, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import DataLoader, IterableDataset, StackDataset, TensorDataset

from bflnode.fl.data.samples import Inputs, LabelledData, Labels
from bflnode.fl.models.inference import as_tensor
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork

Pair = tuple[NDArray[Any], NDArray[Any]]
"""An input and its target, or a batch of each."""


class LazyInputs:
    """A dataset's inputs, indexed like an array. Each access reads the samples again, with new augmentation.

    Attributes:
        shape: the number of samples, and the shape of the first.
    """

    def __init__(self, dataset: Any) -> None:
        if isinstance(dataset, DataLoader | IterableDataset | Mapping) or not hasattr(dataset, "__len__"):
            raise OwnModelError(
                f"load_data returns a {type(dataset).__name__}: return a Dataset of (input, label) with a length and "
                "an index, because bflnode draws the batches"
            )
        is_columns = isinstance(dataset, tuple) and len(dataset) == 2 and hasattr(dataset[0], "shape")
        if is_columns and len(dataset[0]) != len(dataset[1]):
            raise OwnModelError(f"load_data returns {len(dataset[0])} inputs and {len(dataset[1])} labels: pair them")
        self._dataset = StackDataset(*dataset) if is_columns else dataset
        if not len(self._dataset):
            raise OwnModelError("load_data returns no samples: both splits need at least one")
        self.shape: tuple[int, ...] = (len(self._dataset), *self.pair(0)[0].shape)

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, indices: slice | NDArray[np.int64]) -> NDArray[Any]:
        chosen = range(len(self))[indices] if isinstance(indices, slice) else indices.tolist()
        return _stacked([self.pair(index)[0] for index in chosen])

    def pair(self, index: int) -> Pair:
        """One sample. Floats become float32, and integers int64, except uint8 inputs, which are pixels."""
        item = self._dataset[index]
        if isinstance(item, Mapping) and {"image", "label"} <= item.keys():  # MONAI's convention
            item = item["image"], item["label"]
        if not isinstance(item, tuple | list) or len(item) != 2:
            raise OwnModelError(f"sample {index} is a {type(item).__name__}, not a pair: return (input, label)")
        return _array(item[0], "input", index), _array(item[1], "label", index)


@dataclass(frozen=True, slots=True)
class LazyData(LabelledData):
    """Samples of any shape. With one class, `labels` are 0, and batches have the dataset's own targets."""

    def __post_init__(self) -> None:
        """Samples are checked as they are read."""

    @property
    def input_shape(self) -> Any:
        """The shape of the first input."""
        return self.inputs.shape[1:]

    def batch(self, indices: NDArray[np.int64]) -> Pair:
        """Read each sample once, so that an input and its mask get the same augmentation."""
        inputs, targets = zip(*map(cast(LazyInputs, self.inputs).pair, indices.tolist()), strict=True)
        if self.classes == 1:
            return _stacked(inputs), _stacked(targets)
        if not np.array_equal(np.concatenate(targets, axis=None), self.labels[indices]):
            raise OwnModelError("a sample's label changes between reads: keep it fixed, or define loss")
        return _stacked(inputs), self.labels[indices]


def lazy_data(dataset: Any, network: OwnNetwork) -> LazyData:
    """The result of `load_data`. For a classifier, one pass collects the labels; raises `OwnModelError`."""
    inputs = LazyInputs(dataset)
    labels = np.zeros(len(inputs), np.int64) if network.head is None else _labels(inputs, network.classes)
    return LazyData(cast(Inputs, inputs), labels, _numbered(network))


def imported_data(data: LabelledData, network: OwnNetwork) -> LabelledData:
    """Imported samples with all of the network's classes, of which a site may lack some; raises `OwnModelError`."""
    if network.head is None:
        return data
    if data.targets is not None:
        raise OwnModelError("the dataset has a numeric target, not classes: define loss(outputs, targets)")
    if len(data):
        _require_class(int(data.labels.max()), int(data.labels.argmax()), network.classes)
    return replace(data, class_names=_numbered(network))


def as_dataset(data: LabelledData) -> TensorDataset:
    """Imported samples as the model and its loss get them."""
    inputs, targets = data.batch(np.arange(len(data)))
    return TensorDataset(as_tensor(inputs), torch.from_numpy(targets))


def uniform_batches(data: LabelledData, size: int) -> Iterator[Pair]:
    """All samples in order, in batches of one shape: whole test images may differ in size."""
    samples = (data.batch(np.array([index])) for index in range(len(data)))
    for _, alike in groupby(samples, lambda pair: (pair[0].shape, pair[1].shape)):
        yield from _joined(alike, size)


def _joined(samples: Iterator[Pair], size: int) -> Iterator[Pair]:
    while chosen := list(islice(samples, size)):
        inputs, targets = zip(*chosen, strict=True)
        yield np.concatenate(inputs), np.concatenate(targets)


def _numbered(network: OwnNetwork) -> tuple[str, ...]:
    return tuple(map(str, range(network.classes)))


def _labels(inputs: LazyInputs, classes: int) -> Labels:
    labels = np.empty(len(inputs), np.int64)
    for index in range(len(inputs)):
        sample, label = inputs.pair(index)
        _require_same_shape(sample.shape, inputs.shape[1:])
        if label.size != 1 or label.item() % 1:
            raise OwnModelError(
                f"the label of sample {index} is {label.dtype} of shape {label.shape}: give one class number, or for "
                "other targets define loss(outputs, targets)"
            )
        _require_class(int(label.item()), index, classes)
        labels[index] = label.item()
    return labels


def _require_class(label: int, index: int, classes: int) -> None:
    if not 0 <= label < classes:
        raise OwnModelError(
            f"sample {index} has the label {label}, but the head has {classes} outputs: number the classes from 0 to "
            f"{classes - 1}, or give the head one output per class"
        )


def _require_same_shape(shape: tuple[int, ...], first: tuple[int, ...]) -> None:
    if shape != first:
        raise OwnModelError(f"samples have the shapes {first} and {shape}: crop, pad or resize them in load_data")


def _stacked(arrays: Sequence[NDArray[Any]]) -> NDArray[Any]:
    for array in arrays:
        _require_same_shape(array.shape, arrays[0].shape)
    return np.stack(arrays)


def _array(value: Any, part: str, index: int) -> NDArray[Any]:
    if isinstance(value, torch.Tensor):
        value = (value.float() if value.is_floating_point() else value).numpy(force=True)
    is_plain = isinstance(value, np.ndarray | np.generic | int | float | list)
    if not is_plain or (array := np.asarray(value)).dtype.kind not in "biuf":
        raise OwnModelError(f"the {part} of sample {index} is a {type(value).__name__}: convert it to one tensor")
    if array.dtype.kind != "f":
        return array if part == "input" and array.dtype == np.uint8 else array.astype(np.int64, copy=False)
    if part == "input" and not np.isfinite(array).all():
        raise OwnModelError(f"the input of sample {index} has a NaN or an infinity: replace it in load_data")
    return array.astype(np.float32, copy=False)
