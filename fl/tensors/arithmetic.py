"""The mean of models, the same bytes on every machine with IEEE 754 arithmetic.

Whoever aggregates and whoever checks an aggregation (level 2) call this. Which models belong together and what
weights they have is decided on chain.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .weights import Tensor, Tensors

CHUNK_ELEMENTS = 64 * 1024
"""Elements worked on at a time: the float64 sums stay in the processor's cache (4 times faster for ResNet-18)."""

MAX_TOTAL_WEIGHT = 2**53
"""Up to here a sum of weights is exact in float64; 256 clients on chain have 2**40 samples each at most."""

_FEW_ROWS = 12
"""Up to here, matrix-vector products are up to twice as fast as a matrix product, which first copies its operands."""

_LARGEST = np.finfo(np.float32).max

STATISTICS = (".running_mean", ".running_var")
"""How the names of BatchNorm's statistics end."""


def mean(models: Sequence[Tensors], weights: Sequence[int]) -> dict[str, Tensor]:
    """The weighted mean of models (FedAvg, McMahan et al. 2017), bit for bit defined.

    Each float element is `float32(sum_i w_i * float64(x_i) / sum_i w_i)`: one product, one sum at a time, in the
    order of the models; each step and the final division round to nearest even. Integers (BatchNorm's counters) are the
    floor of the exact mean. Permuting the models may change last bits: the caller fixes the order, by key.

    Args:
        models: tensors by name, at least one model, all with the same names and shapes.
        weights: one positive integer a model; all 1 for the papers' unweighted mean.

    Raises:
        ValueError: no models, or weights that don't fit.
    """
    if not 1 <= len(models) == len(weights):
        raise ValueError(f"{len(models)} models with {len(weights)} weights: give one each, for at least one model")
    if min(weights) < 1 or sum(weights) > MAX_TOTAL_WEIGHT:
        raise ValueError(
            f"weights have a minimum of {min(weights)} and add up to {sum(weights)}: each must be at least 1, and the "
            f"sum at most {MAX_TOTAL_WEIGHT}"
        )
    means: dict[str, Tensor] = {}
    for name, first in models[0].items():
        tensors = [model[name].reshape(-1) for model in models]
        combine = _float_mean if first.dtype == np.float32 else _integer_mean
        means[name] = combine(tensors, weights).reshape(first.shape)
    return means


def moved(base: Tensors, target: Tensors, factor: float) -> dict[str, Tensor]:
    """`base + factor (target - base)` for floats, in float64, rounded once; what isn't in the base stays as it is."""
    return {
        name: tensor
        if tensor.dtype != np.float32 or name not in base
        else shifted(base[name], factor, tensor, base[name])
        for name, tensor in target.items()
    }


def shifted(start: Tensor, factor: float, end: Tensor, origin: Tensor) -> NDArray[np.float32]:
    """`start + factor (end - origin)` in float64, `rounded` once."""
    if end.size <= CHUNK_ELEMENTS or not start.shape == end.shape == origin.shape:
        return _shifted_chunk(start, factor, end, origin)
    starts, ends, origins = start.reshape(-1), end.reshape(-1), origin.reshape(-1)
    result = np.empty(end.size, dtype=np.float32)
    for first in range(0, end.size, CHUNK_ELEMENTS):
        chunk = slice(first, first + CHUNK_ELEMENTS)
        piece = origins[chunk]
        result[chunk] = _shifted_chunk(piece if start is origin else starts[chunk], factor, ends[chunk], piece)
    return result.reshape(end.shape)


def _shifted_chunk(start: Tensor, factor: float, end: Tensor, origin: Tensor) -> NDArray[np.float32]:
    wide = origin.astype(np.float64)
    values = end.astype(np.float64)
    values -= wide
    values *= factor
    values += wide if start is origin else start
    return rounded(values)


