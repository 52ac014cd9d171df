"""One iteration of the Newton solver: averages the round's sums with earlier ones, and takes a penalised Newton step.

Validators compare the result, so everything here is the deterministic arithmetic of `linalg`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import sqrt

import numpy as np

from bflnode.fl.sums.linalg import Array, dot, ordered_sum, product, solve_factored

from .curvature import MIN_COUNT, Curvature, estimate_curvature, penalised_factor, shrunk
from .design import Design
from .site_sums import CALIBRATION_CURVATURE, CALIBRATION_RESIDUAL, DEVIATION
from .state import Scales, State

PRIOR_VARIANCE = 0.1
"""Of a coefficient, before the data says more."""

COMMON_WEIGHT, COLUMN_WEIGHT = 3.0, 2.0
"""In well-determined coefficients: the pull of `PRIOR_VARIANCE` on the common variance, and of that on a column's."""

MAX_STEP = 2.0
"""The largest change of a classifier's coefficient in one round: the quadratic model holds no further."""

HEADROOM, HEADROOM_RANGE = 0.4, (0.8, 8.0)
"""The clipping bound rises until the noise is about this fraction of the sampling error, within the range."""

CALIBRATION_ERROR, MAX_CALIBRATION = 0.006, 16.0
"""The same for the calibration sums, whose noise is then about 3 % of the rarer class."""

OFFSET_VARIANCE = 0.002
"""Prior variance of the error that clipping weights cause in the intercept."""

SKEW_VARIANCE, MAX_OFFSET = 0.03, 1.0
"""For a numeric target from version 2, in its scales: the addition to that variance, and the correction that is
allowed however small the typical residual is. Clipping moves the fit of a skewed outcome towards its median."""

RECENCY = 1.1
"""Favours the newest sums over the minimum-variance average, because older ones come from worse coefficients."""

SURPRISE = 2.0
"""Earlier sums are discounted once the squared gradient exceeds its noise by this factor."""


@dataclass(frozen=True, slots=True)
class Step:
    """A round's outcome.

    Attributes:
        state: for the next round.
        coefficients: of the global model, for inputs centred at `state.centre`.
        gains: (logits,), the factor with which the round's gradient entered the step.
        curvatures: of each logit, around the centre that the round's sums used.
        factors: the `penalised_factor` of each logit.
    """

    state: State
    coefficients: Array
    gains: Array
    curvatures: Sequence[Curvature]
    factors: Sequence[Array]


def initial_state(design: Design) -> State:
    """The state before the first successful round: a zero model, and scales from the schema."""
    radius = sqrt(ordered_sum(design.variances + design.mean_variances))
    zeros = np.zeros((design.logits, design.inputs + 1))
    residual, curvature = _typical_row(design, np.full(design.logits, 1 / design.classes))
    return State(
        steps=0,
        scales=Scales(radius, residual, curvature, 1.1, 1.0),
        centre=design.means,
        point=zeros,
        anchor=zeros,
        prior=np.full(design.inputs, PRIOR_VARIANCE),
        sums=np.zeros((design.logits, design.width)),
        noise=np.zeros(design.width),
    )


