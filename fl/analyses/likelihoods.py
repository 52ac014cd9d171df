"""A site's log-likelihood with its gradient and information matrix. Design matrices are (terms, rows)."""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.ring import Vector

from .rows import BLOCK_ROWS

INTERCEPT_STEPS = 200
"""Bound on the search for a site's intercept. It usually takes five steps; bisection alone needs about sixty."""

MIN_LOG_RISK = -600.0
"""Relative hazards below this are raised to it, so that no risk set underflows to 0."""


@dataclass(frozen=True, slots=True)
class Likelihood:
    """A quadratic approximation of a log-likelihood; `has_underflow` marks coefficients too extreme to evaluate."""

    value: float
    gradient: Vector
    information: Vector
    has_underflow: bool = False


def least_squares(design: Vector, target: Vector, *, has_own_intercept: bool) -> Likelihood:
    """-y'y / 2, X'y and X'X. Centring at the site's means eliminates its intercept."""
    means = design.mean(axis=1) if has_own_intercept else np.zeros(len(design))
    target = target - target.mean() if has_own_intercept else target
    return Likelihood(-float(target @ target) / 2, design @ target, _gram(design, np.ones(len(target)), means))


def logistic(design: Vector, outcome: Vector, coefficients: Vector, offset: float | None) -> Likelihood:
    """The binomial likelihood. Without an `offset` the site's intercept is profiled out, which needs both outcomes."""
    logits = coefficients @ design
    logits += _site_intercept(logits, outcome) if offset is None else offset
    log_normaliser = np.logaddexp(0, logits)
    risks, weights = np.exp(logits - log_normaliser), np.exp(logits - 2 * log_normaliser)
    means = design @ weights / weights.sum() if offset is None and weights.any() else np.zeros(len(design))
    residuals = outcome - risks
    gradient = design @ residuals - means * residuals.sum()
    return Likelihood(float((outcome * logits - log_normaliser).sum()), gradient, _gram(design, weights, means))


def cox(design: Vector, event: Vector, time: Vector, coefficients: Vector) -> Likelihood:
    """The partial likelihood of one stratum with Efron's (1977) ties, in O(n log n + n d²). Overwrites `design`.

    Rows must be sorted by descending time, with events last among ties. A risk set is then a prefix of the rows, and so
    is that set without its tied events. Efron's method interpolates between the sums over these two prefixes.
    """
    events = np.flatnonzero(event)
    _, first, ties = np.unique(-time[events], return_index=True, return_counts=True)
    starts, sizes = np.repeat(events[first], ties), np.repeat(ties, ties)
    fractions = (events - starts) / sizes
    last_rows = np.array([starts + sizes - 1, np.maximum(starts - 1, 0)])
    weights = np.array([1 - fractions, fractions * (starts > 0)])
    log_risks = coefficients @ design
    log_risks -= log_risks.max()
    risks = np.exp(np.maximum(log_risks, MIN_LOG_RISK))
    totals = (weights * np.cumsum(risks)[last_rows]).sum(axis=0)
    weights /= totals
    hazards = np.bincount(last_rows.ravel(), weights.ravel(), len(event))
    expected = risks * np.cumsum(hazards[::-1], dtype=np.float64)[::-1]
    gradient = design @ (event - expected)
    # The risk-set means of tied events are combinations of the same two prefix sums. So two vectors per event time give
    # their cross-products: the weights' 2 x 2 Gram matrix is factorised, in units in which it cannot overflow.
    whole, partial = weights * np.repeat(totals[first], ties)
    length = np.sqrt(np.add.reduceat(whole * whole, first))
    shared = np.add.reduceat(whole * partial, first) / length
    rest = np.sqrt(np.maximum(np.add.reduceat(partial * partial, first) - shared * shared, 0))
    factors = np.array([length, shared, rest]) / totals[first]
    information = _cox_information(design, risks, expected, last_rows[:, first], factors)
    log_totals = np.log(totals)
    value = float((log_risks[events] - log_totals).sum())
    return Likelihood(value, gradient, information, bool(log_totals.min() < 0.9 * MIN_LOG_RISK))


def _cox_information(
    design: Vector, risks: Vector, expected: Vector, last_rows: NDArray[np.intp], factors: Vector
) -> Vector:
    """Second moments minus the cross-products of risk-set means, in one pass that leaves prefix sums in `design`.

    `last_rows` is (2, event times), and `factors` is (3, event times).
    """
    information, carried = np.zeros((len(design), len(design))), np.zeros(len(design))
    centres, roots = design[:, :BLOCK_ROWS].mean(axis=1, keepdims=True), np.sqrt(expected)
    with_ties, without_ties = np.ascontiguousarray(last_rows)
    for start in range(0, len(risks), BLOCK_ROWS):
        rows = slice(start, start + BLOCK_ROWS)
        block = design[:, rows] - centres
        weighted = block * roots[rows]
        block *= risks[rows]
        block[:, 0] += carried
        design[:, rows] = np.cumsum(block, axis=1, out=block)
        carried = block[:, -1].copy()
        times = slice(*np.searchsorted(with_ties, (rows.start, rows.stop)))
        length, shared, rest = factors[:, times]
        means = block.take(with_ties[times] - start, axis=1)
        means *= length
        if len(tied := np.flatnonzero(shared)):
            earlier = design[:, without_ties[times][tied]]
            means[:, tied] += earlier * shared[tied]
            earlier *= rest[tied]
            information -= earlier @ earlier.T
        information += weighted @ weighted.T - means @ means.T
    return information


def _gram(design: Vector, weights: Vector, means: Vector) -> Vector:
    """The weighted cross-products around `means`, without a copy of the design matrix."""
    gram, roots = np.zeros((len(design), len(design))), np.sqrt(weights)
    for start in range(0, len(weights), BLOCK_ROWS):
        block = design[:, start : start + BLOCK_ROWS] - means[:, None]
        block *= roots[start : start + BLOCK_ROWS]
        gram += block @ block.T
    return gram


def _site_intercept(logits: Vector, outcome: Vector) -> float:
    """The intercept at which expected and observed events agree: Newton's method, safeguarded by bisection."""
    events = float(outcome.sum())
    log_odds = float(np.log(events / (len(outcome) - events)))
    low, intercept, high = (log_odds - float(value) for value in (logits.max(), logits.mean(), logits.min()))
    for _ in range(INTERCEPT_STEPS):
        risks = (1 + np.tanh((logits + intercept) / 2)) / 2
        excess, slope = float(risks.sum()) - events, float(risks @ (1 - risks))
        if abs(excess) <= 1e-11 * slope or high - low <= 1e-13 * abs(intercept):
            break
        low, high = (low, intercept) if excess > 0 else (intercept, high)
        proposed = intercept - excess / slope if slope else low
        intercept = proposed if low < proposed < high else (low + high) / 2
    return intercept
