"""The validators' step in a gradient round: mix all rounds' gradients, update the priors, and take a ridge step.

The bases are orthonormal, so the Hessian is near a multiple of the identity, except for correlated columns. Anderson
acceleration (Anderson 1965; Walker and Ni 2011) makes up for those, and averages the noise of the rounds.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import sqrt

import numpy as np

from bflnode.fl.sums.linalg import Array, dot, ordered_sum, solve

from .calibration import calibrated_offsets
from .design import SCALARS, Design
from .pairs import PAIRING_STEP, with_pairs
from .scaling import Scaling
from .state import MAX_HISTORY, POSITIVE_RANGE, Gradient, Scales, State
from .terms import mean_squares

DRIFT = 0.3
"""The expected relative change of a scale between rounds, and also the least fraction of it that remains."""

NUMERIC_SAMPLING, CLASS_SAMPLING = 1.5, 0.7
"""A slope's sampling variance times the curvature; for a numeric target, in squared mean absolute residuals.
Without it the penalty would vanish with the noise, and small tables would overfit at a large epsilon."""

MIXING_RIDGE = 1e-3
"""The relative increase of the diagonal in Anderson's equations, which keeps similar rounds from cancelling."""

PRIOR_WEIGHT = 4.0
"""In well-determined coefficients: the pull of a term's first variance on its estimate."""

DAMPING, MAX_STEP = 0.7, 1.5
"""The factor on a step, and its largest L2 norm per score. Correlated columns would otherwise overshoot together."""


@dataclass(frozen=True, slots=True)
class Step:
    """A gradient round's outcome.

    Attributes:
        state: for the next round.
        gains: (features of the round,), the change of a coefficient per unit of its value in the round's sum.
    """

    state: State
    gains: Array


def gradient_values(design: Design, state: State, values: Array) -> Array:
    """(features, scores), the scaled gradient in a vector."""
    start = 2 * design.scores + SCALARS
    return values[start : start + state.point.size].reshape(state.point.shape)


def later_step(
    design: Design, state: State, factors: Scaling, values: Array, noise: float, *, sites: int, task_noise: float
) -> Step:
    """The step for the sum of the sites' `later_sums`; the arguments are as for `first_state`."""
    scales = replace(_tracked_scales(design, state, factors, values, noise, sites), noise=task_noise)
    units = 1 / (factors.gradient * scales.curvature)
    error = np.clip((noise * units) * (noise * units), *POSITIVE_RANGE)
    newest = Gradient(state.point, units[:, None] * gradient_values(design, state, values), error)
    history = [*(_extended(state, one, newest) for one in state.history), newest]
    spread = NUMERIC_SAMPLING * scales.deviation * scales.deviation if design.classes == 1 else CLASS_SAMPLING
    sampling = spread / scales.curvature

    pooled_error = 1 / ordered_sum(np.array([1 / gradient.error for gradient in history]))
    weights = _mixing_weights(history, _ridges(state, state.variances, pooled_error + sampling))
    mixed = _mixed(history, weights)
    variances = _updated_variances(state, mixed, sampling)
    ridges = _ridges(state, variances, mixed.error + sampling)
    rates = DAMPING / (1 + DAMPING * ridges)
    step = rates * (mixed.slope - ridges * mixed.point)
    shortening = MAX_STEP / max(sqrt(dot(step, step) / design.scores), MAX_STEP)

    after = replace(
        state,
        steps=state.steps + 1,
        scales=scales,
        offsets=calibrated_offsets(design, state, factors, values, noise, pending=newest.slope[0]),
        variances=variances,
        point=mixed.point + shortening * step,
        history=_shortened(history),
    )
    # A round whose mixing weight is small or negative still informs the later rounds.
    newest_weight = max(float(weights[-1]), 1 / len(history))
    gains = newest_weight * shortening * rates[:, 0] * units
    return Step(with_pairs(after) if after.steps == PAIRING_STEP else after, gains)


