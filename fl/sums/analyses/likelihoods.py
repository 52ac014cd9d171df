"""A site's log-likelihood with its gradient and information matrix. Design matrices are (terms, rows)."""

from dataclasses import dataclass

import numpy as np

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

    Rows are sorted by descending time, with events last among ties. A risk set is then a prefix of the rows, and so is
    that set without its tied events. Efron's method interpolates between the sums over these two prefixes.
    """
    order = np.lexsort((event, -time))
    for term in design:
        term[:] = term[order] - term.mean()
    event = event[order]
    events = np.flatnonzero(event)
    _, first, ties = np.unique(-time[order[events]], return_index=True, return_counts=True)
    starts, sizes = np.repeat(events[first], ties), np.repeat(ties, ties)
    ends, fractions = starts + sizes, (events - starts) / sizes
    prefix = np.zeros(len(event) + 1)

    def over_risk_sets(values: Vector) -> Vector:
        np.cumsum(values, out=prefix[1:])
        return np.asarray((1 - fractions) * prefix[ends] + fractions * prefix[starts])

    log_risks = coefficients @ design
    log_risks -= log_risks.max()
    risks = np.exp(np.maximum(log_risks, MIN_LOG_RISK))
    totals = over_risk_sets(risks)
    hazards = np.bincount(ends, (1 - fractions) / totals, len(prefix))
    hazards += np.bincount(starts, fractions / totals, len(prefix))
    expected = risks * np.cumsum(hazards[::-1])[::-1][1:]
    gradient, second_moments = design @ (event - expected), _gram(design, expected, np.zeros(len(design)))
    for term in design:
        term[: len(events)] = over_risk_sets(term * risks) / totals
    means, log_totals = design[:, : len(events)], np.log(totals)
    value = float((log_risks[events] - log_totals).sum())
    return Likelihood(value, gradient, second_moments - means @ means.T, bool(log_totals.min() < 0.9 * MIN_LOG_RISK))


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
