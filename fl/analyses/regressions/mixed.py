"""Solvers for models whose site intercepts are drawn from a normal distribution.

Both likelihoods resemble -m/2 (log x + S/x), where x is the variance of the intercepts plus their sampling variance.
Newton's method overshoots on that function, or points the wrong way. `variance_step` applies it to x² times the
derivative instead, which is linear in x if the sites are equally large.
"""

import math
from dataclasses import replace

import numpy as np

from bflnode.fl.analyses.fitting import CONVERGED, MIN_PIVOT, SITE_VARIANCE, Fit, first_step, iterate
from bflnode.fl.analyses.layout import Layout, Parts, Sums
from bflnode.fl.analyses.likelihoods import Likelihood
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.sums.linalg import SingularError, dot, product, solve, upper, upper_length
from bflnode.fl.sums.ring import Vector

from .generalised import random_intercept
from .sample import Sample, cross_products
from .solvers import Solution, Solver, pooled_matrix, residual_squares, within_range

FIRST_DEVIATION = 0.5
"""The starting SD of the intercepts, on the scale of log odds or log rates."""

FIRST_RATIO = 0.1
"""The starting ratio of the variances between and within sites."""

MAX_SHRINKAGE = 1000
"""A step divides the SD by at most this. At exactly 0 the gradient vanishes, so the SD could not grow again."""

NEGLIGIBLE_DEVIATION = 1e-4
"""Below this SD the second derivative by the variance is rounding error, and a final SD is reported as 0."""

MIN_CURVATURE = 1e-6
"""Keeps the damped information matrix clear of the test for collinearity."""


def variance_step(slope: float, curvature: float, information: float, sites: float) -> float:
    """The change of a variance parameter, from the profile likelihood's slope and observed and expected information.

    It falls back to Fisher scoring where the transformed curvature is implausibly small.
    """
    transformed = curvature - 2 * slope * math.sqrt(2 * information / sites)
    return slope / (transformed if transformed > information / 10 else information)


class RandomIntercepts(Solver):
    """Maximum likelihood for logistic and Poisson models. The last parameter is the SD of the intercepts."""

    @property
    def other_parameters(self) -> int:
        """The SD."""
        return 1

    @property
    def layout(self) -> Layout:
        """With Fisher's information for the variance."""
        return {**super().layout, "variance_information": 1}

    def start(self, terms: list[int]) -> Parts:
        """No effects, and a moderate SD."""
        return {"coefficients": [*[0.0] * len(terms), FIRST_DEVIATION]}

    def statistic(self, state: State, sample: Sample) -> Parts:
        """The site's marginal likelihood."""
        family = self.family
        return self._parts(random_intercept(family.distribution, sample, state["coefficients"], family.offset(state)))

    def advance(self, state: State, sums: Sums, terms: list[int], *, is_last: bool) -> State | Solution:
        """Take a damped Newton step."""
        pooled = self._pooled(state, sums)
        if "variances" in state.arrays:  # the damping changes the variance of the SD, which must not suggest separation
            state = state.updated({"variances": [*state["variances"][:-1], 1 / MIN_CURVATURE]})
        damped = _damped(pooled, state, float(sums["variance_information"][0]))
        result = iterate(state, damped, [*terms, SITE_VARIANCE], is_last=is_last)
        if isinstance(result, State):
            return result
        deviation = abs(float(result.coefficients[-1]))
        size = len(terms) + (deviation > NEGLIGIBLE_DEVIATION)
        try:
            covariance = solve(pooled.information[:size, :size], np.eye(size), absolute=MIN_PIVOT)
        except SingularError as error:
            raise AnalysisError(Status.NOT_CONVERGED, [SITE_VARIANCE]) from error
        fit = Fit(result.coefficients[:-1], covariance[: len(terms), : len(terms)])
        return Solution(fit, {"likelihood": pooled.value, "site_sd": deviation * (size > len(terms))})


def _damped(pooled: Likelihood, state: State, information: float) -> Likelihood:
    """The likelihood with a ridge on the SD's diagonal entry, such that a Newton step follows `variance_step`.

    For a fixed SD the likelihood is concave in the coefficients, so no other entry needs one.
    """
    if pooled.has_underflow or not information > 0:
        return pooled
    matrix, deviation = pooled.information.copy(), float(state["coefficients"][-1])
    try:
        weights = solve(matrix[:-1, :-1], matrix[:-1, -1], absolute=MIN_PIVOT)
    except SingularError:
        return pooled
    slope, explained = float(pooled.gradient[-1]) - dot(weights, pooled.gradient[:-1]), dot(weights, matrix[:-1, -1])
    curvature, variance = float(matrix[-1, -1]) - explained, deviation * deviation
    if slope and variance:
        is_resolved = deviation > NEGLIGIBLE_DEVIATION
        second = (curvature + slope / deviation) / (4 * variance) if is_resolved else information
        change = variance_step(slope / (2 * deviation), second, information, state.number("sites_with_rows"))
        wanted = max(math.sqrt(max(variance + change, 0.0)), deviation / MAX_SHRINKAGE)
        curvature = slope / (wanted - deviation) if wanted != deviation else curvature
    matrix[-1, -1] = explained + max(curvature, MIN_CURVATURE * (1 + explained))
    return replace(pooled, information=matrix)


