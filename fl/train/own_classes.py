"""Gives a recipe's `Dataset` the task's class numbers, by the rule of `class_matching`. Imports torch."""

import copy
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.utils.data import Dataset

from bflnode.fl.data.class_labels import class_column
from bflnode.fl.data.class_matching import (
    class_numbers,
    has_same_numbers,
    is_matched_by_position,
    map_datasets,
    with_classes,
)
from bflnode.fl.data.sample_trees import TARGET_NAMES
from bflnode.fl.data.samples import DatasetError, Labels, numbered_classes
from bflnode.fl.data.stored_samples import SampleSplit
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork

from .own_data import LazyInputs, listed_labels
from .unlabelled import uses_default_loss, without_unlabelled

_FIXED_NUMBERING = ("torchvision.datasets.mnist", "torchvision.datasets.cifar", "torchvision.datasets.stl10")
"""Their labels are stored in the files, and so mean the same at every site."""

_OPT_OUT = "or set the dataset's `classes = None` if its labels already mean the same at every site"

# These reach the node's log, so they quote no names from the data.
_NO_CLASSES = (
    "the task names no classes, so the labels are used as numbers: unless each number means the same class at all "
    "sites and in both splits, list the classes in CLASSES (`classes=` in bflnode.studies)"
)
_OTHER_NAMES = (
    "none of the dataset's class names is in CLASSES, so classes are matched by position: unless their order is the "
    "same, use the dataset's names in CLASSES"
)
_OWN_NUMBERS = (
    "the dataset's class names differ from CLASSES, but bflnode cannot renumber its targets: make sure that your code "
    "numbers each by CLASSES.index(name)"
)
_REORDERED = (
    "the dataset's ClassLabel has another order than CLASSES, so bflnode renumbers its labels by name. If your code "
    "renumbers them too, as with `map` or in `train`, they are now wrong: remove that step, or cast the column to "
    'Value("int64")'
)
_REORDERED_FOLDERS = (
    "the dataset's class folders have another order than CLASSES, so bflnode renumbers its labels by name. If your "
    "code renumbers them too, as in `train` or `evaluate`, they are now wrong: remove that step, or set "
    "`dataset.classes = None` in load_data"
)

_log = logging.getLogger(__name__)


def with_model_labels(dataset: Any, network: OwnNetwork, warn: Callable[[str], None] = _log.info) -> Any:
    """A dataset for bflnode's training loop, whose labels index the recipe's `CLASSES`; raises `OwnModelError`.

    Without `CLASSES`, the names in a dataset's `classes` must be numbers, which become the labels. Rows that a
    `ClassLabel` marks as unlabelled are left out, unless the recipe has its own loss.
    """

    def convert(part: Any, used: Labels | None) -> Any:
        if hasattr(part, "classes"):
            return _by_name(part, network)
        classes = network.label_names
        if isinstance(part, SampleSplit) and classes == numbered_classes(len(classes)):
            classes = ()  # a task without `classes` has the numbers of the requester's labels as its names
        if uses_default_loss(network) and (names := _names_of_kept_labels(part)):
            return _by_kept_label(part, names, classes, warn)
        return _by_class_label(part, used, classes, warn)

    try:
        return without_unlabelled(dataset, map_datasets(dataset, convert), network, warn)
    except DatasetError as error:
        raise OwnModelError(str(error)) from None


def with_loop_labels(dataset: Any, classes: tuple[str, ...], warn: Callable[[str], None]) -> Any:
    """Likewise for a recipe's own `train`, which may rely on the dataset's type; raises `DatasetError`."""

    def convert(part: Any, used: Labels | None) -> Any:
        if hasattr(part, "classes"):
            return _by_folder_name(part, used, classes, warn)
        return _by_class_label(part, used, classes, warn)

    return map_datasets(dataset, convert)


def with_class_names(dataset: Any, names: tuple[str, ...], network: OwnNetwork) -> Any:
    """Stored samples whose labels index `names`, with labels that index the model's classes instead."""
    if not network.label_names or names in (network.label_names, numbered_classes(len(names))):
        return dataset
    return RenumberedDataset(dataset, list(names), _model_numbers(list(names), network), is_last=True)


