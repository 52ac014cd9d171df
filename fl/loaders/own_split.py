"""Recognises a program's own training and test sets, and reports samples or people that are in both."""

import logging
import os
from collections.abc import Mapping
from typing import Any

import numpy as np

from bflnode.fl.data.overlap import fingerprints, shared_records
from bflnode.fl.data.sample_trees import TARGET_NAMES, is_graph
from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError, LabelledData, Shard
from bflnode.fl.data.splitting import split_mark

from .arrays import is_pandas
from .torch_datasets import is_dataset

MAX_COLUMNS = 8
"""Arrays in each half of ((inputs, targets), (inputs, targets)). A longer inner tuple is one column of samples."""

SPLIT_FORM = '{"train": ..., "test": ...}'
"""The spelling that works for all data."""

_log = logging.getLogger(__name__)


def own_split(data: Any) -> tuple[Any, Any] | None:
    """The training and test data of `SPLIT_FORM`, or of a pair that cannot be (inputs, targets); otherwise None.

    Raises:
        DatasetError: the halves are paths, or a dict has further splits.
    """
    if isinstance(data, Mapping) and "train" in data:
        if data.keys() == {"train", "test"}:
            return _in_memory(data["train"], data["test"])
        if _is_whole(data["train"]):
            raise DatasetError(f"the splits are {', '.join(map(str, data))}: give exactly {SPLIT_FORM}")
    if isinstance(data, tuple | list) and len(data) == 2 and all(map(_is_whole, data)):
        first, second = data
        is_inputs_and_targets = isinstance(first, Mapping) and isinstance(second, Mapping) and set(first) != set(second)
        return None if is_inputs_and_targets else _in_memory(first, second)
    return None


def explicit_shard(train: LabelledData, test: LabelledData) -> Shard:
    """A shard that keeps these sides, also in private tasks. Warns if they overlap."""
    shard = Shard(train, test, split=EXPLICIT_SPLIT)
    if count := shared_records(_fingerprints(test), _fingerprints(train)):
        has_people = train.units is not None and test.units is not None and np.isin(test.units, train.units).any()
        _log.warning(
            "%d %s are in both the training and the test set, which inflates test scores: keep each in one of them",
            count,
            "people" if has_people else "samples",
        )
    return shard


def _fingerprints(part: LabelledData) -> bytes:
    """They stay in memory, and so need no secret key."""
    return fingerprints(Shard(part, part, split=split_mark(b"", has_test_rows=False)), b"")


def _in_memory(train: Any, test: Any) -> tuple[Any, Any]:
    if isinstance(train, str | os.PathLike) or isinstance(test, str | os.PathLike):
        raise DatasetError(
            "two paths are not one dataset: give a folder with train/ and test/, or an .npz file with x_train, "
            "y_train, x_test and y_test"
        )
    return train, test


def _is_whole(part: Any) -> bool:
    """Whether this is a dataset by itself, and not one column of a dataset."""
    if isinstance(part, str | os.PathLike) or is_dataset(part):
        return True
    if isinstance(part, Mapping):
        return any(name in part for name in TARGET_NAMES) and all(map(_is_column, part.values()))
    if isinstance(part, tuple):
        lengths = {len(column) if _is_column(column) else 0 for column in part}
        return 2 <= len(part) <= MAX_COLUMNS and len(lengths) == 1 and lengths.pop() > len(part)
    return isinstance(part, list) and bool(part) and _is_labelled_sample(part[0])


def _is_column(value: Any) -> bool:
    return isinstance(value, list) or bool(getattr(value, "shape", ())) or is_pandas(value, "Series")


def _is_labelled_sample(sample: Any) -> bool:
    if isinstance(sample, Mapping):
        return len(sample) > 1 and any(name in sample for name in TARGET_NAMES)
    if isinstance(sample, tuple) and len(sample) > 1:  # items of one type and shape may be a row of an array
        return len({(type(item), getattr(item, "shape", None)) for item in sample}) > 1
    return is_graph(sample)
