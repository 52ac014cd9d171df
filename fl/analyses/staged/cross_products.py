"""The cross-products of a regression's terms, and the leverage of a site's rows in the pooled design.

A row of leverage 1 is alone in some direction of the design, so a sum of the design times another column shows that
row's value. Sites therefore test the categorical terms before they send numeric ones, and all terms before the outcome.

A linear model with site intercepts sends products that are centred at each site, as it does with the outcome. Every
other model sends plain products. No model sends both, because their difference gives the sites' means.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.rows import BLOCK_ROWS, Rows
from bflnode.fl.analyses.state import State
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.linalg import symmetric, upper, upper_length
from bflnode.fl.sums.ring import Vector

PRODUCTS = "cross_products"
"""The array of the state that holds the upper triangle of the latest pooled matrix."""

MIN_EIGENVALUE = 1e-13
"""Of a matrix that is scaled to a unit diagonal. Smaller ones are rounding error."""

RESOLUTION = 1e-10
"""A sum of squares below this is rounding error of the fixed-point sum."""


@dataclass(frozen=True, slots=True)
class Leverage:
    """The largest leverage among a site's rows, and the terms that set that row apart."""

    value: float = 0.0
    terms: tuple[str, ...] = ()


class CrossProducts:
    """The design stages of a regression. In their matrices, a constant precedes the fitted terms."""

    def __init__(self, regression: Regression) -> None:
        self._regression = regression
        self._has_site_effects = regression.family.has_own_baseline
        self._is_centred = self._has_site_effects and regression.family.is_least_squares
        terms = [term for term in regression.terms if term.position is not None]
        factors = {term.group for term in terms if term.is_categorical}
        self.has_numeric_stage = not all(term.is_categorical for term in terms)
        # The one-way counts are the plain cross-products of a single factor.
        is_only_stage = regression.family.is_least_squares and not self.has_numeric_stage
        self.has_categorical_stage = len(factors) > (0 if is_only_stage else 1)
        self.size = upper_length(1 + regression.design.size)

    def site_products(self, state: State, shard: Shard, *, with_numeric: bool) -> Vector:
        """The site's part of the matrix of the categorical terms, or of all terms."""
        design = self._design(self._regression.selection.rows(shard), self._terms(state, with_numeric=with_numeric))
        if self._is_centred and design.shape[1]:
            design -= design.mean(axis=1, keepdims=True)
        products = np.zeros((len(design) + 1, len(design) + 1))
        products[1:, 1:] = design @ design.T
        if not self._is_centred:
            products[0] = [design.shape[1], *design.sum(axis=1)]
        return upper(products)

    def pooled(self, state: State, sums: Vector, *, with_numeric: bool) -> Vector:
        """The used part of a stage's sums."""
        return sums[: upper_length(1 + len(self._terms(state, with_numeric=with_numeric)))]

    def leverage(self, state: State, shard: Shard, *, with_numeric: bool, limit: float = 1.0) -> Leverage:
        """The largest hat value of the site's rows, in a design that also has the site's own intercept, if any.

        A person with several rows has the largest eigenvalue of their block of the hat matrix, if it may reach `limit`.
        """
        indices, products = self._terms(state, with_numeric=with_numeric), symmetric(state[PRODUCTS])
        selected = self._regression.selection.rows(shard)
        is_informative, design = self._regression.is_informative(selected), self._design(selected, indices)
        rows = design.shape[1]
        if not indices or not rows or (self._is_centred and not is_informative):
            return Leverage()
        scatter, centre, group = products[1:, 1:], design.mean(axis=1), float(rows)
        if not self._is_centred:
            total, sums = products[0, 0], products[0, 1:]
            if self._has_site_effects and is_informative and total > rows:
                others = sums - rows * centre
                scatter = scatter - rows * np.outer(centre, centre) - np.outer(others, others) / (total - rows)
            else:
                scatter, centre, group = scatter - np.outer(sums, sums) / total, sums / total, total
        design -= centre[:, None]
        whitening = _whitening(scatter, products.diagonal()[1:])
        blocks = (whitening @ design[:, start : start + BLOCK_ROWS] for start in range(0, rows, BLOCK_ROWS))
        values = np.concatenate([np.square(block).sum(axis=0) for block in blocks])
        row = int(values.argmax())
        value, direction = float(values[row]) + 1 / group, whitening @ design[:, row]
        for own in _suspect_persons(selected, values + 1 / group, limit):
            # An intercept that belongs to one person is never sent.
            constant = np.full(len(own), group**-0.5 if len(own) < group else 0.0)
            vectors, sizes, _ = np.linalg.svd(np.vstack([whitening @ design[:, own], constant]), full_matrices=False)
            if sizes[0] ** 2 > value:
                value, direction = float(sizes[0]) ** 2, vectors[:-1, 0]
        shares = np.abs(whitening.T @ direction) * np.sqrt(np.abs(scatter.diagonal()))
        names = (self._regression.terms[indices[at]].name for at in np.flatnonzero(5 * shares >= shares.max()))
        return Leverage(value, tuple(names))

    def _terms(self, state: State, *, with_numeric: bool) -> list[int]:
        terms = self._regression.terms
        fitted = (
            index for index in self._regression.design.fitted(state["counts"]) if terms[index].position is not None
        )
        return [index for index in fitted if with_numeric or terms[index].is_categorical]

    def _design(self, rows: Rows, indices: list[int]) -> Vector:
        return self._regression.design.matrix(indices, rows)


def _suspect_persons(rows: Rows, hat_values: Vector, limit: float) -> list[NDArray[np.intp]]:
    """The rows of each person whose hat values add up to `limit`. That sum bounds the person's leverage."""
    if rows.persons is None:
        return []
    codes = np.unique(rows.persons, return_inverse=True)[1]
    return [np.flatnonzero(codes == code) for code in np.flatnonzero(np.bincount(codes, hat_values) >= limit)]


def _whitening(scatter: Vector, squares: Vector) -> Vector:
    """W with W'W = the inverse of `scatter`, regularised at the rounding error of the sums of `squares`."""
    scales = np.sqrt(np.abs(squares) + RESOLUTION)
    eigenvalues, vectors = np.linalg.eigh(scatter / np.outer(scales, scales))
    whitening: Vector = vectors.T / np.sqrt(np.maximum(eigenvalues, MIN_EIGENVALUE))[:, None] / scales
    return whitening