class RenumberedDataset(Dataset[Any]):
    """Hides the original's attributes, such as `targets`, which have the old numbers."""

    def __init__(self, dataset: Any, names: list[str], numbers: Mapping[str, int], *, is_last: bool = False) -> None:
        self._is_last = is_last
        self._dataset, self._names, self._numbers = dataset, names, numbers
        self._matched = _matched(names, numbers)

    def __len__(self) -> int:
        return len(self._dataset)

    def __getitem__(self, index: int) -> Any:
        item = self._dataset[index]
        if isinstance(item, Mapping):
            return {key: self._renumbered(one) if key in TARGET_NAMES else one for key, one in item.items()}
        if self._is_last:
            return *item[:-1], self._renumbered(item[-1])
        places = [place for place, one in enumerate(item) if place and _is_number(one)] or [1]
        if len(places) > 1:
            raise OwnModelError(f"several items of a sample could be its label: return a dict with `label`, {_OPT_OUT}")
        return tuple(self._renumbered(one) if place in places else one for place, one in enumerate(item))

    def _renumbered(self, label: Any) -> Any:
        """An unknown class is refused only here, because a `Subset` may leave it out."""
        values = np.ravel(label).tolist()
        if len(values) != 1 or values[0] not in range(len(self._names)):
            raise OwnModelError(f"a label is not an index into the dataset's `classes`: make it one, {_OPT_OUT}")
        name = self._names[int(values[0])]
        if name not in self._matched:
            raise OwnModelError(
                f"the dataset has the class {name!r}, but CLASSES is {list(self._numbers)}: rename or remove that class"
            )
        if isinstance(label, torch.Tensor):
            return torch.full_like(label, self._matched[name])
        return self._matched[name] if isinstance(label, int) else np.full_like(label, self._matched[name])


def _matched(names: list[str], numbers: Mapping[str, int]) -> dict[str, int]:
    """The model's number for each of the dataset's names that has one."""
    values, places = list(numbers.values()), class_numbers(names, list(numbers)).tolist()
    return {name: values[place] for name, place in zip(names, places, strict=True) if place >= 0}


def _reason_to_keep(names: tuple[str, ...], classes: tuple[str, ...]) -> str:
    """The warning if names cannot be compared, so that the labels keep their numbers; otherwise empty."""
    if not classes:
        return _NO_CLASSES
    return _OTHER_NAMES if is_matched_by_position(names, classes) else ""


def _by_class_label(dataset: Any, used: Labels | None, classes: tuple[str, ...], warn: Callable[[str], None]) -> Any:
    """A Hugging Face `Dataset`, or stored copies of its samples; any other dataset is returned as it is."""
    form = dataset.data.form if isinstance(dataset, SampleSplit) else None
    if form is not None and form.hugging_face is not None:
        dataset, form = dataset.hugging_face_rows, None
    column = class_column(dataset, classes)
    names = column.names if column else (form.class_label_names if form else ())
    if not names or names == (classes or numbered_classes(len(names))):
        return dataset
    if column and not classes and column.column not in TARGET_NAMES and not column.is_target():
        return dataset
    if reason := _reason_to_keep(names, classes):
        warn(reason)
    elif column.is_target() if column else (form and form.has_classes):
        # `map` keeps a ClassLabel's old names, but allows only numbers below their count.
        if _is_reordered(names, classes):
            warn(_REORDERED)
        return column.renumbered(classes, used) if column else SampleSplit(with_classes(dataset.data, names, classes))
    elif not has_same_numbers(names, classes):
        warn(_OWN_NUMBERS)
    return dataset


def _is_reordered(names: tuple[str, ...], classes: tuple[str, ...]) -> bool:
    """Whether matching only permutes the label numbers."""
    numbers: list[int] = class_numbers(names, classes).tolist()
    return numbers != sorted(numbers) == list(range(len(names)))


def _names_of_kept_labels(dataset: Any) -> tuple[str, ...]:
    """The `ClassLabel` names of a transform's stored samples, if these keep their labels, as they do if one is -1."""
    form = dataset.data.form if isinstance(dataset, SampleSplit) else None
    if form is None or form.hugging_face is not None or form.has_classes or not form.class_label_names:
        return ()
    first = dataset[0]
    is_single = next((np.ravel(first[key]).size == 1 for key in TARGET_NAMES if key in first), False)
    return form.class_label_names if is_single else ()


