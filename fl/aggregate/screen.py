"""Measures and clips updates for screening, with the same bits on every machine. The chain decides the verdicts.

An update is a client's model minus the model that it started from. Inner products use block floating point: each chunk
of an update is rounded to integers with one shared exponent. Sums of their products are exact in float64, so BLAS may
add them in any order. One pass reads the models, and holds one chunk of each in memory. No torch.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tensors.arithmetic import moved, statistics_among
from bflnode.fl.tensors.parts import elements, sizes
from bflnode.fl.tensors.weights import Tensors

BLOCK_ELEMENTS, MANTISSA_BITS = 2**16, 18
"""A sum of 2^16 products of integers up to 2^18 is at most 2^52. Both numbers are part of the protocol."""

NORM_SCALE, COSINE_SCALE = 10**9, 10**4
"""The chain records measurements as integers in these units."""

MAX_NORM = 2**53 - 1
"""The largest norm that the chain records."""

SITES_PER_PEER = 5
"""Agreement is the cosine with the ceil(n/5)-th closest peer, so a fifth of the sites cannot vouch for each other."""


class Measurements(NamedTuple):
    """Each update's L2 norm, rounded up, and its agreement. A zero update has a cosine of 0 with every other."""

    norms: tuple[int, ...]
    agreements: tuple[int, ...]


def measure_updates(
    sent: Sequence[Tensors], starts: Sequence[Tensors], statistics: Collection[str] | None = None
) -> Measurements:
    """Measure the learned tensors of two or more updates.

    Args:
        sent: each client's model, with finite values.
        starts: the model that each client started from; one object for equal models saves time.
        statistics: the tensors to ignore besides integers; see `statistics_among`.
    """
    products = _inner_products(sent, starts, statistics_among(sent[0], statistics))
    norms = np.sqrt(np.diagonal(products))
    divisors = np.where(norms > 0, norms, 1.0)
    cosines = np.rint(products / np.outer(divisors, divisors) * COSINE_SCALE)
    np.fill_diagonal(cosines, -COSINE_SCALE)
    rank = (len(sent) + SITES_PER_PEER - 1) // SITES_PER_PEER
    agreements = np.sort(cosines, axis=1)[:, -rank]
    scaled_norms = np.minimum(np.ceil(norms * NORM_SCALE), MAX_NORM)
    return Measurements(tuple(map(int, scaled_norms)), tuple(map(int, agreements)))


def clipped_model(sent: Tensors, start: Tensors, factor: float) -> Tensors:
    """A model, or a part of one, with its update scaled by `factor`. BatchNorm's statistics are scaled too."""
    return sent if factor == 1 else moved(start, sent, factor)


def _inner_products(
    sent: Sequence[Tensors], starts: Sequence[Tensors], ignored: Collection[str]
) -> NDArray[np.float64]:
    """The (clients, clients) Gram matrix of the rounded updates. Blocks are added in the order of tensor names."""
    clients = len(sent)
    learned = {name: size for name, size in sizes(sent[0], floats_only=True).items() if name not in ignored}
    distinct_starts = {id(start): start for start in starts}
    buffer = np.empty(clients * min(BLOCK_ELEMENTS, max(learned.values(), default=0)))
    products = np.zeros((clients, clients))
    for name, size in sorted(learned.items()):
        for first in range(0, size, BLOCK_ELEMENTS):
            span = slice(first, min(size, first + BLOCK_ELEMENTS))
            origins = {key: elements(start, name, span) for key, start in distinct_starts.items()}
            blocks = buffer[: clients * (span.stop - first)].reshape(clients, -1)
            units = []
            for block, model, start in zip(blocks, sent, starts, strict=True):
                block[:] = elements(model, name, span)
                np.subtract(block, origins[id(start)], out=block)
                units.append(_round_block(block))
            products += (blocks @ blocks.T) * np.outer(units, units)
    return products


def _round_block(block: NDArray[np.float64]) -> float:
    """Round a block in place to integers of at most 2^18, and return their unit, a power of two."""
    _, exponent = np.frexp(max(block.max(), -block.min()))
    unit = float(np.ldexp(1.0, exponent - MANTISSA_BITS))
    block *= 1 / unit
    np.rint(block, out=block)
    return unit
