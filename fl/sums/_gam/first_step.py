"""The validators' first step: from noisy counts to each column's shares, the base rate and the first scales."""

from math import sqrt

import numpy as np

from bflnode.fl.models._gam import MIDDLES, Column, spans
from bflnode.fl.sums.linalg import Array, dot, ordered_sum
from bflnode.fl.sums.newton_step import _log

from .calibration import person_rows
from .design import Design
from .scaling import count_factors
from .site_sums import TARGET_RANGE
from .state import MIN_SHARE, Scales, State
from .terms import Terms

MIN_PERSONS = 10.0
"""The estimate of the persons is at least this, and at least its own standard error."""

MISSING_SHARE = 0.15
"""The expected missing values per known value, in a column for which the schema has an indicator."""

SURPRISE = 9.0
"""A count whose squared distance from the expected one exceeds this many noise variances is hardly shrunk."""

BALANCING_ITERATIONS = 20
"""Steps that move the positive counts towards the number of persons."""

EMPTY_CELL = 0.2
"""Standard errors that are added to every count, because noise can hide a cell's rows."""

NUMERIC_VARIANCE, SCORE_VARIANCE = 0.07, 0.28
"""The first prior variance of a term, for a standardised number and for log-odds. Several scores get twice that."""

MAX_PRIOR_SUM = 10.0
"""The first variances shrink once the relative priors exceed this sum: many columns do not explain more."""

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
    persons = _persons(counts[:-1], errors[:-1])
    shares = tuple(_shares(*column, persons) for column in zip(design.columns, counts, errors, strict=False))
    terms = Terms(design.columns, shares)

    rates = np.maximum(counts[-2], 0.0) + errors[-2] / 2
    rates = rates / ordered_sum(rates)
    point = np.zeros((terms.features, design.scores))
    point[0] = _intercept(design, rates)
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
    variances = np.full(len(design.columns), _first_variance(design, terms))
    return State(0, scales, terms, rates, np.zeros(design.scores), variances, variances, point)


def _persons(counts: list[Array], errors: list[float]) -> float:
    """Every block of counts adds up to the number of persons; this is the mean of those totals by precision."""
    totals = np.array([ordered_sum(block) for block in counts])
    precisions = np.array([1 / (len(block) * error * error) for block, error in zip(counts, errors, strict=True)])
    precision = float(ordered_sum(precisions))
    return max(dot(precisions, totals) / precision, 1 / sqrt(precision), MIN_PERSONS)


def _shares(column: Column, counts: Array, error: float, persons: float) -> Array:
    """Positive shares that add up to 1: the noisy counts, shrunk towards the counts that the schema suggests."""
    expected = persons * _expected_shares(column)
    excess = counts - expected
    variances = np.maximum(expected * expected, excess * excess - SURPRISE * error * error)
    if not column.has_indicator:
        variances[-1] = 0.0
    gains = variances / (variances + error * error)
    estimates = expected + gains * excess
    for _ in range(BALANCING_ITERATIONS):
        lacking = persons - ordered_sum(np.maximum(estimates, 0.0))
        movable = float(ordered_sum(np.where(estimates > 0, gains, 0.0)))
        estimates = estimates + gains * (lacking / (movable + MIN_SHARE))
    errors = error * np.sqrt(gains)
    floor = EMPTY_CELL * min(1.0, persons / float(ordered_sum(errors))) * errors
    estimates = np.maximum(estimates, 0.0) + floor
    return np.maximum(estimates / ordered_sum(estimates), MIN_SHARE)


def _expected_shares(column: Column) -> Array:
    """Equal shares for levels. A number follows Student's t with four degrees of freedom, in the schema's scale."""
    if column.levels:
        known = np.ones(column.levels)
    else:
        stretch = 2 + np.abs(MIDDLES)  # a cell's width is proportional to its square
        tail = 1 + MIDDLES * MIDDLES / 4
        known = stretch * stretch / (tail * tail * np.sqrt(tail))
    shares = np.append(known / ordered_sum(known), MISSING_SHARE if column.has_indicator else 0.0)
    expected: Array = shares / ordered_sum(shares)
    return expected


def _intercept(design: Design, rates: Array) -> Array:
    if design.classes == 1:
        return TARGET_RANGE * (rates[1:] - rates[:1])
    return _log(rates[1:] / rates[0] if design.classes == 2 else rates)


def _first_variance(design: Design, terms: Terms) -> float:
    variance = {1: NUMERIC_VARIANCE, 2: SCORE_VARIANCE}.get(design.classes, 2 * SCORE_VARIANCE)
    return variance * min(1.0, MAX_PRIOR_SUM / float(ordered_sum(np.concatenate(terms.priors))))
