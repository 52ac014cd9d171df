"""Covariate balance under propensity weights, from version 3 on. It shares the weighted regression's rounds.

    round 1   counts by treatment, and sites that have only one treatment
    round 2   by treatment, the plain and the weighted sums of the terms whose counts have passed

The sums cover the rows of the propensity model, which have passed the disclosure checks with these terms. Sums over the
weighted regression's rows could differ from the model's own by a single person.
"""

from typing import Protocol

import numpy as np

from bflnode.fl.analyses.design import Design
from bflnode.fl.analyses.layout import Layout, Parts, Sums, as_counts
from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.analyses.rows import Rows, Selection
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.ring import Vector

from .families import Family
from .persons import person_totals, varying_persons

MAX_WEIGHT_SHARE = 1 / 5
"""Each arm's inverse probability weights sum to about the number of rows. One person may not hold more of that."""

LARGE_SITE = 1 / 20
"""A site with one treatment and this share of the rows can move the estimate noticeably."""


class PropensityModel(Protocol):
    """The logistic regression that gives the weights."""

    design: Design
    family: Family
    selection: Selection


class Balance:
    """The standardised mean differences of a propensity model's terms, before and after weighting.

    Attributes:
        terms: those of the model, with reference levels and without the intercept.
        treats_sites_alike: both models have site effects, or neither.
    """

    def __init__(self, model: PropensityModel, family: Family) -> None:
        self.model, self._family = model, family
        self.terms = [term for term in model.design.terms if term.position is not None]
        self.treats_sites_alike = model.family.has_own_baseline == family.has_own_baseline

    def layout(self, rounds: int) -> Layout:
        """The additional sums after this many rounds."""
        if rounds == 1:
            singles = dict.fromkeys(("one_arm_sites", "large_one_arm_sites", "dominated_sites", "raised_cell"), 1)
            return singles | {"arm_persons": 2, "arm_sites": 2, "arm_varying": 2 * len(self.terms)}
        return {"arm_totals": 2 * 3, "arm_sums": 2 * 3 * len(self.terms)} if rounds == 2 else {}

    def statistic(self, state: State, shard: Shard) -> Parts:
        """A site's counts or sums."""
        fitted = state.inputs[self.model.family.task.name]  # with `by`, it has only one level's rows
        if not self.layout(state.rounds) or not len(rows := fitted.steps.selection.rows(shard)):
            return {}
        weights = 1 / fitted.steps.outcome_probabilities(fitted.state, shard)[rows.indices]
        if state.rounds == 1:
            return self._counts(state, rows, weights, fitted.state.number("rows"))
        if not (shown := self._shown(state)):
            return {}
        values = np.array([self.terms[index].uncentred(rows) - self.terms[index].centre for index in shown])
        values /= np.array([[self.terms[index].scale] for index in shown])
        totals, sums = [], []
        for is_member in (rows.target == 0, rows.target == 1):
            own, own_weights = values[:, is_member], weights[is_member]
            totals.append([len(own_weights), own_weights.sum(), own_weights @ own_weights])
            sums.append([own.sum(axis=1), np.square(own).sum(axis=1), own @ own_weights])
        return {"arm_totals": totals, "arm_sums": sums}

    def advance(self, state: State, sums: Sums) -> State:
        """The state with the counts, or with the differences; raises `AnalysisError`."""
        if state.rounds == 1:
            if sums["large_one_arm_sites"][0] and not self.treats_sites_alike:
                raise AnalysisError(Status.ONE_ARM_SITE)
            return state.updated({name: as_counts(sums[name]) for name in self.layout(1)})
        if state.rounds != 2 or not (shown := self._shown(state)):
            return state
        rows, weights, squared_weights = sums["arm_totals"].reshape(2, 3).T[:, :, None]
        totals, squares, weighted = sums["arm_sums"][: 6 * len(shown)].reshape(2, 3, -1).swapaxes(0, 1)
        means, weighted_means = totals / rows, weighted / weights
        is_numeric = np.array([not self.terms[index].is_categorical for index in shown])
        variances = (squares - totals * means) / (rows - is_numeric)
        deviation = np.sqrt((variances[0] + variances[1]) / 2)
        table = np.array(
            [shown, (means[1] - means[0]) / deviation, (weighted_means[1] - weighted_means[0]) / deviation]
        )
        sizes = np.array([rows, weights * weights / squared_weights])
        return state.updated({"balance": table.T[deviation > 0], "balance_sizes": sizes})

    def published(self, state: State) -> Parts:
        """The arrays that the final state keeps."""
        names = ("one_arm_sites", "large_one_arm_sites", "balance", "balance_sizes")
        counts = state.inputs[self.model.family.task.name].state["counts"]
        present: Parts = {"balance_terms": np.flatnonzero(counts[-len(self.terms) :])}
        return present | {name: state[name] for name in names if name in state.arrays}

    def _counts(self, state: State, rows: Rows, weights: Vector, pooled_rows: float) -> Parts:
        arms = (rows.target == 0, rows.target == 1)
        has_one_arm = not all(arm.any() for arm in arms)
        varying = [
            varying_persons(values[arm], None if rows.persons is None else rows.persons[arm])
            for values in (term.uncentred(rows) for term in self.terms)
            for arm in arms
        ]
        return {
            "one_arm_sites": has_one_arm,
            "large_one_arm_sites": has_one_arm and len(rows) >= LARGE_SITE * pooled_rows,
            "dominated_sites": not person_totals(weights, rows.persons).max() <= MAX_WEIGHT_SHARE * pooled_rows,
            "raised_cell": max(0, state.min_cell - MIN_CELL),
            "arm_persons": [rows.count(arm) for arm in arms],
            "arm_sites": [arm.any() for arm in arms],
            "arm_varying": varying,
        }

    def _shown(self, state: State) -> list[int]:
        """The terms whose sums leave. A small cell withholds its whole column, since the other levels would give it.

        The sum of the owners' increases is at least the largest one, so a raised threshold needs no objection.
        """
        least = max(MIN_CELL + state.number("raised_cell"), state.min_cell)
        if state["arm_persons"].min() < max(ROWS_PER_BIN, least) or state.number("dominated_sites"):
            return []
        # A site that affects no estimate would distort the table, and leaving it out would give its sums.
        is_distorted = self._family.has_own_baseline and state.number("large_one_arm_sites")
        if is_distorted or state["arm_sites"].min() < self._family.task.min_sites:
            return []
        varying = state["arm_varying"].reshape(-1, 2)
        counts = state.inputs[self.model.family.task.name].state["counts"][-len(self.terms) :]
        small = {self.terms[at].group for at in np.flatnonzero((counts > 0) & (varying.min(axis=1) < least))}
        return [at for at, term in enumerate(self.terms) if counts[at] and term.group not in small]
