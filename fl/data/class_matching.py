"""Matches a dataset's classes to a task's by name. Libraries number only the classes that they find at a site."""

import copy
import operator
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from .class_names import number_of
from .samples import DatasetError, LabelledData, Labels, numbered_classes

Convert = Callable[[Any, Labels | None], Any]
"""Takes a dataset and the indices of its samples that are in use; None stands for all."""


def class_numbers(names: Sequence[str], classes: Sequence[str], labels: Iterable[int] = ()) -> Labels:
    """The index in `classes` of each name, or -1; raises `DatasetError` if one of the `labels` has none."""
    found = (number_of(name, classes) for name in names)
    numbers = np.array([-1 if number is None else number for number in found], np.int64)
    for label in labels:
        if numbers[label] < 0:
            raise DatasetError(
                f"the dataset has the class {names[label]!r}, but the task has {list(classes)}: rename or remove that "
                "class, or publish the task with the classes of all sites"
            )
    return numbers


def has_same_numbers(names: Sequence[str], classes: Sequence[str]) -> bool:
    """Whether labels that index `names` already index `classes`."""
    return np.array_equal(class_numbers(names, classes), np.arange(len(names)))


def is_matched_by_position(names: Sequence[str], classes: Sequence[str]) -> bool:
    """Whether no name is among `classes`, and they are as many, as in another language, or are only label numbers."""
    is_comparable = len(names) == len(classes) or tuple(names) == numbered_classes(len(names))
    return is_comparable and bool((class_numbers(names, classes) < 0).all())


def with_classes(data: LabelledData, names: Sequence[str], classes: tuple[str, ...]) -> LabelledData:
    """Samples whose labels index `names`, with labels that index `classes`; raises `DatasetError`."""
    numbers = class_numbers(names, classes, np.unique(data.labels).tolist())
    return replace(data, labels=numbers[data.labels], class_names=classes)


def map_datasets(data: Any, convert: Convert, used: Labels | None = None) -> Any:
    """Convert each dataset under any `DataLoader`, `Subset` and `ConcatDataset`. The given objects stay unchanged."""
    if "torch" not in sys.modules:
        return convert(data, used)
    library = sys.modules["torch"].utils.data
    if isinstance(data, library.DataLoader):
        from .user_loaders import with_dataset  # imports torch

        return with_dataset(data, map_datasets(data.dataset, convert))
    if hasattr(data, "classes") or not isinstance(data, library.Subset | library.ConcatDataset):
        return convert(data, used)
    if isinstance(data, library.Subset):
        indices = np.asarray(data.indices, np.int64)
        whole = map_datasets(data.dataset, convert, indices if used is None else indices[used])
        if whole is not data.dataset:
            data = copy.copy(data)
            data.dataset = whole
        return data
    parts = []
    for part, end in zip(data.datasets, data.cumulative_sizes, strict=True):
        own = None if used is None else used % len(data) - (end - len(part))
        parts.append(map_datasets(part, convert, None if own is None else own[(own >= 0) & (own < len(part))]))
    if any(map(operator.is_not, parts, data.datasets)):
        data = copy.copy(data)
        data.datasets = parts
    return data
