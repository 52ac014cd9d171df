"""Regression on complete cases: a counting round, and then one round per step of a solver.

`Regression` is common to all types of regression. The package `regressions` has its parts: a `Family` is the outcome
and the likelihood of one type, a `Solver` fits it, and `Disclosure` checks the counts.
"""

from typing import Any, ClassVar

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.formulas.analysis_registry import load
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.linalg import product, upper
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tensors.weights import Tensors

from .curves.kaplan_meier import SurvivalCurves, survival_curves
from .design import Design
from .fitting import Fit, in_original_units
from .layout import Layout, Parts, Sums
from .limits import MAX_TERMS, ROWS_PER_TERM
from .regressions import site_check
from .regressions.balance import MAX_WEIGHT_SHARE, Balance
from .regressions.diagnostics import cox_diagnostics, term_groups
from .regressions.disclosure import Disclosure
from .regressions.families import Family
from .regressions.generalised import linear_predictor
from .regressions.mixed import RandomIntercepts, RestrictedLikelihood
from .regressions.persons import person_totals, weight_unit
from .regressions.sample import Sample
from .regressions.solvers import LeastSquares, Newton, Solution, Solver, within_range
from .rows import Rows, Selection, propensity_task
from .state import AnalysisError, ObjectionError, State, Status
from .survival import KaplanMeier, curves_in


