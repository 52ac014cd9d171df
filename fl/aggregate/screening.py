"""Measures and clips updates for screening, with the same bits on every machine. The chain decides the verdicts.

An update is a client's model minus the model that it started from. Inner products use block floating point: each chunk
of an update is rounded to integers with one shared exponent. Sums of their products are exact in float64, so BLAS may
add them in any order. One pass reads the models, and each thread holds one chunk of each in memory. No torch.
"""

import math
from collections.abc import Callable, Collection, Sequence
from hashlib import shake_256
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.threads import single_threaded_blas
from bflnode.fl.tensors.arithmetic import gram_matrix, moved, statistics_among
from bflnode.fl.tensors.parts import elements, sizes, wide_elements
from bflnode.fl.tensors.weights import Tensor, Tensors

from .batch_statistics import variance_exponents
from .blocks import BlockBuffer, map_blocks, subtract_into

if TYPE_CHECKING:
    from .update_similarity import BlockSums, UpdateSums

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


class _Place(NamedTuple):
    """A block's tensor, its range there, and the number of learned weights before it."""

    name: str
    span: slice
    offset: int

    @property
    def size(self) -> int:
        return int(self.span.stop - self.span.start)


def measure_fully(
    sent: Sequence[Tensors],
    starts: Sequence[Tensors],
    statistics: Collection[str] | None = None,
    *,
    min_sketched_weights: int = 0,
    comparison: "UpdateSums | None" = None,
    on_progress: Callable[[int], None] | None = None,
) -> FullMeasurements:
    """Measure the learned tensors of two or more updates.

    Args:
        sent: each client's model, with finite values.
        starts: the model that each client started from; one object for equal models saves time.
        statistics: the tensors to ignore besides integers; see `statistics_among`.
        min_sketched_weights: a model with fewer learned weights gets no sketches.
        comparison: is filled in the same pass.
        on_progress: is told the number of weights that are done, on the calling thread.
    """

    def after_block(place: _Place) -> None:
        if on_progress is not None:
            on_progress(place.offset + place.size)

    ignored = statistics_among(sent[0], statistics)
    products, buckets = _projections(sent, starts, ignored, comparison, after_block)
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


def _places(learned: dict[str, int]) -> list[_Place]:
    """The blocks in the order of tensor names."""
    places, offset = list[_Place](), 0
    for name, size in sorted(learned.items()):
        firsts = range(0, size, BLOCK_ELEMENTS)
        places += (_Place(name, slice(first, min(size, first + BLOCK_ELEMENTS)), offset + first) for first in firsts)
        offset += size
    return places


def _projections(
    sent: Sequence[Tensors],
    starts: Sequence[Tensors],
    ignored: Collection[str],
    comparison: "UpdateSums | None" = None,
    after_block: Callable[[_Place], None] = lambda _: None,
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """The Gram matrix and sketch buckets of the rounded updates. Blocks are computed in parallel and added in order."""
    clients, places = len(sent), _places(_learned_sizes(sent[0], ignored))
    buffer = BlockBuffer() if comparison is None else comparison.buffer

    def project(place: _Place) -> tuple[_Place, Block, Block, "BlockSums | None"]:
        name, span, offset = place
        values, compared = [elements(model, name, span) for model in sent], None
        if comparison is not None and name in comparison.compared:
            compared = comparison.of_block(name, span, values)
        rows = buffer.rows(clients, place.size)
        return place, *_project_block(rows, values, wide_elements(starts, name, span), offset), compared

    products, buckets = np.zeros((clients, clients)), np.zeros((clients, SKETCH_BUCKETS))
    with single_threaded_blas():
        for place, gram, sums, compared in map_blocks(project, places, (place.size for place in places), clients):
            products += gram
            buckets += sums
            if comparison is not None and compared is not None:
                comparison.add_block(compared)
            after_block(place)
    return products, buckets


def _project_block(
    rows: Block, sent: Sequence[Tensor], starts: Sequence[NDArray[np.float64]], offset: int
) -> tuple[Block, Block]:
    """The Gram matrix and bucket sums of the rounded updates in the block that starts at this element.

    Each row is finished while it is in the processor's cache. One multiplication applies both its unit and the sketch's
    signs: rounding is symmetric, and signs that all rows share cancel in their products.
    """
    clients, size = rows.shape
    stream = shake_256(offset.to_bytes(8, "big")).digest((size + 7) // 8)
    scales, last_unit = _SIGNS.take(np.frombuffer(stream, np.uint8), axis=0).reshape(-1)[:size], 1.0
    whole = size - size % SKETCH_BUCKETS
    ones, units, sums = np.ones(whole // SKETCH_BUCKETS), np.empty(clients), np.empty((clients, SKETCH_BUCKETS))
    for index, (row, values, start) in enumerate(zip(rows, sent, starts, strict=True)):
        subtract_into(row, values, start)
        units[index] = unit = _unit_of(row)
        if unit != last_unit:
            scales *= last_unit / unit
            last_unit = unit
        np.rint(np.multiply(row, scales, out=row), out=row)
        sums[index] = np.dot(ones, row[:whole].reshape(-1, SKETCH_BUCKETS))
    sums[:, : size - whole] += rows[:, whole:]
    return gram_matrix(rows) * np.outer(units, units), np.roll(sums, offset, axis=1) * units[:, None]


def _unit_of(block: NDArray[np.float64]) -> float:
    """The power of two by which a block's values become integers of at most 2^18."""
    _, exponent = math.frexp(max(block.max(), -block.min()))
    return math.ldexp(1.0, exponent - MANTISSA_BITS)
