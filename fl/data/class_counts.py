"""The class counts that sites send with their updates, and the pooled class rates that follow from their sum.

A site adds noise to its counts. Validators scale each site's counts to its registered size and classes, and write the
sum into each output as the tensor `CLASS_COUNTS`. No count goes on the chain.
"""

from collections.abc import Iterable, Sequence
from hashlib import shake_256

import numpy as np

from bflnode.fl.tensors.compression import is_compressed
from bflnode.fl.tensors.weights import CLASS_COUNTS, DType, Sliceable, Tensors, stored_counts

from .class_rates import POOLED, ClassRates

NOISE_SCALE = 2
"""Of the discrete Laplace noise, whose standard deviation is then 2.8 samples. It hides exact counts in the model of a
group with one site, and in the difference of two rounds' models."""

MAX_SAMPLES = 2**48
"""A larger registered size counts as this, so that the sum of all sites fits into an int64."""


def noisy_counts(counts: Sequence[int], secret: bytes) -> tuple[int, ...]:
    """A site's counts with discrete Laplace noise, as the difference of two geometric variables; some may be negative.

    The same counts get the same noise, so that no number of rounds averages it out. Other counts get independent noise,
    so that a withdrawn sample's class does not show.
    """
    exact = np.array(counts, "<i8")
    words = np.frombuffer(shake_256(secret + exact.tobytes()).digest(16 * len(exact)), "<u8").reshape(2, -1)
    up, down = np.floor(-NOISE_SCALE * np.log(((words >> np.uint64(11)) + 0.5) * 2.0**-53)).astype(np.int64)
    return tuple((exact + up - down).tolist())


def counts_tensor(counts: Sequence[int]) -> Tensors:
    """Class counts as the part of a file that holds them."""
    return {CLASS_COUNTS: np.array(counts, DType.I64.numpy)}


def claimed_counts(update: bytes | memoryview, classes: int) -> tuple[int, ...]:
    """The counts of a checked update, compressed or not; zeros for a base model without any that stands for one."""
    if is_compressed(update):
        return tuple(np.frombuffer(update[-classes * DType.I64.numpy.itemsize :], DType.I64.numpy).tolist())
    return counts if len(counts := stored_counts(update)) == classes else (0,) * classes


def scaled_counts(claimed: Sequence[int], holds: Sequence[bool], samples: int) -> tuple[int, ...]:
    """A site's counts, scaled to its registered size and classes, with halves rounded up. Any claim has a result."""
    counts = [max(1, count) * is_held for count, is_held in zip(claimed, holds, strict=True)]
    total, size = max(1, sum(counts)), min(samples, MAX_SAMPLES)
    return tuple((2 * count * size + total) // (2 * total) for count in counts)


def summed_counts(sites: Iterable[Sequence[int]]) -> tuple[int, ...]:
    """The sum of several sites' counts, by class."""
    return tuple(map(sum, zip(*sites, strict=True)))


def pooled_rates(weights: Sliceable) -> ClassRates | None:
    """The rates of the sites whose updates made a canonical model file; None if it has no counts."""
    counts = [max(0, count) for count in stored_counts(weights)]
    return ClassRates.of_counts(counts, POOLED) if any(counts) else None
