"""The validators' half of a regression: Newton's method with step halving, and the diagnosis of failures."""

from dataclasses import dataclass

import numpy as np

from bflnode.fl.sums.linalg import SingularError, cholesky, dot, product, solve, solve_factored
from bflnode.fl.sums.ring import Vector

from .likelihoods import Likelihood
from .state import AnalysisError, State, Status

CONVERGED = 1e-12
"""The squared Newton decrement below which no coefficient moves by a millionth of its standard error."""

FLAT = 1e-4
"""A squared Newton decrement at which the variances of a finite optimum have stopped changing."""

DIVERGING = 1.5
"""Under separation, each step multiplies a variance by about e. This much counts as still growing."""

ROUNDING = 1e-10
"""A relative fall of the log-likelihood that is only rounding error."""

MIN_PIVOT = 1e-8
"""A million times the resolution of the sums, so that estimates have six correct digits."""

MAX_DEPENDENCIES = 20
"""Linear dependencies that one failure reports; each costs a factorisation."""

END_OF_GROUP = -1
"""Follows each group of collinear terms in a failure."""

BASELINE, SITE_VARIANCE = -2, -3
"""Stand in a failure for parameters that are not terms: a baseline hazard, and the variance of random intercepts."""

OUTCOME = -4
"""Stands in a failure for the outcome."""


@dataclass(frozen=True, slots=True)
class Fit:
    """Estimates and their covariance matrix, in schema-scaled units."""

    coefficients: Vector
    covariance: Vector


def first_step(likelihood: Likelihood, terms: list[int]) -> Fit:
    """The Newton step from zero, which solves least squares.

    Raises:
        AnalysisError: some of `terms` are collinear.
    """
    try:
        return _newton_step(likelihood)
    except SingularError as error:
        groups = _dependencies(likelihood.information)
        culprits = [term for group in groups for term in (*(terms[index] for index in group), END_OF_GROUP)]
        raise AnalysisError(Status.COLLINEAR, culprits) from error


def iterate(
    state: State, likelihood: Likelihood, terms: list[int], *, is_last: bool, is_first_version: bool = False
) -> State | Fit:
    """The fit if it has converged, or else the state with the next coefficients to evaluate.

    Args:
        state: has the `coefficients` at which the sites evaluated the likelihood, and the `step` that led there.
        likelihood: summed over the sites.
        terms: the fitted terms, to name them in a failure.
        is_last: the task has no further round.
        is_first_version: reproduce version 1, which never converges on a positive log-likelihood.

    Raises:
        AnalysisError: collinearity, separation, or no convergence.
    """
    if "step" not in state.arrays:
        step = first_step(likelihood, terms)
        state = state.updated({"first_variances": step.covariance.diagonal(), "null_likelihood": likelihood.value})
        state = _accept(state, likelihood, step)
    elif likelihood.has_underflow or likelihood.value < _lowest_accepted(state, is_first_version):
        state = state.updated({"coefficients": state["coefficients"] - state["step"] / 2, "step": state["step"] / 2})
    else:
        try:
            step = _newton_step(likelihood)
        except SingularError as error:
            raise AnalysisError(Status.SEPARATION, _moving(state, terms)) from error
        decrement = dot(step.coefficients, likelihood.gradient)
        if decrement < FLAT and (step.covariance.diagonal() > DIVERGING * state["variances"]).any():
            raise AnalysisError(Status.SEPARATION, _moving(state, terms))
        if decrement < CONVERGED:
            return Fit(state["coefficients"] + step.coefficients, step.covariance)
        state = _accept(state, likelihood, step)
    if is_last:
        raise AnalysisError(Status.NOT_CONVERGED, _moving(state, terms))
    return state


def _lowest_accepted(state: State, is_first_version: bool) -> float:
    best = state.number("likelihood")
    return best * (1 + ROUNDING if best <= 0 or is_first_version else 1 - ROUNDING) - ROUNDING


def _newton_step(likelihood: Likelihood) -> Fit:
    factor = cholesky(likelihood.information, absolute=MIN_PIVOT)
    return Fit(solve_factored(factor, likelihood.gradient), solve_factored(factor, np.eye(len(factor))))


def _accept(state: State, likelihood: Likelihood, step: Fit) -> State:
    return state.updated(
        {
            "coefficients": state["coefficients"] + step.coefficients,
            "step": step.coefficients,
            "variances": step.covariance.diagonal(),
            "likelihood": likelihood.value,
        }
    )


def _moving(state: State, terms: list[int]) -> list[int]:
    """The terms whose last step, in initial standard errors, was at least a fifth of the largest."""
    sizes = np.abs(state["step"]) / np.sqrt(state["first_variances"])
    return [terms[index] for index in np.flatnonzero(5 * sizes >= sizes.max())]


def _dependencies(information: Vector) -> list[list[int]]:
    """Groups of a redundant column, followed by the earlier columns that determine it."""
    kept = list(range(len(information)))
    groups: list[list[int]] = []
    while len(groups) < MAX_DEPENDENCIES:
        try:
            cholesky(information[np.ix_(kept, kept)], absolute=MIN_PIVOT)
        except SingularError as error:
            earlier, redundant = kept[: error.index], kept.pop(error.index)
            block = information[np.ix_(earlier, earlier)]
            weights = solve(block, information[earlier, redundant], absolute=MIN_PIVOT)
            matters = weights * weights * block.diagonal() > 1e-6 * information[redundant, redundant] + MIN_PIVOT
            groups.append([redundant, *(earlier[index] for index in np.flatnonzero(matters))])
        else:
            break
    return groups


def in_original_units(fit: Fit, centres: Vector, scales: Vector, *, has_intercept: bool) -> tuple[Vector, Vector]:
    """Coefficients and standard errors for unscaled columns. The intercept, if any, is the first term."""
    coefficients, errors = fit.coefficients / scales, np.sqrt(fit.covariance.diagonal()) / scales
    if has_intercept:
        origin = np.concatenate([[1.0], -centres[1:] / scales[1:]])
        coefficients[0] = dot(origin, fit.coefficients)
        errors[0] = np.sqrt(dot(origin, product(fit.covariance, origin)))
    return coefficients, errors