def _by_kept_label(dataset: Any, names: tuple[str, ...], classes: tuple[str, ...], warn: Callable[[str], None]) -> Any:
    if has_same_numbers(names, classes or numbered_classes(len(names))):
        return dataset
    if reason := _reason_to_keep(names, classes):
        warn(reason)
        return dataset
    if _is_reordered(names, classes):
        warn(_REORDERED)
    return RenumberedDataset(dataset, list(names), {name: number for number, name in enumerate(classes)})


def _by_folder_name(dataset: Any, used: Labels | None, classes: tuple[str, ...], warn: Callable[[str], None]) -> Any:
    """A renumbered copy of an `ImageFolder`. Other datasets with `classes` keep their labels in unknown places."""
    names, labels = tuple(_class_names(dataset)), listed_labels(dataset) if hasattr(dataset, "samples") else None
    if has_same_numbers(names, classes or numbered_classes(len(names))) or (labels is None and not classes):
        return dataset
    if (reason := _reason_to_keep(names, classes)) or labels is None or not _has_folder_labels(dataset):
        warn(reason or _OWN_NUMBERS)
        return dataset
    numbers = class_numbers(names, classes)
    if (numbers[labels if used is None else labels[used]] < 0).any():
        warn(_OWN_NUMBERS)
        return dataset
    if _is_reordered(names, classes):
        warn(_REORDERED_FOLDERS)
    result = copy.copy(dataset)
    result.classes, result.class_to_idx = list(classes), {name: number for number, name in enumerate(classes)}
    result.targets = numbers[labels].tolist()
    result.samples = result.imgs = [(file, int(numbers[label])) for file, label in dataset.samples]
    return result


def _has_folder_labels(dataset: Any) -> bool:
    """False if the program has changed the labels in `samples`."""
    folders = {number: Path(dataset.root, name) for number, name in enumerate(dataset.classes)}
    return all(label in folders and Path(file).is_relative_to(folders[label]) for file, label in dataset.samples)


def _is_number(value: Any) -> bool:
    return isinstance(value, int) or getattr(value, "shape", None) in ((), (1,))


def _by_name(dataset: Any, network: OwnNetwork) -> Any:
    names = _class_names(dataset)
    if not names or (network.head is None and _has_masks(dataset, network)):
        return dataset
    if not network.label_names and type(dataset).__module__ in _FIXED_NUMBERING and not all(map(str.isdecimal, names)):
        return dataset
    numbers = _model_numbers(names, network)
    positions = {name: position for position, name in enumerate(names)}
    if positions == _matched(names, numbers):
        return dataset
    stated = dataset.classes if isinstance(dataset.classes, Mapping) else getattr(dataset, "class_to_idx", positions)
    if stated != positions or len(positions) < len(names) or getattr(dataset, "target_transform", None) is not None:
        raise OwnModelError(
            f"the dataset's classes {list(positions)} need other numbers, but it has a target_transform or a "
            f"numbering of its own: remove that, {_OPT_OUT}"
        )
    return RenumberedDataset(dataset, names, numbers)


def _class_names(dataset: Any) -> list[str]:
    """Empty if `classes` is something else, such as a count."""
    if isinstance(dataset.classes, str) or not np.iterable(dataset.classes):
        return []
    names = list(dataset.classes)
    return list(map(str, names)) if all(isinstance(name, str) for name in names) else []


def _has_masks(dataset: Any, network: OwnNetwork) -> bool:
    """The `classes` of a segmentation describe pixels, whose numbers are stored in the files."""
    if hasattr(dataset, "class_to_idx"):
        return False
    target = LazyInputs(dataset, network.hooks.form).target(0)
    return target is None or target.size > 1


def _model_numbers(names: list[str], network: OwnNetwork) -> dict[str, int]:
    if network.label_names:
        return {name: number for number, name in enumerate(network.label_names)}
    if all(name.isdecimal() and (network.head is None or int(name) < network.classes) for name in names):
        return {name: int(name) for name in names}
    raise OwnModelError(
        "the dataset numbers its own classes, which may differ between sites: list the classes of all sites in the "
        f"recipe, as in CLASSES = {names} (`classes=` in bflnode.studies), {_OPT_OUT}"
    )
