"""The features of a model: the intercept, each column's basis functions, and their products for each pair."""

from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from bflnode.fl.models.gam import FUNCTIONS, Column, Gam, Pair, spans
from bflnode.fl.sums.linalg import Array, ordered_sum, product

from .bases import Basis, basis

INTERCEPT_VARIANCE = 10.0
"""So wide that the intercept always counts as measurable."""


@dataclass(frozen=True)
class Terms:
    """A term is a column's curve or a pair's surface. Arrays over features start with the intercept.

    Attributes:
        columns: the task's.
        shares: for each column (cells,), the noisy share of persons in each cell.
        pairs: the positions of two columns, the later one first.
    """

    columns: tuple[Column, ...]
    shares: tuple[Array, ...]
    pairs: tuple[tuple[int, int], ...] = ()

    @cached_property
    def bases(self) -> list[Basis]:
        """Each column's basis."""
        return [basis(column, shares) for column, shares in zip(self.columns, self.shares, strict=True)]

    @cached_property
    def priors(self) -> list[Array]:
        """For each term, the relative prior variances of its features. A pair's add up to 1."""
        priors = [one.priors for one in self.bases]
        for first, second in self.pairs:
            products = (priors[first][:FUNCTIONS, None] * priors[second][:FUNCTIONS]).ravel()
            priors.append(products / ordered_sum(products))
        return priors

    @cached_property
    def parts(self) -> list[slice]:
        """The features of each term."""
        return spans([1, *map(len, self.priors)])[1:]

    @property
    def features(self) -> int:
        """Their number, with the intercept."""
        return int(self.parts[-1].stop)

    def pair_bases(self, pair: tuple[int, int]) -> tuple[Array, Array]:
        """The functions (cells, functions) of a pair's columns. Its features are their products, row by row."""
        return self.bases[pair[0]].functions[:, :FUNCTIONS], self.bases[pair[1]].functions[:, :FUNCTIONS]

    def feature_variances(self, variances: Array) -> Array:
        """(features,), the prior variance of each coefficient, given that of each term."""
        scaled = (variance * priors for variance, priors in zip(variances, self.priors, strict=True))
        return np.concatenate([[INTERCEPT_VARIANCE], *scaled])

    def term_sums(self, values: Array) -> Array:
        """Add up an array over features within each term."""
        return np.array([ordered_sum(values[part]) for part in self.parts])

    def model(self, coefficients: Array) -> Gam:
        """The terms with the coefficients (features, scores), without the intercept."""
        blocks = [coefficients[part] for part in self.parts]
        curves = [product(one.functions, block) for one, block in zip(self.bases, blocks, strict=False)]
        pairs = []
        for pair, block in zip(self.pairs, blocks[len(curves) :], strict=True):
            first, second = self.pair_bases(pair)
            pairs.append(Pair(pair, (first, second), block.reshape(first.shape[1], second.shape[1], -1)))
        return Gam(self.columns, curves, pairs, self.shares)

    def squared_norms(self, factors: Array) -> Gam:
        """A model whose one score is the squared norm of a row's features times `factors`, without the intercept."""
        squares = (factors * factors)[:, None]
        curves = [
            product(one.functions * one.functions, squares[part])
            for one, part in zip(self.bases, self.parts, strict=False)
        ]
        pairs = [
            replace(pair, bases=(np.square(pair.bases[0]), np.square(pair.bases[1])))
            for pair in self.model(squares).pairs
        ]
        return Gam(self.columns, curves, pairs)


def mean_squares(coefficients: Array) -> Array:
    """(features,), the mean over the scores of the squares of (features, scores)."""
    squares = (coefficients * coefficients).T
    return ordered_sum(squares) / len(squares)
