"""The validators' first step: from noisy counts to each column's shares, the base rate and the first scales."""

from math import sqrt

import numpy as np

from bflnode.fl.models.gam import Column, spans
from bflnode.fl.sums.linalg import Array, dot, ordered_sum
from bflnode.fl.sums.newton.step import portable_log

from .calibration import person_rows
from .design import Design
from .scaling import count_factors
from .site_sums import TARGET_RANGE
from .state import MIN_SHARE, Scales, State
from .terms import Terms

EMPTY_CELL, EMPTY_CLASS = 0.2, 0.5
"""Standard errors that are added to the count of every cell and of every class, because noise can hide their rows."""

NUMERIC_VARIANCE, SCORE_VARIANCE = 0.07, 0.28
"""The first prior variance of a term, for a standardised number and for log-odds. Several scores get twice that."""

MEAN_SPREAD = 0.5
"""The prior standard deviation of a numeric target's mean around the schema's centre, in its scales."""

FIRST_DEVIATION = 0.8
"""The mean absolute value of a standard normal variable."""

NUMERIC_WEIGHT, CLASS_WEIGHT = 0.85, 0.625
"""The typical clipping weight of a person, from which the first curvature follows."""


def first_state(design: Design, values: Array, noise: float, *, sites: int, task_noise: float) -> State:
    """The state after the counts.

    Args:
        design: the task's.
        values: the sum of the sites' `first_sums`, with any padding.
        noise: the standard deviation of each value's noise.
        sites: the number of vectors in the sum.
        task_noise: see `Scales.noise`.
    """
    factors = count_factors(design)
    counts = [values[span] / factor for span, factor in zip(spans(design.count_sizes), factors, strict=True)]
    errors = [noise / factor for factor in factors]
    shares = tuple(_shares(*column) for column in zip(design.columns, counts, errors, strict=False))
    terms = Terms(design.columns, shares)

    outcomes = np.maximum(counts[-2], 0.0) + EMPTY_CLASS * errors[-2]
    persons = float(ordered_sum(outcomes))
    rates = outcomes / persons
    point = np.zeros((terms.features, design.scores))
    point[0] = _intercept(design, rates, errors[-2] / persons)
    rates = rates[-design.scores :]
    information = persons if design.classes == 1 else persons * dot(rates, 1 - rates) / design.scores
    scales = Scales(
        sites=sites,
        persons=persons,
        curvature=information * (NUMERIC_WEIGHT if design.classes == 1 else CLASS_WEIGHT),
        deviation=FIRST_DEVIATION,
        noise=task_noise,
        person_rows=person_rows(float(counts[-1][0]) / errors[-1], information / task_noise),
    )
    variance = {1: NUMERIC_VARIANCE, 2: SCORE_VARIANCE}.get(design.classes, 2 * SCORE_VARIANCE)
    variances = np.full(len(design.columns), variance)
    return State(0, scales, terms, rates, np.zeros(design.scores), variances, variances, point)


def _shares(column: Column, counts: Array, error: float) -> Array:
    """Positive shares that add up to 1."""
    estimates = np.maximum(counts, 0.0) + EMPTY_CELL * error
    if not column.has_indicator:
        estimates[-1] = 0.0
    return np.maximum(estimates / ordered_sum(estimates), MIN_SHARE)


def _intercept(design: Design, rates: Array, error: float) -> Array:
    """The scores of the constant model, for rates with this standard error. A mean is shrunk towards the centre."""
    if design.classes == 1:
        mean = TARGET_RANGE * (rates[1:] - rates[:1])
        ratio = TARGET_RANGE * sqrt(2) * error / MEAN_SPREAD
        return mean / (1 + ratio * ratio)
    return portable_log(rates[1:] / rates[0] if design.classes == 2 else rates)
