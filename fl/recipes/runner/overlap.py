"""Refuses a test split that repeats training samples."""

import hashlib
import math
import random
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from .channel import Failure, Fault
from .splits import Split

MAX_SAMPLES = 4096
"""Compared from each split. That finds a complete overlap among a million training samples."""

MAX_BYTES = 2**27
"""Read from each split, because a sample may be a large volume."""

DEVIATIONS = 4
"""By so many standard deviations, the shared samples may exceed those that duplicates explain."""

SLACK_SAMPLES, SLACK_SHARE = 2, 0.01
"""Public datasets often have a few samples in both splits."""

Rows = tuple[Sequence[int], Callable[[int], Any]]
"""The indices of a split's samples, and a function that reads one."""


def require_disjoint(train: Split, test: Split) -> None:
    """Raise `Failure` if two results of `load_data` share more samples than the duplicates within them explain.

    In a random split, a test sample has a twin among the training samples as often as a training sample does. Streams,
    bare numbers, which may be indices, and unknown objects are not compared.
    """
    try:
        with train.evaluation(), test.evaluation():
            train_rows = _rows(train.samples)
            trained = _digests(train_rows, 0)
            tested = _digests(_rows(test.samples), 1)
    except Exception:  # noqa: BLE001 - an own loop may read its splits in any way
        return
    compared, size = trained.total(), tested.total()
    if min(compared, size) < 2:
        return
    shared = sum(count for digest, count in tested.items() if digest in trained)
    expected = size * max(_duplicate_share(trained), _duplicate_share(tested))
    deviation = math.sqrt(2 * expected * (1 + size / compared))
    slack = max(SLACK_SAMPLES, SLACK_SHARE * size * compared / len(train_rows[0]))
    if shared > expected + DEVIATIONS * deviation + slack:
        raise Failure(
            Fault.UNTRAINABLE,
            f"{shared} of {size} compared test samples are also in the training split, so the test scores would be too "
            'good. load_data runs once for "train" and once for "test", with the same global seeds: return other '
            "samples for each, and seed any generator of a random split inside load_data",
        )


def _duplicate_share(digests: Counter[bytes]) -> float:
    return sum(count for count in digests.values() if count > 1) / digests.total()


def _digests(rows: Rows, seed: int) -> Counter[bytes]:
    """The hashes of randomly chosen samples."""
    indices, read = rows
    digests = Counter[bytes]()
    size_bytes = 0
    for index in random.Random(seed).sample(indices, min(len(indices), MAX_SAMPLES)):
        if np.isscalar(sample := read(index)) and not isinstance(sample, str):
            raise TypeError("the samples are bare numbers")
        content = b"\0".join(_contents(sample))
        digests[hashlib.sha256(content).digest()] += 1
        size_bytes += len(content)
        if size_bytes > MAX_BYTES:
            break
    return digests


def _rows(samples: Any) -> Rows:
    data: Any = sys.modules.get("torch.utils.data")
    if data and isinstance(samples, data.DataLoader):
        indices, read = _rows(samples.dataset)
        return [indices[place] for place in _drawn(samples, data)], read
    if data and type(samples) is data.Subset:
        indices, read = _rows(samples.dataset)
        return [indices[int(place)] for place in samples.indices], read
    if type(samples).__module__ == "torchvision.datasets.folder":  # the files, whose images may be augmented
        return range(len(samples)), samples.samples.__getitem__
    if isinstance(samples, tuple | Mapping):
        parts = samples.values() if isinstance(samples, Mapping) else samples
        columns = [_rows(part) for part in parts]
        (indices,) = {indices for indices, _ in columns}
        return indices, lambda index: [read(index) for _, read in columns]
    if isinstance(samples, str | bytes):
        raise TypeError("the split is a name")
    return range(len(samples)), (samples.to_numpy() if hasattr(samples, "iloc") else samples).__getitem__


def _drawn(loader: Any, data: Any) -> list[int]:
    """The indices that one of torch's samplers can draw. Running another sampler could change its state."""
    sampler: Any = loader.batch_sampler.sampler if type(loader.batch_sampler) is data.BatchSampler else None
    if type(sampler) in (data.SequentialSampler, data.RandomSampler):
        return list(range(len(sampler.data_source)))
    if type(sampler) is data.WeightedRandomSampler:
        return list(sampler.weights.nonzero().flatten().tolist())
    if type(sampler) in (data.SubsetRandomSampler, list, range):
        return sorted(set(map(int, getattr(sampler, "indices", sampler))))
    raise TypeError("the sampler is the user's own")


def _contents(sample: Any) -> Iterator[bytes]:
    if sample is None or isinstance(sample, str | bytes | int | float):
        yield repr(sample).encode()
    elif isinstance(sample, Mapping | tuple | list):
        for part in sample.values() if isinstance(sample, Mapping) else sample:
            yield from _contents(part)
    elif hasattr(sample, "edge_index"):  # a graph of PyTorch Geometric
        yield from _contents(sample.to_dict())
    elif (array := sample.numpy(force=True) if hasattr(sample, "detach") else np.asarray(sample)).dtype != object:
        yield array.tobytes()
    elif array.ndim:
        yield from _contents(array.tolist())
    else:
        raise TypeError("the sample has an unknown object")
