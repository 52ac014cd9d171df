"""Predicts from one site's training rows whether a linear or spline task will beat training alone."""

from dataclasses import dataclass, replace
from functools import partial
from math import ceil, sqrt
from typing import Literal

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.formulas.additive import numeric_inputs
from bflnode.fl.formulas.basis import Values
from bflnode.fl.scoring.decision_rule import ModelFunction
from bflnode.fl.sums.newton.design import logit_count
from bflnode.fl.sums.newton.engine import spline_inputs, supports
from bflnode.fl.sums.newton.local import local_splines
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.tables.schemas.schema import Schema

from .baseline import boosting_obstacle, fit_linear, sampled, tuned_boosting, validation_folds, validation_losses

MAX_CELLS = 1_000_000
"""As in `baseline`, but a user is waiting."""

CLEAR_LEAD = 0.03
"""The share of the loss by which boosting must lead at one site: the other sites' rows make up for about as much."""

MIN_SIGNAL = 20.0
"""Below this `signal`, noise often cancels the gain from the other sites' rows."""

AMPLE_SIGNAL = 200.0
"""The advised epsilon reaches this: one that only just ends the warning does not help reliably."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """The settings of a task that the rules read. `epsilon` is 0 without noise."""

    has_splines: bool
    sites: int
    epsilon: float
    shares_noise: bool = False


@dataclass(frozen=True, slots=True)
class Doubt:
    """Why a task is unlikely to beat training alone.

    Attributes:
        cause: boosting leads the task's kind of model, or the noise is too strong.
        remedy: the change that removes the cause.
        value: boosting's lead as a share of the loss, or the epsilon that is needed.
    """

    cause: Literal["boosting", "noise"]
    remedy: Literal["splines", "trees", "shared_noise", "epsilon"]
    value: float


@dataclass(frozen=True, slots=True)
class Leads:
    """The share of the validation loss that boosting saves at one site; None where splines do not fit the limit."""

    linear: float
    splines: float | None


def boosting_leads(schema: Schema, train: LabelledData) -> Leads | None:
    """Cross-validate the three kinds of model; None if boosting cannot be validated."""
    if boosting_obstacle(train):
        return None
    folds, splined = validation_folds(sampled(train, MAX_CELLS)), numeric_inputs(schema)
    boosted = tuned_boosting(folds)[1]

    def fit_splines(data: LabelledData) -> ModelFunction:
        return partial(linear_outputs, local_splines(data, splined))

    def lead(losses: Values) -> float:
        """0 unless the lead exceeds its standard error."""
        saved = losses - boosted
        return float(saved.mean() / losses.mean()) if saved.mean() * sqrt(len(saved)) > saved.std() else 0.0

    has_room = splined and supports(spline_inputs(schema), train.classes)
    return Leads(
        lead(validation_losses(fit_linear, folds)), lead(validation_losses(fit_splines, folds)) if has_room else None
    )


def signal(task: Proposal, schema: Schema, train: LabelledData) -> float:
    """Informative rows of all sites per weight, times epsilon squared, if the other sites resemble this one.

    It is proportional to the sampling variance of a site alone, divided by the variance that the noise causes. Spline
    bases do not count: the solver shrinks them where the noise is strong.
    """
    share = 0.5 if train.classes == 1 else max(int(np.min(train.histogram())), 1) / len(train)
    weights = logit_count(train.classes) * schema.features
    sharing = max(task.sites - 1, 1) if task.shares_noise else 1
    return task.sites * unit_count(train) * share * sharing * task.epsilon**2 / weights


def doubt_about(task: Proposal, schema: Schema, train: LabelledData, leads: Leads | None) -> Doubt | None:
    """The main reason against a task, if there is one; `leads` is the result of `boosting_leads`."""

    def is_noisy(other: Proposal) -> bool:
        return other.epsilon > 0 and signal(other, schema, train) < MIN_SIGNAL

    lead = None if leads is None else leads.splines if task.has_splines and leads.splines is not None else leads.linear
    if leads is not None and lead is not None and lead > CLEAR_LEAD:
        is_enough = leads.splines is not None and leads.splines <= CLEAR_LEAD
        return Doubt("boosting", "splines" if is_enough else "trees", lead)
    if not is_noisy(task):
        return None
    needed = ceil(task.epsilon * sqrt(AMPLE_SIGNAL / signal(task, schema, train)))
    if task.sites >= 3 and not is_noisy(replace(task, shares_noise=True)):
        return Doubt("noise", "shared_noise", needed)
    return Doubt("noise", "epsilon", needed)
