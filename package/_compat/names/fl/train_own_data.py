"""Retired names of `bflnode.fl.train.own_data`."""

from collections.abc import Iterator
from itertools import groupby, islice

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.train.own_data import Pair


def uniform_batches(data: LabelledData, size: int) -> Iterator[Pair]:
    """All samples in order, in batches of one shape: whole test images may differ in size."""
    samples = (data.batch(np.array([index])) for index in range(len(data)))
    for _, alike in groupby(samples, lambda pair: (pair[0].shape, pair[1].shape)):
        yield from _joined(alike, size)


def _joined(samples: Iterator[Pair], size: int) -> Iterator[Pair]:
    while chosen := list(islice(samples, size)):
        inputs, targets = zip(*chosen, strict=True)
        yield np.concatenate(inputs), np.concatenate(targets)
