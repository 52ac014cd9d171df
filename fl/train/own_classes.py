"""Renumbers a `Dataset`'s labels by class name: `ImageFolder` numbers only the folders that it finds. Imports torch."""

import copy
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch.utils.data import ConcatDataset, DataLoader, Dataset, Subset

from bflnode.fl.data.samples import numbered_classes
from bflnode.fl.data.user_loaders import with_dataset
from bflnode.fl.models.own_batches import TARGET_NAMES
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork

from .own_data import LazyInputs

_FIXED_NUMBERING = ("torchvision.datasets.mnist", "torchvision.datasets.cifar", "torchvision.datasets.stl10")
"""Their labels are stored in the files, and so mean the same at every site."""

_OPT_OUT = "or set the dataset's `classes = None` if its labels already mean the same at every site"


def with_model_labels(dataset: Any, network: OwnNetwork) -> Any:
    """A result of `load_data` whose labels index the recipe's `CLASSES`; raises `OwnModelError`.

    Without `CLASSES`, the dataset's class names must be numbers, which become the labels.
    """
    if isinstance(dataset, DataLoader):
        return with_dataset(dataset, with_model_labels(dataset.dataset, network))
    if hasattr(dataset, "classes"):
        return _by_name(dataset, network)
    if isinstance(dataset, Subset):
        dataset = copy.copy(dataset)
        dataset.dataset = with_model_labels(dataset.dataset, network)
    elif isinstance(dataset, ConcatDataset):
        dataset = copy.copy(dataset)
        dataset.datasets = [with_model_labels(part, network) for part in dataset.datasets]
    return dataset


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
        if name not in self._numbers:
            raise OwnModelError(
                f"the dataset has the class {name!r}, but CLASSES is {list(self._numbers)}: rename or remove that class"
            )
        if isinstance(label, torch.Tensor):
            return torch.full_like(label, self._numbers[name])
        return self._numbers[name] if isinstance(label, int) else np.full_like(label, self._numbers[name])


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
    if positions.items() <= numbers.items():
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
