"""Measures and clips updates for screening, with the same bits on every machine. The chain decides the verdicts.

An update is a client's model minus the model that it started from. Inner products use block floating point: each chunk
of an update is rounded to integers with one shared exponent. Sums of their products are exact in float64, so BLAS may
add them in any order. One pass reads the models, and holds one chunk of each in memory. No torch.
"""

from collections.abc import Callable, Collection, Sequence
from hashlib import shake_256
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tensors.arithmetic import gram_matrix, moved, statistics_among
from bflnode.fl.tensors.parts import elements, sizes, wide_elements
from bflnode.fl.tensors.weights import Tensors

from .batch_statistics import variance_exponents

BLOCK_ELEMENTS, MANTISSA_BITS = 2**16, 18
"""A sum of 2^16 products of integers up to 2^18 is at most 2^52. Both numbers are part of the protocol."""

NORM_SCALE, COSINE_SCALE = 10**9, 10**4
"""The chain records measurements as integers in these units."""

MAX_NORM = 2**53 - 1
"""The largest norm that the chain records."""

SITES_PER_PEER = 5
"""Agreement is the cosine with the ceil(n/5)-th closest peer, so a fifth of the sites cannot vouch for each other."""

SKETCH_BUCKETS, SKETCH_LEVELS = 128, 7
"""A count sketch (Charikar et al. 2002) of 128 integers from -7 to 7 keeps cosines with a standard error below 0.1."""

Block = NDArray[np.float64]
"""One range of a flattened tensor, with a row for each client."""

OnBlock = Callable[[str, slice, Block], None]
"""Is shown each block of the sent models, with its tensor's name and its range. It must not change the block."""

_SIGNS = 1.0 - 2.0 * np.unpackbits(np.arange(256, dtype=np.uint8)).reshape(256, 8)
"""For each byte, +1 for its bits 0 and -1 for its bits 1, from the most significant."""


class Measurements(NamedTuple):
    """Each update's L2 norm, rounded up, and its agreement. A zero update has a cosine of 0 with every other."""

    norms: tuple[int, ...]
    agreements: tuple[int, ...]


class FullMeasurements(NamedTuple):
    """`Measurements`, followed by the further fields of a SKETCHED_AGGREGATE."""

    norms: tuple[int, ...]
    agreements: tuple[int, ...]
    variance_exponents: tuple[int, ...]
    sketches: tuple[bytes, ...]


def measure_fully(
    sent: Sequence[Tensors],
    starts: Sequence[Tensors],
    statistics: Collection[str] | None = None,
    *,
    min_sketched_weights: int = 0,
    on_block: OnBlock | None = None,
) -> FullMeasurements:
    """Measure the learned tensors of two or more updates.

    Args:
        sent: each client's model, with finite values.
        starts: the model that each client started from; one object for equal models saves time.
        statistics: the tensors to ignore besides integers; see `statistics_among`.
        min_sketched_weights: a model with fewer learned weights gets no sketches.
        on_block: see `OnBlock`.
    """
    ignored = statistics_among(sent[0], statistics)
    products, buckets = _projections(sent, starts, ignored, on_block)
    is_sketched = sum(_learned_sizes(sent[0], ignored).values()) >= min_sketched_weights
    sketches = tuple(map(_sketch, buckets)) if is_sketched else ()
    exponents = variance_exponents(sent, starts, statistics)
    return FullMeasurements(*_measurements(products), exponents if any(exponents) else (), sketches)


def _sketch(buckets: NDArray[np.float64]) -> bytes:
    """One hexadecimal digit per bucket, in which 8 stands for zero."""
    levels = np.rint(buckets / (np.abs(buckets).max() or 1.0) * SKETCH_LEVELS)
    return bytes.fromhex("".join(f"{int(level) + 8:x}" for level in levels))


def _measurements(products: NDArray[np.float64]) -> Measurements:
    norms = np.sqrt(np.diagonal(products))
    divisors = np.where(norms > 0, norms, 1.0)
    cosines = np.rint(products / np.outer(divisors, divisors) * COSINE_SCALE)
    np.fill_diagonal(cosines, -COSINE_SCALE)
    rank = (len(products) + SITES_PER_PEER - 1) // SITES_PER_PEER
    agreements = np.sort(cosines, axis=1)[:, -rank]
    scaled_norms = np.minimum(np.ceil(norms * NORM_SCALE), MAX_NORM)
    return Measurements(tuple(map(int, scaled_norms)), tuple(map(int, agreements)))


def clipped_model(sent: Tensors, start: Tensors, factor: float) -> Tensors:
    """A model, or a part of one, with its update scaled by `factor`. BatchNorm's statistics are scaled too."""
    return sent if factor == 1 else moved(start, sent, factor)


def _learned_sizes(model: Tensors, ignored: Collection[str]) -> dict[str, int]:
    return {name: size for name, size in sizes(model, floats_only=True).items() if name not in ignored}


def _projections(
    sent: Sequence[Tensors], starts: Sequence[Tensors], ignored: Collection[str], on_block: OnBlock | None = None
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """The Gram matrix and sketch buckets of the rounded updates. Blocks are added in the order of tensor names."""
    clients = len(sent)
    learned = _learned_sizes(sent[0], ignored)
    buffer = np.empty(clients * min(BLOCK_ELEMENTS, max(learned.values(), default=0)))
    products, buckets = np.zeros((clients, clients)), np.zeros((clients, SKETCH_BUCKETS))
    offset = 0
    for name, size in sorted(learned.items()):
        for first in range(0, size, BLOCK_ELEMENTS):
            span = slice(first, min(size, first + BLOCK_ELEMENTS))
            blocks = buffer[: clients * (span.stop - first)].reshape(clients, -1)
            for block, model in zip(blocks, sent, strict=True):
                block[:] = elements(model, name, span)
            if on_block is not None:
                on_block(name, span, blocks)
            units = []
            for block, start in zip(blocks, wide_elements(starts, name, span), strict=True):
                np.subtract(block, start, out=block)
                units.append(_round_block(block))
            products += gram_matrix(blocks) * np.outer(units, units)
            buckets += _bucket_sums(blocks, offset) * np.array(units)[:, None]
            offset += blocks.shape[1]
    return products, buckets


def _bucket_sums(blocks: NDArray[np.float64], offset: int) -> NDArray[np.float64]:
    """The exact signed sums, by bucket, of rounded blocks that start at this element. Overwrites the blocks."""
    clients, size = blocks.shape
    stream = shake_256(offset.to_bytes(8, "big")).digest((size + 7) // 8)
    blocks *= _SIGNS.take(np.frombuffer(stream, np.uint8), axis=0).reshape(-1)[:size]
    whole = size - size % SKETCH_BUCKETS
    sums = np.ones(whole // SKETCH_BUCKETS) @ blocks[:, :whole].reshape(clients, -1, SKETCH_BUCKETS)
    sums[:, : size - whole] += blocks[:, whole:]
    return np.asarray(np.roll(sums, offset, axis=1))


def _round_block(block: NDArray[np.float64]) -> float:
    """Round a block in place to integers of at most 2^18, and return their unit, a power of two."""
    _, exponent = np.frexp(max(block.max(), -block.min()))
    unit = float(np.ldexp(1.0, exponent - MANTISSA_BITS))
    block *= 1 / unit
    np.rint(block, out=block)
    return unit
