"""The validators' correction of the intercept, which makes the mean prediction match the mean outcome of all rows.

Clipping gives less weight to unusual rows and to persons with many rows, and both tend to have a higher risk. The
calibration sums need no features, so they can afford nearly equal weights.
"""

from math import sqrt

import numpy as np

from bflnode.fl.sums.linalg import Array

from .design import Design
from .scaling import Scaling
from .state import State

MIN_REPEATS = 3.0
"""Standard errors by which the count of persons with several rows must exceed 0 before it is believed."""

ROWS_FACTOR, ROWS_RANGE = 0.13, (3.0, 16.0)
"""A person counts for sqrt(this * information / noise) rows, within the range. More rows trade bias for noise."""

SINGLE_VARIANCE, REPEATED_VARIANCE = 0.02, 0.1
"""The prior variance of the last correction in log-odds, without and with several rows per person."""

INTERIM_VARIANCE = 0.005
"""The same for an earlier round's correction. It is small, so that several rounds average their noise."""

NUMERIC_FRACTION = 0.1
"""The factor on these variances for a numeric target, in squared mean absolute residuals."""

MAX_CORRECTION = 1.0
"""The largest Newton step of one round; the expansion of the loss holds no further."""


def person_rows(repeats: float, precision: float) -> float:
    """`Scales.person_rows`.

    Args:
        repeats: the count of persons with several rows, in standard errors.
        precision: the information about the intercept, which is about the number of events, divided by `Scales.noise`.
    """
    if repeats < MIN_REPEATS:
        return 1.0
    least, most = ROWS_RANGE
    return min(max(sqrt(ROWS_FACTOR * precision), least), most)


def calibrated_offsets(
    design: Design, state: State, factors: Scaling, values: Array, noise: float, *, pending: Array | None = None
) -> Array:
    """The next `State.offsets`: one step of Halley's method, shrunk according to its noise.

    Args:
        design: the task's.
        state: the one for which the sites computed the sums.
        factors: the round's.
        values: the round's sum, which starts with the calibration sums.
        noise: the standard deviation of each value's noise.
        pending: in a gradient round, the intercept's slope. The fit itself corrects that part of the residual.
    """
    if not factors.calibration_residual:
        return state.offsets
    scores, is_numeric = design.scores, design.classes == 1
    residuals = values[:scores] / factors.calibration_residual
    curvatures = np.maximum(values[scores : 2 * scores], 2 * noise) / factors.calibration_curvature
    if design.classes > 2:
        # All classes move at once, and each one's rise lowers the others.
        curvatures = curvatures / np.maximum(1 - state.rates, 1 / design.classes)
    steps = residuals / curvatures
    errors = noise / factors.calibration_residual / curvatures

    if pending is None:
        variance = REPEATED_VARIANCE if state.scales.person_rows > 1 else SINGLE_VARIANCE
    else:
        variance, steps = INTERIM_VARIANCE, steps - pending
    if is_numeric:
        variance *= NUMERIC_FRACTION * state.scales.deviation * state.scales.deviation
    if design.keeps_mean and pending is None:
        # A skewed outcome needs a correction far beyond the prior, so its variance is estimated: empirical Bayes.
        variance = max(variance, float(steps[0] * steps[0] - errors[0] * errors[0]))
    steps = np.clip(steps * (variance / (variance + errors * errors)), -MAX_CORRECTION, MAX_CORRECTION)
    if is_numeric:
        return state.offsets + steps
    # The curvature grows by the factor 1 + (1 - 2 rate) step on the way.
    return state.offsets + steps / (1 + (0.5 - state.rates) * steps)
