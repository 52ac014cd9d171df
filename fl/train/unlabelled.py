"""Leaves out the rows that a Hugging Face `ClassLabel` marks as unlabelled, for bflnode's own loss. Imports torch."""

from collections.abc import Callable
from typing import Any

import numpy as np
from numpy.typing import NDArray
from torch.utils.data import ConcatDataset, DataLoader, RandomSampler, Subset, WeightedRandomSampler

from bflnode.fl.data.class_labels import class_column
from bflnode.fl.data.sample_trees import TARGET_NAMES
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.stored_samples import SampleSplit
from bflnode.fl.data.user_loaders import UserLoader
from bflnode.fl.models.own_hooks import CROSS_ENTROPY
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork

from .own_data import LazyInputs

NO_LABEL = -1
"""The value of a `ClassLabel` in a row without a label, as in SNLI and in the test splits of GLUE."""

Mask = NDArray[np.bool_]


class UnlabelledSplitError(OwnModelError):
    """No sample of a split has a label."""


def uses_default_loss(network: OwnNetwork) -> bool:
    """Whether bflnode's cross-entropy trains the model. A recipe's own loss may learn from unlabelled rows."""
    return network.head is not None or CROSS_ENTROPY in network.hooks.names


def skips_unlabelled(data: Any, network: OwnNetwork) -> bool:
    """Whether this model leaves out unlabelled rows, and any of the samples come from a dataset with a `ClassLabel`."""
    if not uses_default_loss(network):
        return False
    if isinstance(data, DataLoader | Subset):
        return skips_unlabelled(data.dataset, network)
    if isinstance(data, ConcatDataset):
        return any(skips_unlabelled(part, network) for part in data.datasets)
    if isinstance(data, SampleSplit):
        return bool(data.data.form and data.data.form.class_label_names)
    return class_column(data, network.label_names) is not None


def without_unlabelled(given: Any, matched: Any, network: OwnNetwork, warn: Callable[[str], None]) -> Any:
    """The labelled samples of `matched`, which has those of `given` with the task's class numbers.

    Raises:
        UnlabelledSplitError: no sample has a label.
        OwnModelError: a sampler of the user's own draws unlabelled samples.
        DatasetError: the samples are in a `DataLoader` that cannot be followed.
    """
    if not skips_unlabelled(given, network):
        return matched
    whole = given.dataset if isinstance(given, DataLoader) else given
    if not hasattr(whole, "__len__") or not _marked_rows(whole, network).any():
        return matched
    inputs = LazyInputs(given, network.hooks.form)
    is_unlabelled = _marked_rows(inputs.dataset, network)
    if not is_unlabelled.any() or _has_derived_target(inputs, int(is_unlabelled.argmax())):
        return matched
    if is_unlabelled.all():
        raise UnlabelledSplitError(
            f"all {len(inputs)} samples of a split are unlabelled (-1 in their ClassLabel), but training and testing "
            'need labels: give a labelled split instead, such as dataset["validation"] for dataset["test"], or divide '
            "the training data with train_test_split"
        )
    rows = np.flatnonzero(~is_unlabelled).tolist()
    warn(f"bflnode leaves out {len(inputs) - len(rows)} unlabelled samples (ClassLabel -1) of a split's {len(inputs)}")
    return _loader_of_rows(matched, rows) if isinstance(matched, DataLoader) else _selected(matched, rows)


def _marked_rows(data: Any, network: OwnNetwork) -> Mask:
    """(samples,) whether each sample's `ClassLabel` is -1 or null. Only the label column is read, if there is one."""
    if isinstance(data, Subset):
        return _marked_rows(data.dataset, network)[np.asarray(data.indices, np.int64)]
    if isinstance(data, ConcatDataset):
        return np.concatenate([_marked_rows(part, network) for part in data.datasets])
    labels: list[Any] = [0] * len(data)
    if isinstance(data, SampleSplit):
        form = data.data.form
        if form is not None and form.hugging_face is not None:
            return _marked_rows(data.hugging_face_rows, network)
        if form is not None and form.class_label_names and not form.has_classes:
            labels = [next((np.ravel(one[key]).tolist() for key in TARGET_NAMES if key in one), 0) for one in data]
    elif column := class_column(data, network.label_names):
        labels = data.select_columns(column.column).with_format("arrow")[:][column.column].to_pylist()
    return np.array([label in (NO_LABEL, [NO_LABEL], None) for label in labels], np.bool_)


def _has_derived_target(inputs: LazyInputs, index: int) -> bool:
    """Whether a transform or `collate` gives this unlabelled row a class, or the target is another column."""
    try:
        target = inputs.target(index)
    except OwnModelError:  # a null label cannot be batched
        return False
    return target is None or target.size != 1 or bool(target.item() >= 0)


def _selected(dataset: Any, rows: list[int]) -> Any:
    """A Hugging Face `Dataset` stays one, for the recipe's `evaluate`."""
    if hasattr(dataset, "select") and hasattr(dataset, "column_names"):
        return dataset.select(rows, keep_in_memory=True)
    return Subset(dataset, rows)


def _loader_of_rows(loader: DataLoader[Any], rows: list[int]) -> DataLoader[Any]:
    """A loader with the same settings and full batches, over these rows of the samples that `loader` can draw."""
    parts = UserLoader(loader)
    try:
        form, weights = parts.stored_form()
    except DatasetError:
        raise OwnModelError(
            "the DataLoader's sampler draws unlabelled samples (-1 in their ClassLabel): remove them before you "
            'build it, as in dataset.filter(lambda row: row["label"] != -1)'
        ) from None
    dataset, draws = _selected(parts.dataset, rows), max(1, round(form.draws_per_sample * len(rows)))
    sampler: Any = None
    if weights is not None:
        sampler = WeightedRandomSampler(weights[rows].tolist(), draws, form.has_replacement, loader.generator)
    elif form.shuffles:
        sampler = RandomSampler(dataset, form.has_replacement, draws, loader.generator)
    return DataLoader(
        dataset,
        form.batch_size,
        sampler=sampler,
        collate_fn=loader.collate_fn,
        drop_last=form.drop_last,
        worker_init_fn=loader.worker_init_fn,
        generator=loader.generator,
    )
