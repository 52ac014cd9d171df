"""Reads all samples of a map-style dataset, such as a torch `Dataset`."""

import logging
import sys
from typing import Any

import numpy as np

from bflnode.fl.data.sample_trees import decode_sample, encode_sample, is_graph
from bflnode.fl.data.samples import MAX_ARRAY_SIZE, MAX_CLASS_NAME, DatasetError
from bflnode.fl.support.seeding import seeded

REPEATED_READS = 200
"""Reads that look for a random transform. One that changes a sample in twenty is missed once in 10^8 times."""

_log = logging.getLogger(__name__)


def is_dataset(value: object) -> bool:
    """Whether this is a `Dataset` or a `DataLoader` of torch or another library; imports none."""
    return any(base.__name__ in ("Dataset", "DataLoader") for base in type(value).__mro__)


def is_loader(value: object) -> bool:
    """Whether this is torch's `DataLoader`; does not import torch."""
    return "torch" in sys.modules and isinstance(value, sys.modules["torch"].utils.data.DataLoader)


def read_dataset(dataset: Any, seed: int) -> list[Any]:
    """Copies of the samples. Warns if they are random, since only one draw is kept; raises `DatasetError`."""
    if is_graph(dataset):
        raise DatasetError(
            "one graph is not a dataset: give a list of graphs. For node classification, give ([graph], [graph]), and "
            "choose the mask in `step` by model.training"
        )
    is_stream = any(base.__name__ == "IterableDataset" for base in type(dataset).__mro__)
    if is_stream or not (hasattr(dataset, "__len__") and hasattr(dataset, "__getitem__")):
        raise DatasetError(
            f"a {type(dataset).__name__} is not a dataset: give a path, arrays such as (inputs, labels), a list of "
            "samples, a Dataset with a length and an index, or its DataLoader"
        )
    if not len(dataset):
        raise DatasetError("the dataset is empty: give some samples")
    samples, size_bytes, first_reads = [], 0, dict[int, bytes]()
    repeated = [] if type(dataset) is list else np.linspace(0, len(dataset) - 1, REPEATED_READS).astype(int).tolist()
    compared = set(repeated)
    with seeded(seed):
        for index in range(len(dataset)):
            record = _record(dataset, index)
            if (size_bytes := size_bytes + len(record)) > MAX_ARRAY_SIZE:
                raise DatasetError('the dataset is too large to copy: give each site "folder:PATH", and use load_data')
            samples.append(decode_sample(record, 0))
            if index in compared:
                first_reads[index] = record
        if any(_record(dataset, index) != first_reads[index] for index in repeated):
            _log.warning(
                "the Dataset has a random transform, but the sites store one draw of each sample, for training and "
                'testing. To augment in every epoch, give each site "folder:PATH", and build its datasets in '
                "load_data(path, split)"
            )
    return samples


def declared_classes(dataset: Any) -> tuple[str, ...]:
    """The names in a dataset's `classes`, as `ImageFolder` has them, also under a `Subset` or a `ConcatDataset`."""
    if type(dataset).__name__ == "Subset":
        return declared_classes(dataset.dataset)
    if type(dataset).__name__ == "ConcatDataset":
        if len(found := set(map(declared_classes, dataset.datasets)) - {()}) > 1:
            raise DatasetError("the parts of the ConcatDataset have different `classes`: give each as a site")
        return found.pop() if found else ()
    declared = getattr(dataset, "classes", None)
    if not isinstance(declared, list | tuple | np.ndarray) or getattr(dataset, "target_transform", None):
        return ()
    names = tuple(str(name)[:MAX_CLASS_NAME] for name in declared)
    return names if len(set(names)) == len(names) else ()


def _record(dataset: Any, index: int) -> bytes:
    try:
        sample = dataset[index]
    except Exception as error:  # an error in the user's code keeps its type and traceback
        error.add_note(
            f"bflnode was copying sample {index} for a site. If the dataset can be read only during training, build "
            'it in load_data(path, split), and give each site "folder:PATH"'
        )
        raise
    try:
        return encode_sample(sample)
    except ValueError as error:
        raise DatasetError(f"sample {index}: {error}") from error
