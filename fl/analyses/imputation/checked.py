"""Multiple imputation from version 3 on, which pools only draws from the limiting distribution.

If all incomplete rows lack the same columns, the complete rows determine that distribution. Round 2 then sums their
cross-products, as `mice` does, and the fits follow at once. Subtracted from round 1, these sums give those of the
incomplete rows, so every site first checks both sets of rows. Otherwise the chains sweep until they have converged.
"""

import numpy as np

from bflnode.fl.analyses.layout import Layout, Parts, Sums, as_counts
from bflnode.fl.analyses.limits import MAX_LEVERAGE, MIN_CELL
from bflnode.fl.analyses.state import AnalysisError, ObjectionError, State, Status
from bflnode.fl.formulas.analysis_registry import IMPUTATION_SWEEPS
from bflnode.fl.sums.linalg import ordered_sum
from bflnode.fl.sums.ring import Vector

from .convergence import has_converged, lag_moments, monitored_parameters
from .regression import PREDICTORS, PRODUCTS, ImputedRegression

DIRECT_SWEEPS = 2
"""The rounds before the fits, if the imputation model is fitted to the complete rows."""

MAX_SWEEPS = 8 * IMPUTATION_SWEEPS
"""The sweeps double after each failed test. This many suffice up to about 95 % of missing information."""

BURN_IN = 5
"""Sweeps that the first test ignores, because fast components would hide a slow one."""

FIT_ROUNDS = 10
"""Further sweeps leave this many of the task's rounds for the fits."""


class CheckedImputation(ImputedRegression):
    """A regression whose imputation model is fitted to the complete rows, or tested for convergence."""

    def layout(self, rounds: int) -> Layout:
        """Round 1 also counts the sites with incomplete rows, and those that need the chains."""
        return {**super().layout(rounds), **({"site_checks": 2} if rounds == 1 else {})}

    def mean_filled(self, design: Vector) -> Vector:
        """Without site effects a missing value is the schema's centre, or subtraction would give the sites' means."""
        return super().mean_filled(design) if self.family.has_own_baseline else np.where(np.isnan(design), 0.0, design)

    def _sweeps(self, state: State) -> int:
        return int(state.number("sweeps")) if "sweeps" in state.arrays else IMPUTATION_SWEEPS

    def _site_checks(self, state: State, variables: Vector) -> Parts:
        return {"site_checks": [bool(np.isnan(variables).any()), not self._may_separate(state, variables)]}

    def _may_separate(self, state: State, variables: Vector) -> bool:
        """Whether the site's complete and incomplete rows each pass the disclosure checks by themselves.

        Other sites' rows can only lower a leverage, so no pooled sum is needed.
        """
        is_missing = np.isnan(variables)
        is_incomplete = is_missing.any(axis=0)
        if (is_missing.sum(axis=0)[is_incomplete] != len(self.missingness.incomplete(state))).any():
            return False
        tables = (variables[:, ~is_incomplete], variables[~is_missing.any(axis=1)][:, is_incomplete])
        least, limit = max(MIN_CELL, state.min_cell), min(MAX_LEVERAGE, state.max_leverage)
        return all(one.shape[1] >= least and _largest_leverage(one) < limit for one in tables if one.size)

    def _sweep_products(self, state: State, variables: Vector) -> list[Vector]:
        if self._sweeps(state) != DIRECT_SWEEPS:
            return super()._sweep_products(state, variables)
        if not self._may_separate(state, variables):
            raise ObjectionError("the sums of its complete rows are expected, but they fail this site's checks")
        complete = variables[state[PREDICTORS].astype(np.intp)][:, ~np.isnan(variables).any(axis=0)]
        return [self._products(complete)] if complete.size else []

    def _model_rows(self, state: State) -> float:
        if self._sweeps(state) != DIRECT_SWEEPS:
            return super()._model_rows(state)
        column = self.missingness.incomplete(state)[0]
        intercepts = self.family.has_own_baseline * state["observing_sites"][column]
        return float(state.number("informative_rows") - state["missing"][column] - intercepts)

    def _after_first_sweep(self, state: State, sums: Sums, packed: Vector) -> State:
        incomplete_sites, declining_sites = as_counts(sums["site_checks"])
        is_direct = incomplete_sites >= self.task.min_sites and not declining_sites
        state = super()._after_first_sweep(state, sums, packed)
        return state.updated({"sweeps": DIRECT_SWEEPS if is_direct else IMPUTATION_SWEEPS})

    def _after_sweep(self, state: State, chains: Vector) -> State:
        sweeps = self._sweeps(state)
        state = super()._after_sweep(state, chains[:1] if sweeps == DIRECT_SWEEPS else chains)
        return self._monitored(state, sweeps) if state.rounds >= BURN_IN else state

    def _monitored(self, state: State, sweeps: int) -> State:
        """Record a sweep. After the last planned one, test the chains; raises `AnalysisError`."""
        incomplete = self.missingness.incomplete(state)
        each = [monitored_parameters(one, len(incomplete)) for one in state[PRODUCTS].reshape(self.imputations, -1)]
        values, variances = np.array(each).reshape(self.imputations, 2, -1).swapaxes(0, 1)
        moments = np.zeros((4, values.shape[1]))
        if state.rounds > BURN_IN:
            latest = lag_moments(state["monitored"].reshape(values.shape), values)
            moments = state["lag_moments"].reshape(moments.shape) + latest
        state = state.updated({"monitored": values, "lag_moments": moments})
        if state.rounds < sweeps:
            return state
        steps = sweeps - BURN_IN if sweeps == IMPUTATION_SWEEPS else sweeps // 2
        variances = ordered_sum(variances) / self.imputations / self._model_rows(state)
        verdicts = has_converged(moments, variances, steps=steps, sweeps=sweeps).reshape(len(incomplete), -1)
        if verdicts.all():
            return state.updated({"monitored": (), "lag_moments": ()})
        if 2 * sweeps > min(MAX_SWEEPS, self.task.rounds - FIT_ROUNDS):
            raise AnalysisError(Status.SLOW_IMPUTATION, np.array(incomplete)[~verdicts.all(axis=1)])
        return state.updated({"sweeps": 2 * sweeps, "lag_moments": np.zeros_like(moments)})

    def _pooled(self, state: State, fits: list[State]) -> Parts:
        return super()._pooled(state, fits) | {"sweeps": state["sweeps"]}


def _largest_leverage(table: Vector) -> float:
    """The largest hat value of a (variables, rows) table with an intercept."""
    varying = table[np.ptp(table, axis=1) > 0]
    standardised = (varying - varying.mean(axis=1, keepdims=True)) / varying.std(axis=1, keepdims=True)
    _, sizes, directions = np.linalg.svd(np.vstack([np.ones(table.shape[1]), standardised]), full_matrices=False)
    return float(np.square(directions[sizes > 1e-12 * sizes[0]]).sum(axis=0).max())
