"""Estimates a usable Hessian from a noisy one, with the deterministic arithmetic of `linalg`.

Each moment is shrunk towards what the schema suggests, as far as the noise warrants. Without noise nothing changes.
"""

from dataclasses import dataclass

import numpy as np

from bflnode.fl.sums.linalg import Array, SingularError, cholesky, ordered_sum, symmetric
from bflnode.fl.sums.ring import SpoiltSumError

from .design import Design
from .site_sums import DEVIATION
from .state import State

CORRELATION_VARIANCE = 0.02
"""Prior variance of the correlation between two inputs."""

SIGNIFICANT = 9.0
"""A squared deviation beyond so many noise variances widens the prior: three standard deviations."""

DAMPING = 1.3
"""Added to the diagonal, in units of the remaining error of the covariance's row."""

MIN_COUNT, MIN_VARIANCE = 0.1, 1e-6
"""Floors for a class without rows and for a constant input."""

REPAIRS = (0.0, 0.1, 0.4, 1.5, 6.0, 500.0)
"""Multiples of the diagonal that are added until a matrix is positive definite. The last makes it dominant."""


@dataclass(frozen=True, slots=True)
class Curvature:
    """One logit's Hessian as weighted moments of the centred inputs.

    Attributes:
        count: the sum of the weights, which is the curvature of the intercept.
        mean: (inputs,).
        covariance: (inputs, inputs).
        damping: (inputs,), added to the diagonal so that errors in `covariance` do not make steps overshoot.
    """

    count: float
    mean: Array
    covariance: Array
    damping: Array


def shrunk(deviation: Array, prior_variance: Array | float, noise: Array) -> tuple[Array, Array]:
    """The posterior mean and variance of noisy deviations from a prior mean, under a heavy-tailed prior."""
    variance = np.maximum(prior_variance, deviation * deviation - SIGNIFICANT * noise)
    kept = variance / (variance + noise)
    return kept * deviation, kept * noise


def estimate_curvature(design: Design, state: State, sums: Array, noise: Array) -> Curvature:
    """From one logit's sums and their noise variances, both (width,)."""
    moments, errors = (symmetric(one[design.inputs + 1 : DEVIATION]) for one in (sums, noise))
    count = float(max(moments[0, 0], 2 * np.sqrt(errors[0, 0]), MIN_COUNT))
    moments, errors = moments / count, errors / (count * count)
    mean, mean_error = shrunk(moments[0, 1:], design.mean_variances * (0.3 if state.steps else 1.0), errors[0, 1:])
    observed, errors = moments[1:, 1:] - mean[:, None] * mean, errors[1:, 1:]
    expected = design.variances
    excess, variance_error = shrunk(observed.diagonal() - expected, expected * expected / 4, errors.diagonal())
    variances = np.maximum(expected + excess, np.sqrt(variance_error) + MIN_VARIANCE)
    largest = variances[:, None] * variances
    covariance, error = shrunk(observed, CORRELATION_VARIANCE * largest, errors)
    covariance = np.clip(covariance, -np.sqrt(largest), np.sqrt(largest))
    np.fill_diagonal(covariance, variances)
    np.fill_diagonal(error, variance_error)
    return Curvature(count, mean, covariance, DAMPING * np.sqrt(ordered_sum(error + mean_error[:, None] * mean_error)))


def penalised_factor(curvature: Curvature, ridge: Array) -> Array:
    """The Cholesky factor of the slopes' damped Hessian plus `ridge`, with the intercept eliminated.

    Raises:
        SpoiltSumError: no repair makes the matrix positive definite.
    """
    added = curvature.count * curvature.damping + ridge
    matrix = curvature.count * curvature.covariance + np.diag(added)
    for repair in REPAIRS:
        try:
            factor = cholesky(matrix + np.diag(repair * matrix.diagonal()), relative=1e-12, absolute=0.0)
        except SingularError:
            continue
        # A true covariance leaves every pivot above what was added. A far smaller pivot would amplify noise.
        if (factor.diagonal() * factor.diagonal() > (added + repair * matrix.diagonal()) / 2).all():
            return factor
    raise SpoiltSumError("the summed Hessian is not positive definite")
