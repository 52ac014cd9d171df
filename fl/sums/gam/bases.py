"""Each column's basis functions, which are orthonormal under the noisy shares of its cells. Deterministic."""

from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate
from math import sqrt

import numpy as np

from bflnode.fl.models.gam import CELLS, Column
from bflnode.fl.sums.linalg import Array, dot, ordered_sum

from .budget import MAX_COLUMNS
from .design import WAVES, max_functions

WAVE_PRIOR = 0.6
"""Divided by k², the relative prior variance of wave k. Smooth curves are more likely."""

LEVEL_PRIOR = 1.5
"""The same for the indicator of a level or of a missing value."""

MIN_WAVE_VARIANCE, MIN_LEVEL_VARIANCE = 0.05, 0.0025
"""A function is dropped if no more of its variance remains after the earlier functions are projected out."""

VARIANCE_FLOOR = 1e-9
"""Added before dividing by a variance. Only a constant column's single function comes near it."""


@dataclass(frozen=True, slots=True)
class Basis:
    """The functions of a column's cells. Each has mean 0 and variance 1, and there is at least one.

    Attributes:
        functions: (cells, functions), the smoothest or most frequent first.
        priors: (functions,), the relative prior variance of each function's coefficient.
    """

    functions: Array
    priors: Array


def basis(column: Column, shares: Array) -> Basis:
    """The basis for positive shares (cells,) that add up to 1. The result is shared, so do not change it."""
    return _cached_basis(column, shares.tobytes())


@lru_cache(maxsize=2 * MAX_COLUMNS)
def _cached_basis(column: Column, data: bytes) -> Basis:
    shares = np.frombuffer(data)
    if column.levels:
        found = _orthonormalised(*_level_candidates(column, shares), shares, MIN_LEVEL_VARIANCE)
    else:
        found = _orthonormalised(*_number_candidates(column, shares), shares, MIN_WAVE_VARIANCE)
    if not column.has_indicator:
        # The schema expects no missing value. One that occurs counts as the average row, not as the rarest level.
        found.functions[-1] = 0.0
    return found


def _level_candidates(column: Column, shares: Array) -> tuple[Array, list[float]]:
    """Indicators of the most frequent cells; of two equally frequent ones, the earlier comes first."""
    count = max_functions(column)
    frequent = sorted(range(column.size), key=lambda cell: (-shares[cell], cell))[:count]
    indicators = np.zeros((column.size, count))
    indicators[frequent, range(count)] = 1.0
    return indicators, [LEVEL_PRIOR] * count


def _number_candidates(column: Column, shares: Array) -> tuple[Array, list[float]]:
    """The waves, and the indicator of a missing value, at which each wave takes its mean."""
    known = shares[:CELLS] / ordered_sum(shares[:CELLS])
    candidates = [np.append(wave, dot(known, wave)) for wave in _waves(known)]
    priors = [WAVE_PRIOR / (order * order) for order in range(1, WAVES + 1)]
    if column.has_indicator:
        candidates.insert(2, np.append(np.zeros(CELLS), 1.0))
        priors.insert(2, LEVEL_PRIOR)
    return np.stack(candidates, axis=1), priors


def _waves(known: Array) -> list[Array]:
    """Nearly sqrt(2) cos(k pi rank) for k from 1 to `WAVES`: Chebyshev polynomials of a cubic in place of a cosine.

    Polynomials of the rank itself would resolve the middle of a column worse than its ends.
    """
    ranks = np.array(list(accumulate(known.tolist()))) - known / 2
    position = 1 - 2 * ranks
    cosine = position * (1.5 - 0.5 * position * position)
    waves = [np.full(CELLS, sqrt(2)), sqrt(2) * cosine]
    while len(waves) <= WAVES:
        waves.append(2 * cosine * waves[-1] - waves[-2])
    return waves[1:]


def _orthonormalised(candidates: Array, priors: list[float], shares: Array, min_variance: float) -> Basis:
    """Modified Gram-Schmidt on the columns of `candidates`, after centring them. The first is always kept."""
    remaining = candidates - ordered_sum(shares[:, None] * candidates)
    functions, kept_priors = [], []
    for index, prior in enumerate(priors):
        candidate = remaining[:, index]
        products = ordered_sum((shares * candidate)[:, None] * remaining[:, index:])
        variance = float(products[0]) + VARIANCE_FLOOR
        if index and variance <= min_variance:
            continue
        functions.append(candidate / sqrt(variance))
        kept_priors.append(prior * variance)
        remaining[:, index + 1 :] -= candidate[:, None] * (products[1:] / variance)
    return Basis(np.stack(functions, axis=1), np.array(kept_priors))
