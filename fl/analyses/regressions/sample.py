"""A site's rows as a likelihood reads them, and the sums over rows that all likelihoods share."""

from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.layout import Parts
from bflnode.fl.analyses.likelihoods import Likelihood
from bflnode.fl.analyses.rows import BLOCK_ROWS
from bflnode.fl.sums.ring import Vector


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The input of a likelihood. Arrays are (rows,), and None if the analysis does not use them.

    Survival data is sorted by descending time, with events last among ties.

    Attributes:
        design: (terms, rows), centred and scaled. A likelihood may overwrite it.
        weights: positive; all 1 in an unweighted analysis.
        offset: added to the linear predictor; all 0 without an offset.
        entry: a row is at risk in (entry, time].
        strata: a code for each baseline hazard of the site.
        persons: rows with the same key form one cluster for robust standard errors.
    """

    design: Vector
    outcome: Vector
    weights: Vector
    offset: Vector
    time: Vector
    entry: Vector | None = None
    strata: NDArray[np.integer] | None = None
    persons: NDArray[np.uint64] | None = None


@dataclass(frozen=True, slots=True)
class Evaluation:
    """A site's log-likelihood at some coefficients, with the sums that only the final estimates need.

    Attributes:
        squared_scores: (parameters, parameters), the meat of the sandwich estimator; None unless requested.
        diagnostics: further named sums, if requested.
    """

    likelihood: Likelihood
    squared_scores: Vector | None = None
    diagnostics: Parts = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Request:
    """The optional parts of an `Evaluation` that a round needs."""

    scores: bool = False
    diagnostics: bool = False


def cross_products(design: Vector, weights: Vector) -> Vector:
    """X' diag(weights) X for a (terms, rows) matrix, without a copy of it. Weights may be negative."""
    products, is_negative = np.zeros((len(design), len(design))), weights < 0
    roots = np.sqrt(np.abs(weights))
    for start in range(0, len(weights), BLOCK_ROWS):
        rows = slice(start, start + BLOCK_ROWS)
        block = design[:, rows] * roots[rows]
        products += block @ block.T  # BLAS computes only half of a symmetric product
        if is_negative[rows].any():
            block = block[:, is_negative[rows]]
            products -= 2 * (block @ block.T)
    return products


def squared_scores(scores: Vector, persons: NDArray[np.uint64] | None) -> Vector:
    """The cross-products of (parameters, rows) scores after summing each person's rows (Liang and Zeger, 1986)."""
    if persons is not None:
        clusters = np.unique(persons, return_inverse=True)[1]
        scores = np.array([np.bincount(clusters, row) for row in scores])
    products: Vector = scores @ scores.T
    return products
