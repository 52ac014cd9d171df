"""The labels of an .npz file: integers, floats with NaN for missing values, or class names."""

import logging
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.samples import DatasetError, Labels, printable
from bflnode.fl.tables.schemas.labels import LabelRules, read_labels

MAX_EXACT_FLOAT = 2**53
"""Larger floats are not exact integers."""

_log = logging.getLogger(__name__)


def read_array_labels(
    arrays: Mapping[str, NDArray[Any]], own: tuple[str, ...], task: tuple[str, ...]
) -> tuple[list[Labels], list[NDArray[np.bool_]], tuple[str, ...]]:
    """Read a file's label arrays, given by name, with its `class_names` and the task's classes; both may be empty.

    Returns:
        For each array, the labels of the samples that have one; the masks of those samples; and the class names that
        the labels index, which are empty if they are only numbers.

    Raises:
        DatasetError: an array does not hold one label per sample.
    """
    are_names = all(array.dtype.kind == "U" for array in arrays.values())
    for key, array in arrays.items():
        if not (are_names or _are_integers(array)) or array.size != len(np.atleast_1d(array)):
            raise DatasetError(
                f"{key} is {array.dtype} of shape {array.shape}: save one integer per sample, from 0, or its class name"
            )
    flat = [array.reshape(-1) for array in arrays.values()]
    if not are_names and task and not own and any((array < 0).any() for array in flat):
        flat, are_names = [array.astype(np.str_) for array in flat], True  # no index, but the task may have a class -1
    if are_names:
        numbers, own = _numbered(np.concatenate(flat).tolist(), own, task)
        flat = np.split(numbers, np.cumsum([len(array) for array in flat])[:-1])
    masks = [~np.isnan(array) for array in flat]
    if missing := sum(np.count_nonzero(~mask) for mask in masks):
        _log.warning("%s: left out %d samples without a label", " and ".join(arrays), missing)
    return [array[mask].astype(np.int64) for array, mask in zip(flat, masks, strict=True)], masks, own


def _are_integers(array: NDArray[Any]) -> bool:
    if array.dtype.kind != "f":
        return array.dtype.kind in "iu"
    present = array[~np.isnan(array)].astype(np.float64)
    return bool(((present == np.rint(present)) & (np.abs(present) < MAX_EXACT_FLOAT)).all())


def _numbered(
    cells: list[str], own: tuple[str, ...], task: tuple[str, ...]
) -> tuple[NDArray[np.float64], tuple[str, ...]]:
    """Each label's index into the returned class names; NaN for a missing value."""
    read = read_labels(cells, LabelRules(task or own))
    if read.multiple:
        raise DatasetError(f"the label {printable(read.multiple[0])!r} names several classes: keep one per sample")
    for note in read.notes:
        _log.warning("%s", note)
    labels = sorted(set(read.names) - {""})
    names = task or own or tuple(labels)
    numbers = {label: number_of(label, names) for label in labels}
    if others := [label for label in labels if numbers[label] is None]:
        raise DatasetError(
            f"the labels {printable(', '.join(others))} are not among the classes {', '.join(names[:20])}: rename them"
        )
    return np.array([numbers.get(name, np.nan) for name in read.names], np.float64), names