def _tracked_scales(design: Design, state: State, factors: Scaling, values: Array, noise: float, sites: int) -> Scales:
    """The scales after a round. A site that came or left is first taken to have the average size."""
    old, growth = state.scales, sites / state.scales.sites
    curvature_sum, person_sum, size_sum = values[2 * design.scores :][:SCALARS].tolist()
    curvature = _tracked(growth * old.curvature, curvature_sum, noise, factors.curvature)
    persons, deviation = growth * old.persons, old.deviation
    if design.classes == 1:
        persons = _tracked(persons, person_sum, noise, factors.persons)
        deviation = _tracked(deviation, size_sum, noise, factors.sizes * persons)
    return replace(old, sites=sites, persons=persons, curvature=curvature, deviation=deviation)


def _tracked(old: float, value: float, noise: float, factor: float) -> float:
    """Move a positive scale towards its measurement `value / factor`, as far as the noise allows."""
    ratio = noise / (factor * DRIFT * old)
    return max(old + (value / factor - old) / (1 + ratio * ratio), DRIFT * old)


def _extended(state: State, earlier: Gradient, newest: Gradient) -> Gradient:
    """An earlier gradient, with the newest values for the pairs that it did not measure; see `with_pairs`."""
    if state.steps != PAIRING_STEP:
        return earlier
    known = state.terms.parts[len(state.terms.columns) - 1].stop
    # The copies share one draw of noise, so each counts for a fraction of a measurement.
    error = (len(state.history) + 1) * newest.error[known:]
    slope = np.concatenate([earlier.slope[:known], newest.slope[known:]])
    return Gradient(earlier.point, slope, np.concatenate([earlier.error[:known], error]))


def _ridges(state: State, variances: Array, errors: Array) -> Array:
    """(features, 1), the penalty of each coefficient, given the variance of its slope. The intercept has none."""
    ridges = errors / state.terms.feature_variances(variances)
    ridges[0] = 0.0
    return ridges[:, None]


def _mixing_weights(history: Sequence[Gradient], ridges: Array) -> Array:
    """The weights that add up to 1 and give the shortest mixture of the penalised gradients.

    Raises:
        SingularError: the products overflow.
    """
    scale = np.sqrt(1 + ridges)
    misses = np.stack([((one.slope - ridges * one.point) / scale).ravel() for one in history], axis=1)
    products = np.array([ordered_sum(misses * miss[:, None]) for miss in misses.T])
    products += np.diag(MIXING_RIDGE * products.diagonal() + POSITIVE_RANGE[0])
    weights = solve(products, np.ones(len(history)), relative=0.0, absolute=0.0)
    normalised: Array = weights / ordered_sum(weights)
    return normalised


def _mixed(history: Sequence[Gradient], weights: Array) -> Gradient:
    """The gradient at the weighted mean of the points, if the gradient is linear between them."""
    weighted = list(zip(weights, history, strict=True))
    return Gradient(
        point=ordered_sum(np.array([weight * one.point for weight, one in weighted])),
        slope=ordered_sum(np.array([weight * one.slope for weight, one in weighted])),
        error=ordered_sum(np.array([weight * weight * one.error for weight, one in weighted])),
    )


def _shortened(history: Sequence[Gradient]) -> tuple[Gradient, ...]:
    """At most `MAX_HISTORY` gradients. The two oldest are averaged, because dropping one would waste its budget."""
    if len(history) <= MAX_HISTORY:
        return tuple(history)
    precisions = np.array([1 / one.error[0] for one in history[:2]])
    return (_mixed(history[:2], precisions / ordered_sum(precisions)), *history[2:])


def _updated_variances(state: State, mixed: Gradient, sampling: float) -> Array:
    """One step of empirical Bayes: each term's squared posterior means per degree of freedom (MacKay 1992)."""
    terms = state.terms
    relative_priors = terms.feature_variances(np.ones(len(state.variances)))
    priors = terms.feature_variances(state.variances)
    signal = priors / (priors + mixed.error + sampling)
    means = signal[:, None] * (mixed.point + mixed.slope)
    explained = terms.term_sums(mean_squares(means) / relative_priors)
    variances: Array = (PRIOR_WEIGHT * state.first_variances + explained) / (PRIOR_WEIGHT + terms.term_sums(signal))
    return variances
