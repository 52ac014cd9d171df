"""Regression on complete cases: a counting round, and then one round per Newton step.

`Regression` is common to all types of regression. A `Family` has the outcome and the likelihood of one type.
"""

import math
from abc import ABC, abstractmethod
from typing import ClassVar

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.analysis_registry import load
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.linalg import dot, symmetric, upper, upper_length
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .curves.kaplan_meier import survival_curves
from .design import candidate_terms, design_matrix, fitted_terms
from .fitting import Fit, covariance_in_original_units, first_step, in_original_units, iterate
from .layout import Layout, Parts, Sums
from .likelihoods import Likelihood, cox, least_squares, logistic
from .limits import MAX_TERMS, MIN_CELL, ROWS_PER_TERM
from .rows import Rows, Selection, standardised, varying_rows
from .state import AnalysisError, State, Status
from .survival import curves_in

MIN_RESIDUAL = 1e-12
"""A residual sum of squares below this fraction of the target's is rounding error."""


class Regression:
    """The sums of a regression, and the fit that follows from them."""

    ROWS_NEEDED: ClassVar[str] = (
        f"each term needs {ROWS_PER_TERM}: remove columns, especially those with missing values"
    )

    def __init__(self, task: SumTask) -> None:
        self.task, self.selection = task, Selection(task)
        self.schema = self.selection.schema
        self.family: Family = load(task.analysis.family)(task, self.schema)
        self.terms = candidate_terms(self.selection.columns, has_intercept=not task.has_site_effects)
        self._size = sum(term.code != 0 for term in self.terms)
        if not 0 < self._size <= MAX_TERMS:
            raise UnsupportedTaskError(f"the regression has {self._size} terms: select 1 to {MAX_TERMS} with `columns`")
        time = self.schema.time if task.analysis.has_curves else None
        self.survival = None if time is None else survival_curves(task, time, self.selection.columns)

    def layout(self, rounds: int) -> Layout:
        """What is summed after this many rounds."""
        if rounds == 0:
            singles = ("rows", "dropped", "events", "varying_outcome", "sites_with_rows", "informative_sites")
            counts = dict.fromkeys(singles, 1) | dict.fromkeys(("counts", "varying"), len(self.terms))
            return {**counts, **(self.survival.layout(0) if self.survival else {})}
        fit = {"likelihood": 1, "underflows": 1, "gradient": self._size, "information": upper_length(self._size)}
        return {**fit, **(self.survival.layout(rounds) if self.survival else {})}

    def counts(self, shard: Shard) -> Parts:
        """One-way counts. Variation counts only at sites whose rows will enter the cross-products."""
        rows = self.selection.rows(shard)
        is_informative = self._is_informative(rows)
        return {
            "rows": len(rows),
            "dropped": rows.dropped,
            "events": self.family.events(rows),
            "varying_outcome": self.family.varying_outcomes(rows),
            "sites_with_rows": len(rows) > 0,
            "informative_sites": is_informative,
            "counts": [len(rows) if term.level is None else term.values(rows).sum() for term in self.terms],
            "varying": [varying_rows(term.values(rows)) if is_informative else 0 for term in self.terms],
            **(self.survival.counts(rows) if self.survival else {}),
        }

    def check(self, state: State) -> None:
        """Apply the disclosure checks to the pooled counts; raises `AnalysisError`."""
        counts = state["counts"]
        if state.number("rows") < max(MIN_CELL, ROWS_PER_TERM * self._parameters(state)):
            raise AnalysisError(Status.FEW_ROWS)
        if state.number("varying_outcome") < MIN_CELL:
            raise AnalysisError(Status.RARE_OUTCOME)
        if state.number("informative_sites") < self.task.min_sites:
            raise AnalysisError(Status.FEW_SITES)
        present = [index for index, term in enumerate(self.terms) if counts[index] and term.position is not None]
        if rare := [index for index in present if counts[index] < MIN_CELL]:
            raise AnalysisError(Status.RARE_LEVEL, rare)
        if constant := [index for index in present if state["varying"][index] < MIN_CELL]:
            raise AnalysisError(Status.NO_VARIATION, constant)

    def statistic(self, state: State, _model: Tensors, shard: Shard) -> Parts:
        """The site's likelihood at the state's coefficients."""
        rows = self.selection.rows(shard, by_time=self.survival is not None)
        parts = self.survival.statistic(state, rows, [True] * len(rows.values)) if self.survival else {}
        if self._is_informative(rows):
            design = design_matrix([self.terms[index] for index in fitted_terms(self.terms, state["counts"])], rows)
            own = self.family.likelihood(design, rows, state)
            parts |= {"likelihood": own.value, "underflows": own.has_underflow}
            parts |= {"gradient": own.gradient, "information": upper(own.information)}
        return parts

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """Take a Newton step; raises `AnalysisError`."""
        fitted = fitted_terms(self.terms, state["counts"])
        if state.rounds == 0:
            return state.updated({"coefficients": np.zeros(len(fitted))})
        gradient, information = sums["gradient"][: len(fitted)], sums["information"][: upper_length(len(fitted))]
        pooled = Likelihood(float(sums["likelihood"][0]), gradient, symmetric(information), bool(sums["underflows"][0]))
        if self.family.is_least_squares:
            return self._least_squares(state, pooled, fitted)
        state = self.survival.advance(state, sums) if self.survival else state
        result = iterate(state, pooled, fitted, is_last=is_last)
        if isinstance(result, State):
            return result
        kept = {name: state[name] for name in ("events", "null_likelihood")}
        return state.ended({**self._estimates(state, result), **kept, "likelihood": pooled.value, **curves_in(state)})

    def offset(self, state: State) -> float:
        """The part of a common intercept that is not fitted. It needs a logarithm, so validators never use it."""
        return self.family.offset(state)

    def _is_informative(self, rows: Rows) -> bool:
        """Whether the site's likelihood depends on the coefficients."""
        return self.family.is_informative(rows) if self.task.has_site_effects else len(rows) > 0

    def _parameters(self, state: State) -> float:
        has_intercepts = self.task.has_site_effects and self.family.has_intercept
        return len(fitted_terms(self.terms, state["counts"])) + has_intercepts * state.number("sites_with_rows")

    def _least_squares(self, state: State, pooled: Likelihood, fitted: list[int]) -> State:
        assert self.schema.numeric_target is not None, "the constructor checked the outcome"
        step, squares, rows = first_step(pooled, fitted), -2 * pooled.value, state.number("rows")
        residual = squares - dot(step.coefficients, pooled.gradient)
        if not residual > MIN_RESIDUAL * squares:
            explained = step.coefficients * step.coefficients * pooled.information.diagonal()
            raise AnalysisError(Status.PERFECT_FIT, np.array(fitted)[explained > 1e-6 * squares])
        if not self.task.has_site_effects:
            squares -= pooled.gradient[0] * pooled.gradient[0] / rows
        freedom, scale = rows - self._parameters(state), self.schema.numeric_target.scale
        variance = residual / freedom * scale * scale
        estimates = self._estimates(state, Fit(step.coefficients * scale, step.covariance * variance))
        fit = {"degrees_of_freedom": freedom, "residual_sd": np.sqrt(variance), "r_squared": 1 - residual / squares}
        return state.ended({**estimates, **fit})

    def _estimates(self, state: State, fit: Fit) -> Parts:
        terms = [self.terms[index] for index in fitted_terms(self.terms, state["counts"])]
        centres, scales = np.array([term.centre for term in terms]), np.array([term.scale for term in terms])
        estimates, errors = in_original_units(fit, centres, scales, has_intercept=not self.task.has_site_effects)
        kept = {name: state[name] for name in ("counts", "informative_sites")}
        if self.task.version > 1:
            matrix = covariance_in_original_units(fit, centres, scales, has_intercept=not self.task.has_site_effects)
            kept["covariance"] = upper(matrix)
        return {**kept, "estimates": estimates, "errors": errors}


