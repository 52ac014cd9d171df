"""Tests whether the chains of data augmentation have converged. Validators run this, in exactly rounded operations.

Near its limit, each parameter of the imputation model is an autoregressive process whose rate is its fraction of
missing information (Schafer, 1997, section 4.4). The rate is estimated from the later sweeps of all chains. With the
drift during those sweeps, it gives the distance that remains to the limit.
"""

import numpy as np

from bflnode.fl.analyses.fitting import MIN_PIVOT
from bflnode.fl.sums.linalg import cholesky, ordered_sum, solve_factored, symmetric
from bflnode.fl.sums.ring import Vector

MAX_BIAS = 0.2
"""The estimated distance from the limit that is accepted, in standard errors."""

MAX_MEMORY = 0.3
"""The accepted correlation of a chain with its start. Its square is the missing part of the variance between chains."""


def monitored_parameters(packed: Vector, incomplete: int) -> Vector:
    """The slopes and residual sum of squares of each incomplete variable's regression on all other variables.

    Args:
        packed: one chain's cross-products, with the incomplete variables last.
        incomplete: the number of those.

    Returns:
        (2, incomplete, variables): the values, and their variances in complete data times the number of rows.
    """
    factor = cholesky(symmetric(packed), absolute=MIN_PIVOT)
    identity = np.eye(len(factor))
    precision = solve_factored(factor, identity)
    residual = 1 / precision.diagonal()[-incomplete:, None]
    slopes = -precision[-incomplete:] * residual
    slope_variances = precision.diagonal() * residual - slopes * slopes
    is_own = identity[-incomplete:] == 1
    return np.array([np.where(is_own, residual, slopes), np.where(is_own, 2 * residual * residual, slope_variances)])


def lag_moments(before: Vector, after: Vector) -> Vector:
    """(4, parameters): the means of x, y, xx and xy over the chains, from (chains, parameters) in successive sweeps."""
    return np.array([ordered_sum(one) for one in (before, after, before * before, before * after)]) / len(before)


def has_converged(moments: Vector, variances: Vector, *, steps: int, sweeps: int) -> Vector:
    """For each parameter, 1 if the chains have reached its limit, and else 0.

    Args:
        moments: the sum of `lag_moments` over the latest sweeps.
        variances: of the parameters' estimates in complete data.
        steps: the number of those sweeps.
        sweeps: the number of all sweeps.
    """
    before, after, squares, products = moments / steps
    spread = squares - before * before
    rate = np.clip((products - before * after) / np.where(spread > 0, spread, np.inf), 0, 1)
    decay, drift = _power(rate, steps), steps * (after - before)
    # The remaining distance is drift * decay / (1 - decay), and missing values divide the variance by 1 - rate.
    is_near = np.abs(drift) * decay * np.sqrt(1 - rate) <= MAX_BIAS * np.sqrt(variances) * (1 - decay)
    return np.asarray(is_near & (_power(rate, sweeps) <= MAX_MEMORY), np.float64)


def _power(base: Vector, exponent: int) -> Vector:
    result = np.ones_like(base)
    for _ in range(exponent):
        result = result * base
    return result
