"""One sweep of a chain: data augmentation under a multivariate normal model (Schafer, 1997, sections 5.4 and 9.4).

Chained linear regressions of the incomplete columns on all others have the same stationary distribution (Hughes et al.,
2014), but each of their steps needs the previous imputations. Here a sweep needs only the pooled cross-products, so a
site stores nothing between rounds. Only sites run this module.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.ring import Vector

BLOCK_VALUES = 2**20
"""Entries of the rows' conditional covariance matrices that are held at once."""


class RandomStream:
    """Random numbers from SHAKE-256. They depend on no library's generator, and outputs do not reveal the key."""

    def __init__(self, key: bytes) -> None:
        self._key, self._calls = key, 0

    def uniform(self, *shape: int) -> Vector:
        """Numbers strictly between 0 and 1."""
        self._calls += 1
        stream = hashlib.shake_256(b"bflnode imputation" + self._calls.to_bytes(4, "big") + self._key)
        words = np.frombuffer(stream.digest(8 * int(np.prod(shape))), "<u8")
        return np.asarray(((words >> np.uint64(12)) + 0.5) / 2.0**52, np.float64).reshape(shape)

    def normal(self, *shape: int) -> Vector:
        """Standard normal numbers."""
        from scipy.special import ndtri

        return np.asarray(ndtri(self.uniform(*shape)))

    def chi_squared(self, freedoms: Vector) -> Vector:
        """One number for each of the degrees of freedom."""
        from scipy.special import chdtri

        return np.asarray(chdtri(freedoms, self.uniform(len(freedoms))))


@dataclass(frozen=True, slots=True)
class Parameters:
    """The regression of the incomplete columns on the complete ones.

    Attributes:
        slopes: (incomplete, complete).
        root: (incomplete, incomplete); `root @ root.T` is the covariance matrix of the residuals.
    """

    slopes: Vector
    root: Vector


def drawn_parameters(products: Vector, complete: int, freedom: float, stream: RandomStream) -> Parameters:
    """A draw from the posterior distribution under Jeffreys' prior, by Bartlett's decomposition.

    Args:
        products: the pooled cross-products of the complete columns, then the imputed ones.
        complete: the number of complete columns.
        freedom: the residual degrees of freedom.
        stream: must be the same at all sites.
    """
    factor, count = np.linalg.cholesky(products), len(products) - complete
    bartlett = np.tril(stream.normal(count, count), -1)
    bartlett += np.diag(np.sqrt(stream.chi_squared(freedom - np.arange(count, dtype=np.float64))))
    root = np.linalg.solve(bartlett, factor[complete:, complete:].T).T
    whitened = factor[complete:, :complete] + root @ stream.normal(count, complete)
    slopes = np.linalg.solve(factor[:complete, :complete].T, whitened.T).T
    return Parameters(np.asarray(slopes, np.float64), np.asarray(root, np.float64))


class IncompleteTable:
    """A site's columns, (columns, rows), of which `incomplete` has NaN for each missing value."""

    def __init__(self, complete: Vector, incomplete: Vector, *, has_own_intercepts: bool) -> None:
        self._complete, self._incomplete, self._is_missing = complete, incomplete, np.isnan(incomplete)
        # A column without any value keeps the intercept 0. A model with site effects does not depend on that choice.
        self._shifted = np.flatnonzero(~self._is_missing.all(axis=1) & has_own_intercepts)
        lacking, size = np.flatnonzero(self._is_missing.any(axis=0)), max(1, BLOCK_VALUES // len(incomplete) ** 2)
        self._blocks = [
            (rows, *np.unique(self._is_missing[:, rows].T, axis=0, return_inverse=True))
            for rows in (lacking[start : start + size] for start in range(0, len(lacking), size))
        ]

    def imputed(self, parameters: Parameters, stream: RandomStream) -> Vector:
        """The incomplete columns, with a draw for each missing value. `stream` must be the site's secret."""
        precision = np.asarray(np.linalg.inv(parameters.root @ parameters.root.T), np.float64)
        means = parameters.slopes @ self._complete
        if len(self._shifted):
            means[self._shifted] += self._intercepts(self._incomplete - means, precision, stream)[:, None]
        # Correcting an unconditional draw by the regression on its errors gives a conditional draw (Hoffman and
        # Ribak, 1991).
        draws = means + parameters.root @ stream.normal(*means.shape)
        corrections = self._expected(self._incomplete - draws, precision)[0]
        return np.where(self._is_missing, draws + corrections, self._incomplete)

    def _intercepts(self, residuals: Vector, precision: Vector, stream: RandomStream) -> Vector:
        """A draw given the observed values alone: generalised least squares, and its error."""
        (expected, variance), own = self._expected(residuals, precision), self._shifted
        information = (residuals.shape[1] * precision - precision @ variance @ precision)[np.ix_(own, own)]
        score = (precision @ expected.sum(axis=1))[own] + np.linalg.cholesky(information) @ stream.normal(len(own))
        return np.asarray(np.linalg.solve(information, score), np.float64)

    def _expected(self, residuals: Vector, precision: Vector) -> tuple[Vector, Vector]:
        """The residuals with conditional means for missing ones, and the sum of the conditional covariance matrices."""
        expected, variance = np.where(self._is_missing, 0.0, residuals), np.zeros_like(precision)
        for rows, covariances in self._covariances(precision):
            expected[:, rows] -= np.einsum("rij,jr->ir", covariances, precision @ expected[:, rows])
            variance += covariances.sum(axis=0)
        return expected, variance

    def _covariances(self, precision: Vector) -> Iterator[tuple[NDArray[np.intp], Vector]]:
        """Blocks of incomplete rows, each row with the covariance matrix of its missing values given the others."""
        for rows, patterns, codes in self._blocks:
            is_pair = patterns[:, :, None] & patterns[:, None, :]
            inverses = np.linalg.inv(np.where(is_pair, precision, np.eye(len(precision))))
            yield rows, (inverses * is_pair)[codes.ravel()]
