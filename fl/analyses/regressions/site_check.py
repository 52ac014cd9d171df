"""Counts the sites whose outcome contradicts a pooled logistic regression, from version 4 on.

Each site tests its calibration slope: the coefficient of the pooled linear predictor in a model with the site's own
intercept. It is near 1 at a usual site, 0 after a wrong join, and negative with a reversed outcome. The site adds 0 or
1 to the masked sum in one round near the optimum. The count never enters the fit.
"""

import math
from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from bflnode.fl.analyses.layout import Parts, Sums, as_counts
from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.state import State
from bflnode.fl.sums.ring import Vector

from .families import Family
from .generalised import fixed_intercept
from .persons import varying_persons
from .sample import Request, Sample
from .solvers import Solution

CONTRADICTING = "contradicting_sites"
"""The name of the count, in a round's sums and in the state."""

_DUE = "checks_sites"
"""Marks the states from that of the round in which sites send their verdicts."""

CRITICAL_Z = 3.09
"""The normal quantile of a one-sided test at the level 0.001."""

WEAK_SLOPE = 0.5
"""A slope below this is nearer to no association than to the pooled model."""

NEAR_ERRORS = 1.0
"""After a Newton step of fewer standard errors, the coefficients are close enough to the estimates for the test."""


def is_due(state: State) -> bool:
    """Whether sites send their verdicts in the round that starts from this state."""
    return _DUE in state.arrays and CONTRADICTING not in state.arrays


def site_verdict(family: Family, state: State, sample: Sample) -> Parts:
    """1 if the slope is significantly negative; or below `WEAK_SLOPE`, significantly below 1, and not above 0.

    A site with few persons in one class sends 0, since its verdict could depend on one person's outcome.
    """
    if varying_persons(sample.outcome, sample.persons) < max(MIN_CELL, state.min_cell):
        return {CONTRADICTING: 0}
    predictor = state["coefficients"][: len(sample.design)] @ sample.design
    at_zero, at_weak, at_one = (_score_test(family, sample, predictor, slope) for slope in (0.0, WEAK_SLOPE, 1.0))
    is_unrelated = at_weak < 0 and at_one < -CRITICAL_Z and at_zero < CRITICAL_Z
    return {CONTRADICTING: int(at_zero < -CRITICAL_Z or is_unrelated)}


def _score_test(family: Family, sample: Sample, predictor: Vector, slope: float) -> float:
    """Rao's z, which is negative if the site's slope is below `slope`. It needs no fit, so separation is harmless.

    With weights or several rows per person, the variance is the sum of the persons' squared scores.
    """
    spread = float(predictor.std())
    if not spread > 1e-9:  # only the site's intercept varies
        return 0.0
    own = replace(sample, design=(predictor - predictor.mean())[None] / spread)
    request = Request(scores=family.is_weighted or family.is_robust)
    found = fixed_intercept(family.distribution, own, np.array([slope * spread]), None, request)
    variance = float((found.likelihood.information if found.squared_scores is None else found.squared_scores)[0, 0])
    return float(found.likelihood.gradient[0]) / math.sqrt(variance) if variance > 0 else 0.0


def with_count(state: State, sums: Sums) -> State:
    """The state with the count, if this round has summed it."""
    return state.updated({CONTRADICTING: as_counts(sums[CONTRADICTING])}) if is_due(state) else state


def scheduled(before: State, result: State | Solution, *, is_last: bool) -> State | Solution:
    """Ask for the verdicts once a step has moved no coefficient by `NEAR_ERRORS`.

    A fit that converges sooner repeats its last round, which gives the same solution.
    """
    if _DUE in before.arrays or is_last:
        return result
    if isinstance(result, Solution):
        return before.updated({_DUE: 1})
    is_near = bool((np.abs(result["step"]) < NEAR_ERRORS * np.sqrt(result["variances"])).all())
    return result.updated({_DUE: 1}) if is_near else result


def site_check_notes(state: State) -> Iterator[Note]:
    """The notes of a finished regression whose family has the check."""
    if CONTRADICTING not in state.arrays:
        yield note(
            "no-site-check",
            "No site has tested whether its outcome contradicts this model: that check does not run with "
            "imputations, or if the fit uses its last round.",
        )
    elif count := int(state.number(CONTRADICTING)):
        yield note(
            "contradicting-sites",
            f"Warning: at {count} of {state.sites} sites the outcome contradicts the pooled model: it is reversed, or "
            "unrelated to the model's predictions. The estimates include all sites, and may be badly biased. "
            "`bflnode health` tells each site's operator whether that site is meant. If one site has most of the "
            "rows, its data may be the wrong one, so all sites should check the coding of their outcome. "
            "`per_site = true` in a plan shows each site's estimates, with its consent.",
        )