class Regression:
    """The sums of a regression, and the fit that follows from them.

    Attributes:
        depends_on: the name of the analysis that gives its propensity weights, if any.
        balance: the check of those weights; None before version 3.
    """

    ROWS_NEEDED: ClassVar[str] = (
        f"each term needs {ROWS_PER_TERM}: remove columns, especially those with missing values"
    )

    def __init__(self, task: SumTask) -> None:
        self.task, self.selection = task, Selection(task)
        self.schema = self.selection.schema
        self.family: Family = load(task.analysis.family)(task, self.schema)
        self._has_intercept = self.family.has_intercept and not self.family.has_own_baseline
        self.design = Design(self.selection, has_intercept=self._has_intercept)
        self.terms, size = self.design.terms, self.design.size
        if not 0 < size <= MAX_TERMS:
            raise UnsupportedTaskError(f"the regression has {size} terms: select 1 to {MAX_TERMS} with `columns`")
        self.disclosure, self._solver = Disclosure(self.design, self.family), _solver(self.family, size)
        propensity = task.planned.propensity if task.planned else ""
        self.depends_on: tuple[str, ...] = (propensity,) if propensity else ()
        self.balance: Balance | None = None
        if propensity and task.version >= 3:
            self.balance = Balance(Regression(propensity_task(task)), self.family)
        self.survival = self._curves()
        family = self.family
        is_longer = family.is_random or family.needs_totals or (family.is_least_squares and family.is_robust)
        if is_longer and task.rounds < (least := task.analysis.min_rounds + 1):
            raise UnsupportedTaskError(
                f"with its options, the analysis {task.name} needs at least {least} rounds: remove `rounds`, since it "
                "ends as soon as it has a result"
            )

    def layout(self, rounds: int) -> Layout:
        """The layout of a site's sums after this many rounds."""
        own = self._solver.layout if rounds else self.disclosure.layout
        if rounds == 1 and self.family.needs_totals:
            own = {"underflows": 1, **dict.fromkeys(("observed", "exposure"), max(1, self.family.intervals))}
        own = {**own, site_check.CONTRADICTING: 1} if rounds and self.task.checks_sites else own
        own = {**own, **self.balance.layout(rounds)} if self.balance else own
        return {**own, **(self.survival.layout(rounds) if self.survival else {})}

    def counts(self, shard: Shard) -> Parts:
        """One-way counts."""
        rows = self.selection.rows(shard)
        counts = self.disclosure.counts(rows, self.is_informative(rows))
        counts |= self.disclosure.unit_counts(shard, rows)
        return {**counts, **(self.survival.counts(rows) if self.survival else {})}

    def check(self, state: State) -> None:
        """Apply the disclosure checks to the pooled counts; raises `AnalysisError`."""
        self.disclosure.check(state)

    def statistic(self, state: State, _model: Tensors, shard: Shard) -> Parts:
        """The site's sums at the state's coefficients."""
        rows = self.selection.rows(shard, by_time=self.task.analysis.has_curves)
        parts = self.survival.statistic(state, rows, [True] * len(rows.values)) if self.survival else {}
        parts |= self.balance.statistic(state, shard) if self.balance else {}
        if not self.is_informative(rows):
            return parts
        sample = self._sample(state, rows, self._propensity_weights(state, shard, rows) if self.depends_on else None)
        if state.rounds == 1 and self.family.needs_totals:
            return parts | within_range(self.family.totals(sample))
        if site_check.is_due(state):  # before the solver, which overwrites the design matrix
            parts |= site_check.site_verdict(self.family, state, sample)
        return parts | self._solver.statistic(state, sample)

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """Take a step of the solver; raises `AnalysisError`."""
        fitted = self.design.fitted(state["counts"])
        if state.rounds == 0:
            return state.updated(self._solver.start(fitted))
        state = self.survival.advance(state, sums) if self.survival else state
        state = self.balance.advance(state, sums) if self.balance else state
        if state.rounds == 1 and self.family.needs_totals:
            if sums["underflows"][0] or not ((sums["observed"] > 0) & (sums["exposure"] > 0)).all():
                raise AnalysisError(Status.OVERFLOW)
            return state.updated({name: sums[name] for name in ("observed", "exposure")})
        state = site_check.with_count(state, sums)
        result = self._solver.advance(state, sums, fitted, is_last=is_last)
        if self.task.checks_sites:
            result = site_check.scheduled(state, result, is_last=is_last)
        return result if isinstance(result, State) else state.ended(self._result(state, sums, result))

    def offset(self, state: State) -> float:
        """The part of a common intercept that is not fitted. It needs a logarithm, so validators never use it."""
        return self.family.offset(state)

    def is_informative(self, rows: Rows) -> bool:
        """Whether the site's likelihood depends on the coefficients."""
        return self.family.is_informative(rows) if self.family.has_own_baseline else len(rows) > 0

    def outcome_probabilities(self, final: State, shard: Shard) -> Vector:
        """For each stored row, the probability of its own outcome in a finished logistic regression; NaN if unused."""
        rows = self.selection.rows(shard)
        probabilities = np.where(rows.is_used, 1.0, np.nan)
        if self.is_informative(rows):
            family, sample = self.family, self._sample(final, rows, None)
            conversion = self.design.original_units(self.design.fitted(final["counts"]))
            start = None if family.has_own_baseline else family.offset(final)
            coefficients = np.linalg.solve(conversion, final["estimates"]).astype(np.float64)
            logits = linear_predictor(family.distribution, sample, coefficients, start)
            probabilities[rows.indices] = np.exp(family.distribution.evaluate(logits, sample.outcome)[0])
        return probabilities

    def _curves(self) -> KaplanMeier | SurvivalCurves | None:
        """Curves count each row as one person who is observed from time 0."""
        if self.schema.time is None or not self.task.analysis.has_curves:
            return None
        if not (self.family.is_weighted or self.disclosure.allows_repeats):
            return survival_curves(self.task, self.schema.time, self.selection.columns)
        if self.task.report_times:
            raise UnsupportedTaskError(
                "a model with weights, delayed entry or clustered errors has no survival curves: remove report_times"
            )
        return None

    def _sample(self, state: State, rows: Rows, weights: Vector | None) -> Sample:
        weights = rows.weights if weights is None else weights
        outcome, offset = self.family.outcome_and_offset(rows)
        return Sample(
            design=self.design.matrix(self.design.fitted(state["counts"]), rows),
            outcome=outcome,
            weights=np.ones(len(rows)) if weights is None else weights / self._weight_unit(state),
            offset=offset,
            time=rows.time,
            entry=rows.entry,
            strata=rows.strata,
            persons=rows.persons,
        )

    def _weight_unit(self, state: State) -> float:
        """The divisor that keeps the sums of very large or small weights within the ring's range and resolution."""
        is_scaled = self.task.version >= 3 and "weight_histogram" in state.arrays
        return weight_unit(state["weight_histogram"]) if is_scaled else 1.0

    def _with_original_weights(self, result: Parts, unit: float) -> Parts:
        """Undo `_weight_unit`. A partial likelihood is not proportional to the weights, and is left out."""
        factors: dict[str, Any] = dict.fromkeys(("likelihood", "null_likelihood", "hazards_tests"), unit)
        factors["residual_sd"] = np.sqrt(unit)
        if not (self.family.is_robust or self.family.is_least_squares):
            factors |= {"covariance": 1 / unit, "errors": 1 / np.sqrt(unit)}
        omitted = ("likelihood", "null_likelihood") if self.task.analysis.has_curves and not self.family.cuts else ()
        return {name: np.multiply(one, factors.get(name, 1)) for name, one in result.items() if name not in omitted}

    def _propensity_weights(self, state: State, shard: Shard, rows: Rows) -> Vector:
        """Inverse probability of treatment weights, for the average effect in all rows."""
        model = state.inputs[self.depends_on[0]]
        assert isinstance(model.steps, Regression), "the plan was checked"
        weights: Vector = 1 / model.steps.outcome_probabilities(model.state, shard)[rows.indices]
        totals = person_totals(weights, rows.persons)
        if not totals.max() <= MAX_WEIGHT_SHARE * state.number("rows"):
            raise ObjectionError(
                f"one of this site's people has the propensity weight {totals.max():.3g} and would dominate the sums: "
                "ask the requester for a simpler propensity model, or for a subset in which both treatments occur"
            )
        return weights

    def _result(self, state: State, sums: Sums, solution: Solution) -> Parts:
        """The arrays of the final state."""
        fitted = self.design.fitted(state["counts"])
        names = ["counts", "informative_sites", *([] if self.family.is_least_squares else ["events"])]
        names += ["persons", "sites_without_unit"] if self.disclosure.allows_repeats else []
        names += ["observed", "exposure"] if self.family.needs_totals and self._has_intercept else []
        names += [site_check.CONTRADICTING] if site_check.CONTRADICTING in state.arrays else []
        result: Parts = {**{name: state[name] for name in names}, **solution.reported, **curves_in(state)}
        if self.task.version == 1:
            return result | self._first_version_estimates(fitted, solution.fit)
        conversion = self.design.original_units(fitted)
        covariance = product(conversion, product(conversion, solution.fit.covariance).T)
        result |= {"estimates": product(conversion, solution.fit.coefficients), "covariance": upper(covariance)}
        result |= {"errors": np.sqrt(covariance.diagonal())}
        if "pairs" in sums and solution.inverse_information is not None:
            groups = term_groups([self.terms[index] for index in fitted]).values()
            result |= cox_diagnostics(sums, solution.inverse_information, conversion, groups)
        if self.family.omits_hazards_test:
            result.pop("hazards_tests", None)
        result |= self.balance.published(state) if self.balance else {}
        unit = self._weight_unit(state)
        return result if unit == 1 else self._with_original_weights(result, unit)

    def _first_version_estimates(self, fitted: list[int], fit: Fit) -> Parts:
        terms = [self.terms[index] for index in fitted]
        centres, scales = np.array([term.centre for term in terms]), np.array([term.scale for term in terms])
        estimates, errors = in_original_units(fit, centres, scales, has_intercept=self._has_intercept)
        return {"estimates": estimates, "errors": errors}


def _solver(family: Family, size: int) -> Solver:
    if family.is_least_squares:
        return RestrictedLikelihood(family, size) if family.is_random else LeastSquares(family, size)
    return RandomIntercepts(family, size) if family.is_random else Newton(family, size)