def statistics_among(names: Iterable[str], declared: Collection[str] | None = None) -> frozenset[str]:
    """The tensors that are statistics: those that a model declares, or else BatchNorm's by their names."""
    return frozenset((name for name in names if name.endswith(STATISTICS)) if declared is None else declared)


def stepped(
    base: Tensors, target: Tensors, factor: float, statistics: Collection[str] | None = None
) -> dict[str, Tensor]:
    """A server's step: `moved`, but for BatchNorm's statistics, which are the target's.

    Beyond the target a variance can be negative, and a model with one predicts nothing.
    """
    kept = statistics_among(base, statistics)
    return moved({name: base[name] for name in base if name not in kept}, target, factor)


def by_chunks(models: Sequence[Tensors], combine: Callable[[Sequence[Tensor]], Tensor]) -> dict[str, Tensor]:
    """Combine models of the same names and shapes element by element, a chunk of a tensor at a time.

    Args:
        models: at least one.
        combine: given flat tensors of the same length, one a model, returns one of that length and type, each element
            of which depends on the elements at its place alone: then the size of chunks changes nothing.
    """
    result: dict[str, Tensor] = {}
    for name, first in models[0].items():
        flat = [model[name].reshape(-1) for model in models]
        combined: NDArray[Any] = np.empty(first.size, dtype=first.dtype)
        for start in range(0, first.size, CHUNK_ELEMENTS):
            chunk = slice(start, start + CHUNK_ELEMENTS)
            combined[chunk] = combine([tensor[chunk] for tensor in flat])
        result[name] = combined.reshape(first.shape)
    return result


def gram_matrix(rows: NDArray[np.float64]) -> NDArray[np.float64]:
    """The inner products of all pairs of rows, summed in BLAS's order.

    `np.dot` releases the GIL. The operator `@` keeps it if the result is small, however long the rows are.
    """
    if len(rows) > _FEW_ROWS:
        return np.asarray(np.dot(rows, rows.T))
    products = np.empty((len(rows), len(rows)))
    for index, row in enumerate(rows):
        products[index, : index + 1] = products[: index + 1, index] = np.dot(rows[: index + 1], row)
    return products


def rounded(values: NDArray[np.float64]) -> NDArray[np.float32]:
    """Values as float32; what it can't hold becomes the largest number that it can: models must stay finite."""
    with np.errstate(over="ignore"):
        result = np.asarray(values).astype(np.float32)
    return result if np.isfinite(result).all() else np.clip(result, -_LARGEST, _LARGEST)


def saturated(values: NDArray[Any]) -> NDArray[np.float32]:
    """Like `rounded`, but an infinity stays: it is a mistake, where a finite value was only too large."""
    return np.where(np.isinf(values), values, rounded(values)).astype(np.float32, copy=False)


def _float_mean(tensors: Sequence[Tensor], weights: Sequence[int]) -> NDArray[np.float32]:
    """Mean of flat float tensors; only elementwise operations, whose results no chunk size can change."""
    mean = np.empty(len(tensors[0]), dtype=np.float32)
    total = np.float64(sum(weights))
    for start in range(0, len(mean), CHUNK_ELEMENTS):
        chunk = slice(start, start + CHUNK_ELEMENTS)
        accumulated = np.zeros(len(mean[chunk]), dtype=np.float64)
        for tensor, weight in zip(tensors, weights, strict=True):
            term = tensor[chunk].astype(np.float64)
            if weight != 1:
                term *= weight
            accumulated += term
        accumulated /= total
        mean[chunk] = accumulated
    return mean


def _integer_mean(tensors: Sequence[Tensor], weights: Sequence[int]) -> NDArray[np.int64]:
    """Floor of the mean of flat integer tensors, in Python's integers: hostile counters can't overflow them."""
    total = sum(weights)
    columns = zip(*(tensor.tolist() for tensor in tensors), strict=True)
    return np.array(
        [sum(value * weight for value, weight in zip(column, weights, strict=True)) // total for column in columns],
        dtype=np.int64,
    )
