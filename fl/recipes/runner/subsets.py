"""Counts and selects the samples of a split, which keeps the form in which the recipe's functions expect it."""

import sys
from collections.abc import Mapping, Sequence
from typing import Any


def sample_count(samples: Any) -> int:
    """The length of a split, or of a DataLoader's dataset; raises `TypeError` for a stream."""
    if hasattr(samples, "batch_sampler"):
        samples = samples.dataset
    parts = list(samples.values()) if isinstance(samples, Mapping) else samples
    if isinstance(samples, (tuple, Mapping)) and parts:  # columns, such as (inputs, targets)
        samples = parts[0]
    return len(samples)


def has_class_names(samples: Any) -> bool:
    """Whether a split has a dataset with `classes` or a Hugging Face `ClassLabel`, also under torch's wrappers."""
    if hasattr(samples, "classes"):
        return True
    if data := sys.modules.get("torch.utils.data"):
        if isinstance(samples, data.DataLoader | data.Subset):
            return has_class_names(samples.dataset)
        if isinstance(samples, data.ConcatDataset):
            return any(map(has_class_names, samples.datasets))
    return hasattr(samples, "column_names") and "ClassLabel" in repr(getattr(samples, "features", None))


def subset(samples: Any, indices: Sequence[int]) -> Any:
    """These samples of a torch recipe's split. Raises any exception if its form does not allow that.

    A `DataLoader` keeps its batch size and `collate_fn`, and reads them in order. A Hugging Face `Dataset` stays one.
    """
    data = sys.modules["torch"].utils.data
    if isinstance(samples, data.DataLoader):
        if not isinstance(samples.sampler, data.SequentialSampler | data.RandomSampler):
            raise TypeError("the loader's sampler chooses the samples")
        size = samples.batch_size if samples.batch_sampler is None else samples.batch_sampler.batch_size
        return data.DataLoader(subset(samples.dataset, indices), size, collate_fn=samples.collate_fn)
    if isinstance(samples, data.TensorDataset):
        return data.TensorDataset(*subset(samples.tensors, indices))
    if isinstance(samples, Mapping):
        return {name: subset(column, indices) for name, column in samples.items()}
    if isinstance(samples, tuple):
        return tuple(subset(column, indices) for column in samples)
    if isinstance(samples, list):
        return [samples[index] for index in indices]
    if hasattr(samples, "select") and hasattr(samples, "column_names"):
        return samples.select(list(indices))
    if hasattr(samples, "dtype"):
        return samples[list(indices)]
    return data.Subset(samples, list(indices))
