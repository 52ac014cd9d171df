"""The factors by which sites multiply their sums, and by which validators divide them again. Deterministic.

A vector has several blocks, whose shares add up to 1. A block's factor is the square root of its share, divided by the
largest norm that one person can add to it. A person therefore changes the whole vector by an L2 norm of at most 1.
"""

from dataclasses import dataclass
from math import sqrt

import numpy as np

from bflnode.fl.sums.linalg import Array, ordered_sum

from .design import Design
from .state import State

OUTCOME_WEIGHT = 2
"""In the first round, the outcome takes as much of the budget as this many columns."""

CLASS_BOUND = 0.5
"""The clipping bound for classes. Nearly every row exceeds it, so nearly every row uses its whole sensitivity."""

HEADROOM, HEADROOM_RANGE = 0.1, (1.0, 4.0)
"""A numeric target's clipping bound, in mean absolute residuals, is this times sqrt(persons) / noise, in the range."""

SIZE_BOUND, CALIBRATION_BOUND = 3.0, 6.0
"""Mean absolute residuals at which a numeric residual is clipped: to estimate that mean, and to calibrate."""

SIZE_FLOOR, MAX_FLOOR = 0.3, 32.0
"""From version 2, a person may add at least sqrt(persons) / noise scales to the calibration, up to `MAX_FLOOR`. Its
noise is then about three sampling errors. The other bound is at least `SIZE_FLOOR` times that. Otherwise both shrink
towards the typical row's residual, and cut off the rare large amounts that make up a skewed outcome's mean."""

SCALAR_SHARE = 0.04
"""A gradient round's share for the scalars. Their noise only changes step lengths and bounds."""

INTERIM_SHARE = 0.04
"""Its share for the calibration sums if persons have several rows, in case the last round fails."""

CALIBRATION_CURVATURE_SHARE = 0.05
"""The curvature's part of the calibration sums' share. It only scales a correction that is small already."""

ALLOCATION_ITERATIONS = 20
"""Each at least halves the error in the logarithm of the threshold."""


@dataclass(frozen=True, slots=True)
class Scaling:
    """The factors of a later round. A sum whose factor is 0 is not sent.

    Attributes:
        gradient: (features,), the factor on each feature's sum of weighted residuals.
        gradient_norm: the largest L2 norm that a person may add to the scaled gradient.
        curvature: the factor on the weighted curvature.
        persons: the factor on the number of persons.
        sizes: the factor on the absolute residuals.
        calibration_residual: the factor on the calibration's residuals.
        calibration_curvature: the factor on the calibration's curvatures.
    """

    gradient: Array
    gradient_norm: float
    curvature: float
    persons: float
    sizes: float
    calibration_residual: float
    calibration_curvature: float


def count_factors(design: Design) -> list[float]:
    """The factor on each of the first round's blocks, to which a person adds an L2 norm of at most 1."""
    weights = [*[1] * len(design.columns), OUTCOME_WEIGHT, 1]
    total = sum(weights)
    return [sqrt(weight / total) for weight in weights]


def scaling(design: Design, state: State, *, is_last: bool) -> Scaling:
    """The factors for a state. The task's last round spends its whole budget on calibration."""
    scales, is_numeric = state.scales, design.classes == 1
    calibration = 1.0 if is_last else INTERIM_SHARE if scales.person_rows > 1 else 0.0
    scalars = 0.0 if is_last else SCALAR_SHARE
    gradient_norm = sqrt(1 - calibration - scalars)
    bound = _gradient_bound(design, state)
    # A numeric target divides the scalars' share among three sums; classes need only the curvature.
    quarter = sqrt(scalars / 4) if is_numeric else 0.0
    residual_norm, curvature_norm = _row_norms(design, state)
    # A row's curvature is the mean of p (1 - p) over its scores, which is below 1 / classes.
    class_curvature = sqrt(scalars) * max(4, design.classes)
    return Scaling(
        gradient=np.sqrt(_allocation(state, bound)) * (gradient_norm / bound),
        gradient_norm=gradient_norm,
        curvature=quarter if is_numeric else class_curvature,
        persons=quarter,
        sizes=sqrt(2) * quarter / (size_bound(design, state)),
        calibration_residual=sqrt(calibration * (1 - CALIBRATION_CURVATURE_SHARE)) / residual_norm / scales.person_rows,
        calibration_curvature=sqrt(calibration * CALIBRATION_CURVATURE_SHARE) / curvature_norm / scales.person_rows,
    )


def calibration_bound(design: Design, state: State) -> float:
    """The bound on a numeric residual in the calibration sums, in the target's scales. A person has `person_rows`."""
    return max(CALIBRATION_BOUND * state.scales.deviation, _floor(design, state) / state.scales.person_rows)


def size_bound(design: Design, state: State) -> float:
    """The bound on a numeric residual in the sum of absolute residuals, in the target's scales."""
    return max(SIZE_BOUND * state.scales.deviation, SIZE_FLOOR * _floor(design, state))


def _floor(design: Design, state: State) -> float:
    return min(sqrt(state.scales.persons) / state.scales.noise, MAX_FLOOR) if design.keeps_mean else 0.0


def _row_norms(design: Design, state: State) -> tuple[float, float]:
    """The largest L2 norms of one row's residuals and of its curvatures in the calibration sums."""
    if design.classes == 1:
        return calibration_bound(design, state), 1.0
    # With several scores, sum (p (1 - p))² <= max p (1 - p)² * sum p = 4 / 27.
    return (1.0, 0.25) if design.classes == 2 else (sqrt(2), sqrt(4 / 27))


def _gradient_bound(design: Design, state: State) -> float:
    """The clipping bound on a row's residual, if its features have their typical norm."""
    if design.classes > 1:
        return CLASS_BOUND
    scales, (least, most) = state.scales, HEADROOM_RANGE
    return scales.deviation * min(max(HEADROOM * sqrt(scales.persons) / scales.noise, least), most)


def _allocation(state: State, bound: float) -> Array:
    """Each feature's part of the gradient's budget: equal for features that can be measured, and little for others.

    A feature can be measured if its prior variance exceeds a threshold: twice the variance of its noise, if the
    measurable features divide the task's budget. The threshold is the fixed point of that definition.
    """
    variances = state.terms.feature_variances(state.variances)
    deviation = state.scales.noise * bound / state.scales.curvature
    noise = threshold = deviation * deviation
    for _ in range(ALLOCATION_ITERATIONS):
        measurable = float(ordered_sum(variances / (variances + threshold)))
        threshold = sqrt(threshold * 2 * noise * measurable)
    signal = variances / (variances + threshold)
    weights = signal * np.sqrt(signal)
    allocation: Array = weights / ordered_sum(weights)
    return allocation