class RestrictedLikelihood(Solver):
    """REML for the linear model, as lme4 computes it.

    For a ratio r of the variances between and within sites, a site with n rows contributes the cross-products of its
    centred columns and outcome, plus those of their means with the weight n / (1 + n r). Sites also send the first two
    derivatives by r. Validators need only the derivatives of the criterion, and so no logarithm.
    """

    @property
    def layout(self) -> Layout:
        """The cross-products, their two derivatives, and the sums of the weights and of their squares."""
        matrices = dict.fromkeys(("products", "first", "second"), upper_length(self.size + 1))
        return {"underflows": 1, **matrices, "mean_weights": 2}

    def start(self, terms: list[int]) -> Parts:
        """The ratio, and the largest ratio known to be too small."""
        del terms
        return {"ratio": FIRST_RATIO, "low": -1}

    def statistic(self, state: State, sample: Sample) -> Parts:
        """The site's cross-products at the state's ratio."""
        columns, rows = np.vstack([sample.design, sample.outcome - sample.offset]), len(sample.outcome)
        means, weight = columns.mean(axis=1), rows / (1 + rows * state.number("ratio"))
        columns -= means[:, None]
        between = upper(np.outer(means, means))
        parts: Parts = {"products": upper(cross_products(columns, sample.weights)) + weight * between}
        parts |= {"first": -(weight**2) * between, "second": 2 * weight**3 * between}
        return within_range(parts | {"mean_weights": [weight, weight * weight]})

    def advance(self, state: State, sums: Sums, terms: list[int], *, is_last: bool) -> State | Solution:
        """Take a step in the ratio, within the bounds that the earlier slopes give."""
        if sums["underflows"][0]:
            raise AnalysisError(Status.OVERFLOW)
        products = pooled_matrix(sums["products"], len(terms) + 1)
        pooled = Likelihood(-float(products[-1, -1]) / 2, products[:-1, -1], products[:-1, :-1])
        fit, ratio, freedom = first_step(pooled, terms), state.number("ratio"), state.number("rows") - len(terms)
        residual, information = residual_squares(pooled, fit, terms), float(sums["mean_weights"][1]) / 2
        slope, curvature = _derivatives(sums, fit, residual, freedom)
        if slope * slope < CONVERGED * information or (ratio == 0 and slope < 0):
            scale = self.family.outcome_scale
            variance = residual / freedom * scale * scale
            deviations: Parts = {"residual_sd": math.sqrt(variance), "site_sd": math.sqrt(ratio * variance)}
            return Solution(Fit(fit.coefficients * scale, fit.covariance * variance), deviations)
        if is_last:
            raise AnalysisError(Status.NOT_CONVERGED, [SITE_VARIANCE])
        state = state.updated({"low" if slope > 0 else "high": ratio})
        proposed = max(0.0, ratio + variance_step(slope, curvature, information, state.number("sites_with_rows")))
        if "high" in state.arrays and not state.number("low") < proposed < state.number("high"):
            proposed = (max(0.0, state.number("low")) + state.number("high")) / 2
        return state.updated({"ratio": proposed})


def _derivatives(sums: Sums, fit: Fit, residual: float, freedom: float) -> tuple[float, float]:
    """Slope and negative curvature in r of -(sum of log(1 + n r) + log det X'WX + freedom * log residual) / 2."""
    contrast: Vector = np.append(-fit.coefficients, 1.0)
    first, second = (pooled_matrix(sums[name], len(contrast)) for name in ("first", "second"))
    moved, ratios = product(first, contrast), product(fit.covariance, first[:-1, :-1])
    change = dot(contrast, moved) / residual
    bend = dot(contrast, product(second, contrast)) - 2 * dot(moved[:-1], product(fit.covariance, moved[:-1]))
    weights, squared_weights = sums["mean_weights"].tolist()
    slope = weights + dot(fit.covariance, first[:-1, :-1]) + freedom * change
    curvature = dot(fit.covariance, second[:-1, :-1]) - dot(ratios, ratios.T) - squared_weights
    return -slope / 2, (curvature + freedom * (bend / residual - change * change)) / 2