def first_step(design: Design, state: State, sums: Array, noise: Array, task_noise: float) -> Step:
    """Fit linear discriminant analysis, or least squares, to the sums at the zero model, and set centre and scales.

    Args:
        design: the task's.
        state: the `initial_state`.
        sums: (logits, width).
        noise: (width,), the variances of the noise in `sums`.
        task_noise: standard deviation of the noise in a sum of sensitivity 1 that took the task's whole budget.
    """
    size, is_numeric = design.inputs + 1, design.classes == 1
    pooled = ordered_sum(sums) / design.logits
    shape = estimate_curvature(design, state, pooled, noise / design.logits)
    uniform = 0.0 if is_numeric else 1 / design.classes
    rows = shape.count if is_numeric else shape.count / (uniform * (1 - uniform))
    rates = uniform + sums[:, 0] / rows
    if not is_numeric:
        least = min((0.5 + 1.5 * sqrt(noise[0])) / rows, uniform)
        rates = np.clip(rates, least, 1 - least)
    # At the zero model the Hessian's first row holds the sums of the inputs, which give the gradient at the base rate.
    shift = sums[:, :1] / shape.count
    gradients = sums[:, :size] - shift * pooled[size : 2 * size]
    gradients[:, 0] = 0.0
    gradient_noise = noise[1] + dot(shift, shift) * noise[size + 1] / (design.logits * design.logits)
    counts = rows * (np.ones(1) if is_numeric else rates * (1 - rates) if design.classes == 2 else rates)
    curvatures = [replace(shape, count=float(count)) for count in counts]
    deviation = _deviation(design, sums, noise, shape.count)
    prior = state.prior
    for _ in range(3):
        ridges = _ridges(curvatures, prior, deviation, gradient_noise)
        factors = [penalised_factor(*pair) for pair in zip(curvatures, ridges, strict=True)]
        point = newton_direction(curvatures, factors, gradients)
        prior = _updated_prior(design, curvatures, ridges, point[:, 1:])
    gains = _step_lengths(design, point[:, 1:])
    point = point * gains[:, None]
    spread = np.array([max(dot(slopes, product(shape.covariance, slopes)), 0.0) for slopes in point[:, 1:]])
    if design.classes == 2:
        point[:, 0] = portable_log(rates / (1 - rates)) - (1 - 2 * rates) * spread / 2
    else:
        point[:, 0] = rates if is_numeric else portable_log(rates) - spread / 2
    radius = sqrt(ordered_sum(shape.covariance.diagonal()))
    residual, curvature = _typical_row(design, rates)
    information, task_noise = float(ordered_sum(counts)) / design.logits, task_noise + 1e-9
    scales = Scales(
        radius=radius,
        residual=residual * deviation,
        curvature=curvature,
        headroom=float(np.clip(HEADROOM * sqrt(information) / (task_noise * radius * residual), *HEADROOM_RANGE)),
        calibration=float(np.clip(CALIBRATION_ERROR * information / task_noise, 1.0, MAX_CALIBRATION)),
    )
    after = replace(state, steps=1, scales=scales, centre=state.centre + shape.mean, point=point, prior=prior)
    return Step(after, point, gains, curvatures, factors)


def later_step(design: Design, state: State, sums: Array, noise: Array) -> Step:
    """A Newton step from the running mean of the sums; arguments as for `first_step`."""
    weight = _newest_weight(design, state, sums, noise) if state.steps > 1 else 1.0
    anchor = (1 - weight) * state.anchor + weight * state.point
    sums = (1 - weight) * state.sums + weight * sums
    noise = (1 - weight) * (1 - weight) * state.noise + weight * weight * noise
    curvatures = [estimate_curvature(design, state, row, noise) for row in sums]
    deviation = _deviation(design, sums, noise, curvatures[0].count)
    ridges = _ridges(curvatures, state.prior, deviation, noise[1])
    factors = [penalised_factor(*pair) for pair in zip(curvatures, ridges, strict=True)]
    direction = newton_direction(curvatures, factors, _penalised_gradients(sums, anchor, ridges))
    # The Hessian lacks the blocks between classes; for equally likely classes this factor makes up for them.
    lengths = _step_lengths(design, direction) * (1 - 1 / design.classes if design.classes > 2 else 1.0)
    point = anchor + lengths[:, None] * direction
    if design.classes > 2:
        point = point - ordered_sum(point) / design.logits
    scales = replace(state.scales, residual=deviation) if design.classes == 1 else state.scales
    prior = _updated_prior(design, curvatures, ridges, point[:, 1:])
    coefficients = point.copy()
    coefficients[:, 0] += _calibration_offsets(design, sums, noise, curvatures, deviation)
    after = State(state.steps + 1, scales, state.centre, point, anchor, prior, sums, noise)
    return Step(after, coefficients, weight * lengths, curvatures, factors)


def newton_direction(curvatures: Sequence[Curvature], factors: Sequence[Array], gradients: Array) -> Array:
    """The inverse Hessian times (logits, 1 + inputs) gradients."""
    rows = []
    for curvature, factor, gradient in zip(curvatures, factors, gradients, strict=True):
        slopes = solve_factored(factor, gradient[1:] - gradient[0] * curvature.mean)
        rows.append(np.append(gradient[0] / curvature.count - dot(curvature.mean, slopes), slopes))
    return np.array(rows)


def _newest_weight(design: Design, state: State, sums: Array, noise: Array) -> float:
    """The new sums' weight in the running mean: by precision if noise dominates, otherwise by a secant line search."""
    curvatures = [estimate_curvature(design, state, row, state.noise) for row in state.sums]
    deviation = _deviation(design, state.sums, state.noise, curvatures[0].count)
    ridges = _ridges(curvatures, state.prior, deviation, state.noise[1])
    old, new = _penalised_gradients(state.sums, state.anchor, ridges), _penalised_gradients(sums, state.point, ridges)
    size, step = design.inputs + 1, state.point - state.anchor
    weight, least = 1.0, 0.1
    if noise[1] > 0:
        least = float(RECENCY * state.noise[1] / (RECENCY * state.noise[1] + noise[1]))
        excess = dot(old, old / (noise[:size] + state.noise[:size])) / old.size
        weight = 1 - SURPRISE / max(excess, SURPRISE)
    before, after = dot(old, step), dot(new, step)
    if after < 0 < before:
        weight = min(weight, before / (before - after))
    return max(weight, least)