class Family(ABC):
    """The outcome and the likelihood of one type of regression.

    The constructor raises `UnsupportedTaskError` if the task does not suit the family. Only sites and reports call the
    methods, so they may use any floating-point function.
    """

    is_least_squares: ClassVar[bool] = False
    """One round solves it, and the errors follow from the residuals. Otherwise Newton's method runs to convergence."""

    has_intercept: ClassVar[bool] = True
    """False if a site effect is not a parameter, such as a baseline hazard."""

    def __init__(self, task: SumTask, schema: Schema) -> None:
        self.task, self.schema = task, schema

    def events(self, rows: Rows) -> float:
        """A site's number of events, a whole number."""
        return float(rows.target.sum())

    def varying_outcomes(self, rows: Rows) -> float:
        """The number of a site's rows that the disclosure check for rare outcomes counts."""
        return varying_rows(rows.target)

    def effective_events(self, events: int, rows: int) -> int:
        """The pooled count for the rule of thumb on events per term."""
        del rows
        return events

    def offset(self, state: State) -> float:
        """The part of a common intercept that is not fitted."""
        del state
        return 0.0

    @abstractmethod
    def is_informative(self, rows: Rows) -> bool:
        """Whether a site's likelihood depends on the coefficients, given that the site has its own effect."""

    @abstractmethod
    def likelihood(self, design: Vector, rows: Rows, state: State) -> Likelihood:
        """A site's log-likelihood at the state's coefficients; `design` is (terms, rows).

        The value must not be positive, so keep its constant terms: `fitting.iterate` relies on the sign.
        """