def _penalised_gradients(sums: Array, coefficients: Array, ridges: Array) -> Array:
    gradients = sums[:, : coefficients.shape[1]].copy()
    if len(gradients) > 1:
        # The classes' gradients add up to 0, apart from noise.
        gradients -= ordered_sum(gradients) / len(gradients)
    gradients[:, 1:] -= ridges * coefficients[:, 1:]
    return gradients


def _information(curvatures: Sequence[Curvature]) -> Array:
    return np.array([one.count * one.covariance.diagonal() for one in curvatures])


def _ridges(curvatures: Sequence[Curvature], prior: Array, deviation: float, noise: float) -> Array:
    """(logits, inputs): the penalty that gives an uncorrelated input's posterior mean, given the gradient's noise."""
    return (deviation * deviation + noise / _information(curvatures)) / prior


def _updated_prior(design: Design, curvatures: Sequence[Curvature], ridges: Array, slopes: Array) -> Array:
    """One empirical Bayes update of each column's prior variance: squared coefficients per degree of freedom."""
    information = _information(curvatures)
    squares, freedom = ordered_sum(slopes * slopes), ordered_sum(information / (information + ridges))
    common = (COMMON_WEIGHT * PRIOR_VARIANCE + ordered_sum(squares)) / (COMMON_WEIGHT + ordered_sum(freedom))
    prior = np.empty(design.inputs)
    for part in design.parts:
        prior[part] = (COLUMN_WEIGHT * common + ordered_sum(squares[part])) / (
            COLUMN_WEIGHT + ordered_sum(freedom[part])
        )
    return prior


def _calibration_offsets(
    design: Design, sums: Array, noise: Array, curvatures: Sequence[Curvature], deviation: float
) -> Array:
    """What the intercepts lack to be calibrated for all rows instead of the weighted rows."""
    weighted = np.array([one.count for one in curvatures])
    counts = np.maximum(sums[:, CALIBRATION_CURVATURE], np.maximum(weighted, MIN_COUNT))
    offsets = sums[:, CALIBRATION_RESIDUAL] / counts - sums[:, 0] / weighted
    variance = OFFSET_VARIANCE * deviation * deviation + noise[0] / (weighted * weighted)
    limit = deviation
    if design.keeps_mean:
        variance, limit = variance + SKEW_VARIANCE, max(deviation, MAX_OFFSET)
    offsets, _ = shrunk(offsets, variance, noise[CALIBRATION_RESIDUAL] / (counts * counts))
    return np.clip(offsets, -limit, limit)


def _step_lengths(design: Design, direction: Array) -> Array:
    if design.classes == 1:
        return np.ones(1)
    lengths: Array = MAX_STEP / np.maximum(np.abs(direction).max(axis=1), MAX_STEP)
    return lengths


def _deviation(design: Design, sums: Array, noise: Array, count: float) -> float:
    """A numeric target's residual standard deviation, from the mean absolute residual and erring upwards; else 1."""
    if design.classes > 1:
        return 1.0
    return float(max(1.25 * (max(sums[0, DEVIATION], 0.0) + np.sqrt(noise[DEVIATION])) / count, 0.01))


def _typical_row(design: Design, rates: Array) -> tuple[float, float]:
    """`Scales.residual` and `Scales.curvature` for a model that predicts about these class rates."""
    if design.classes == 1:
        return 1.0, 1.0
    curvatures = rates * (1 - rates)
    if design.classes == 2:
        # Rows at high risk of a rare outcome have far more curvature than the average row.
        return float(max(rates[0], 1 - rates[0])), sqrt(curvatures[0] / 4)
    return sqrt(1 - 2 * rates.min() + dot(rates, rates)), sqrt(dot(curvatures, curvatures))


def portable_log(values: Array) -> Array:
    """The natural logarithm to about eight digits, from square roots: `numpy.log` differs between CPUs."""
    for _ in range(16):
        values = np.sqrt(values)
    return 131072 * (values - 1) / (values + 1)