class LinearFamily(Family):
    """Ordinary least squares on the standardised target."""

    is_least_squares = True

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if schema.numeric_target is None:
            raise UnsupportedTaskError(
                f"linear regression needs a numeric target, but {schema.target} has classes: give the schema a "
                "numeric_target, or use the analysis logistic"
            )
        self._target = schema.numeric_target

    def events(self, rows: Rows) -> float:
        """A numeric target has none."""
        del rows
        return 0

    def offset(self, state: State) -> float:
        """The target's centre in the schema."""
        del state
        return self._target.centre

    def is_informative(self, rows: Rows) -> bool:
        """The site's intercept fits a single row."""
        return len(rows) > 1

    def likelihood(self, design: Vector, rows: Rows, state: State) -> Likelihood:
        """The cross-products, which do not depend on the state."""
        del state
        target = standardised(rows.target, self._target)
        return least_squares(design, target, has_own_intercept=self.task.has_site_effects)


class LogisticFamily(Family):
    """A binary outcome with the logit link."""

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if len(schema.classes) != 2:
            kind = f"has {len(schema.classes)}" if schema.classes else "is numeric"
            raise UnsupportedTaskError(
                f"logistic regression needs two classes, but {schema.target} {kind}: define two in schema.classes"
            )

    def effective_events(self, events: int, rows: int) -> int:
        """The rarer of the two outcomes."""
        return min(events, rows - events)

    def offset(self, state: State) -> float:
        """The pooled log odds."""
        return math.log(state.number("events") / (state.number("rows") - state.number("events")))

    def is_informative(self, rows: Rows) -> bool:
        """The site needs both outcomes."""
        return bool(0 < rows.target.sum() < len(rows))

    def likelihood(self, design: Vector, rows: Rows, state: State) -> Likelihood:
        """The binomial likelihood."""
        offset = None if self.task.has_site_effects else self.offset(state)
        return logistic(design, rows.target, state["coefficients"], offset)


class CoxFamily(Family):
    """Proportional hazards, stratified by site."""

    has_intercept = False

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if schema.time is None:
            raise UnsupportedTaskError("Cox regression needs a follow-up time: name its column in schema.time")
        if not task.has_site_effects:
            raise UnsupportedTaskError(
                "Cox regression is always stratified by site, because common risk sets would expose single event "
                "times: remove site_effects = false"
            )

    def varying_outcomes(self, rows: Rows) -> float:
        """All events count, since their times differ."""
        return self.events(rows)

    def is_informative(self, rows: Rows) -> bool:
        """The site needs an event and another row."""
        return len(rows) > 1 and bool(rows.target.any())

    def likelihood(self, design: Vector, rows: Rows, state: State) -> Likelihood:
        """The partial likelihood of the site's stratum."""
        return cox(design, rows.target, rows.time, state["coefficients"])
