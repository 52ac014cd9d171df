"""The types of regression: each one's outcome, likelihood and diagnostics, and the options that it can combine."""

import math
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from bflnode.fl.analyses.layout import Layout, Parts
from bflnode.fl.analyses.likelihoods import least_squares, logistic
from bflnode.fl.analyses.rows import Rows, standardised, varying_rows
from bflnode.fl.analyses.state import State
from bflnode.fl.formulas.plan import Analysis
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema

from .generalised import Bernoulli, Distribution, Normal, Poisson, fixed_intercept
from .hazards import diagnostics_layout, intervals, partial_likelihood, piecewise_likelihood
from .persons import varying_persons
from .sample import Evaluation, Request, Sample


class Family(ABC):
    """The outcome and the likelihood of one type of regression.

    The constructor raises `UnsupportedTaskError` if the task does not suit the family. Only sites and reports call
    methods that take rows or samples, and `offset`, so these may use any floating-point function.

    Attributes:
        planned: the task's entry in its plan; None without a plan.
        is_robust: standard errors come from the sandwich estimator.
        is_random: the sites' intercepts are random effects.
        has_own_baseline: each site profiles out its intercept, or has its own baseline hazard.
        cuts: the inner ends of the intervals of a piecewise-constant baseline hazard.
    """

    distribution: ClassVar[Distribution]

    is_least_squares: ClassVar[bool] = False
    """One round solves it, and the errors follow from the residuals. Otherwise Newton's method runs to convergence."""

    has_intercept: ClassVar[bool] = True
    """False if the baseline is not a term, such as a baseline hazard."""

    has_count_outcome: ClassVar[bool] = False
    """The counting round checks that the outcomes are counts."""

    outcome_scale = 1.0
    """The unit of a sample's outcome."""

    def __init__(self, task: SumTask, schema: Schema) -> None:
        self.task, self.schema, planned = task, schema, task.planned
        self.planned: Analysis | None = planned
        self.is_robust = planned is not None and planned.errors != "model"
        self.is_random = planned is not None and planned.site_effects == "random"
        self.is_weighted = planned is not None and bool(planned.weights or planned.propensity)
        self.has_offset = planned is not None and planned.offset is not None
        self.has_own_baseline = task.has_site_effects and not self.is_random
        self.cuts: Sequence[float] = () if planned is None else planned.hazard_cuts
        if self.is_random and (self.is_robust or self.is_weighted):
            raise UnsupportedTaskError(
                "random site intercepts take neither weights nor robust or clustered errors: remove those, or use "
                'site_effects = "fixed"'
            )
        if planned is not None and planned.propensity and not self.is_robust:
            raise UnsupportedTaskError(
                'model-based standard errors are too small with propensity weights: set errors = "robust"'
            )

    @property
    def intervals(self) -> int:
        """The number of baseline hazards that are parameters."""
        return len(self.cuts) + 1 if self.cuts else 0

    @property
    def needs_totals(self) -> bool:
        """Whether the starting value of a common baseline needs a round that sums `totals`."""
        return not self.has_own_baseline and (self.is_weighted or self.has_offset)

    @property
    def starts_at_null_model(self) -> bool:
        """Whether the first evaluation is that of the best model without covariates."""
        return True

    @property
    def omits_hazards_test(self) -> bool:
        """The score test of proportional hazards is valid only for weights that count rows."""
        return self.task.version >= 3 and self.is_weighted and self.is_robust

    def diagnostics_layout(self, terms: int) -> Layout:
        """The sums that `evaluate` adds on request."""
        del terms
        return {}

    def site_parameters(self, state: State) -> float:
        """The number of intercepts that the sites profile out."""
        return (self.has_own_baseline and self.has_intercept) * state.number("sites_with_rows")

    def events(self, rows: Rows) -> float:
        """A site's number of events, a whole number."""
        return float(rows.target.sum())

    def varying_outcomes(self, rows: Rows) -> float:
        """The number of a site's persons that the disclosure check for rare outcomes counts."""
        return varying_rows(rows.target) if rows.persons is None else varying_persons(rows.target, rows.persons)

    def effective_events(self, events: int, rows: int) -> int:
        """The pooled count for the rule of thumb on events per term."""
        del rows
        return events

    def outcome_and_offset(self, rows: Rows) -> tuple[Vector, Vector]:
        """Those of a site's sample."""
        return rows.target, np.zeros(len(rows)) if rows.offset is None else rows.offset

    def totals(self, sample: Sample) -> Parts:
        """`observed` and `exposure`, whose pooled ratio is the exponential of a good common intercept."""
        return {"observed": sample.weights @ sample.outcome, "exposure": sample.weights @ np.exp(sample.offset)}

    def offset(self, state: State) -> float:
        """The part of a common intercept that is not fitted."""
        return math.log(state.number("observed") / state.number("exposure"))

    @abstractmethod
    def is_informative(self, rows: Rows) -> bool:
        """Whether a site's likelihood depends on the coefficients, given that the site has its own baseline."""

    def evaluate(self, sample: Sample, state: State, request: Request) -> Evaluation:
        """A site's log-likelihood at the state's coefficients."""
        start = None if self.has_own_baseline else self.offset(state)
        return fixed_intercept(self.distribution, sample, state["coefficients"], start, request)


class LinearFamily(Family):
    """Least squares on the standardised target."""

    distribution = Normal()
    is_least_squares = True

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if schema.numeric_target is None:
            raise UnsupportedTaskError(
                f"linear regression needs a numeric target, but {schema.target} has classes: give the schema a "
                "numeric_target, or use the analysis logistic"
            )
        self._target, self.outcome_scale = schema.numeric_target, schema.numeric_target.scale

    @property
    def needs_totals(self) -> bool:
        """Least squares needs no starting value."""
        return False

    def events(self, rows: Rows) -> float:
        """A numeric target has none."""
        del rows
        return 0

    def outcome_and_offset(self, rows: Rows) -> tuple[Vector, Vector]:
        """The offset is subtracted from the target."""
        target, offset = super().outcome_and_offset(rows)
        return standardised(target - offset, self._target), np.zeros(len(rows))

    def offset(self, state: State) -> float:
        """The target's centre in the schema."""
        del state
        return self._target.centre

    def is_informative(self, rows: Rows) -> bool:
        """The site's intercept fits a single row."""
        return len(rows) > 1

    def evaluate(self, sample: Sample, state: State, request: Request) -> Evaluation:
        """The cross-products of the columns and the residuals."""
        if self.task.version == 1:
            return Evaluation(least_squares(sample.design, sample.outcome, has_own_intercept=self.has_own_baseline))
        start = None if self.has_own_baseline else 0.0
        return fixed_intercept(self.distribution, sample, state["coefficients"], start, request)


class LogisticFamily(Family):
    """A binary outcome with the logit link."""

    distribution = Bernoulli()

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if len(schema.classes) != 2:
            kind = f"has {len(schema.classes)}" if schema.classes else "is numeric"
            raise UnsupportedTaskError(
                f"logistic regression needs two classes, but {schema.target} {kind}: define two in schema.classes"
            )

    @property
    def starts_at_null_model(self) -> bool:
        """With an offset, the best common intercept has no closed form."""
        return self.has_own_baseline or not self.has_offset

    def effective_events(self, events: int, rows: int) -> int:
        """The rarer of the two outcomes."""
        return min(events, rows - events)

    def totals(self, sample: Sample) -> Parts:
        """The events, and the other rows weighted by their offsets."""
        exposure = (sample.weights * (1 - sample.outcome)) @ np.exp(sample.offset)
        return {"observed": sample.weights @ sample.outcome, "exposure": exposure}

    def offset(self, state: State) -> float:
        """The pooled log odds."""
        if self.needs_totals:
            return super().offset(state)
        return math.log(state.number("events") / (state.number("rows") - state.number("events")))

    def is_informative(self, rows: Rows) -> bool:
        """The site needs both outcomes."""
        return bool(0 < rows.target.sum() < len(rows))

    def evaluate(self, sample: Sample, state: State, request: Request) -> Evaluation:
        """The binomial likelihood."""
        if self.task.version > 1:
            return super().evaluate(sample, state, request)
        start = None if self.has_own_baseline else self.offset(state)
        return Evaluation(logistic(sample.design, sample.outcome, state["coefficients"], start))


class PoissonFamily(Family):
    """A count, or an event that counts as 1, with the log link."""

    distribution = Poisson()
    has_count_outcome = True

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if schema.numeric_target is None and len(schema.classes) != 2:
            raise UnsupportedTaskError(
                f"Poisson regression needs a count or two classes, but {schema.target} has {len(schema.classes)}: "
                "name a numeric `outcome`, or set `event`"
            )

    @property
    def needs_totals(self) -> bool:
        """The sum of the counts may not leave before the disclosure checks have passed."""
        return not self.has_own_baseline

    def events(self, rows: Rows) -> float:
        """The rows with at least one event."""
        return float(np.count_nonzero(rows.target))

    def is_informative(self, rows: Rows) -> bool:
        """The site needs an event and another row."""
        return len(rows) > 1 and bool(rows.target.any())


class CoxFamily(Family):
    """Proportional hazards: stratified by site, or with a common piecewise-constant baseline hazard."""

    has_intercept = False

    def __init__(self, task: SumTask, schema: Schema) -> None:
        super().__init__(task, schema)
        if schema.time is None:
            raise UnsupportedTaskError("Cox regression needs a follow-up time: name its column in schema.time")
        if not self.has_own_baseline and not self.cuts:
            raise UnsupportedTaskError(
                "Cox regression is always stratified by site, because common risk sets would expose single event "
                "times: remove site_effects = false, or give `hazard_cuts` for a piecewise-constant baseline hazard"
            )
        if self.cuts and (self.has_own_baseline or (self.planned and self.planned.strata)):
            raise UnsupportedTaskError(
                "hazard_cuts gives all rows one baseline hazard: set site_effects = false and remove `strata`, or "
                "remove hazard_cuts"
            )

    @property
    def needs_totals(self) -> bool:
        """A piecewise-constant hazard starts at the crude rates."""
        return bool(self.cuts)

    def diagnostics_layout(self, terms: int) -> Layout:
        """The proportional-hazards test and the concordance need risk sets."""
        is_imputed = self.planned is not None and self.planned.imputations > 0
        return {} if self.task.version == 1 or self.cuts or is_imputed else diagnostics_layout(terms)

    def varying_outcomes(self, rows: Rows) -> float:
        """All persons with an event count, since their times differ."""
        return rows.count(rows.target > 0)

    def totals(self, sample: Sample) -> Parts:
        """The events and the time at risk of each interval."""
        risks = np.exp(sample.offset)
        sums = np.array([(events.sum(), exposure @ risks) for events, exposure in intervals(sample, self.cuts)])
        return {"observed": sums[:, 0], "exposure": sums[:, 1]}

    def is_informative(self, rows: Rows) -> bool:
        """The site needs an event and another row."""
        return len(rows) > 1 and bool(rows.target.any())

    def evaluate(self, sample: Sample, state: State, request: Request) -> Evaluation:
        """The partial likelihood of the site's strata, or the piecewise exponential likelihood."""
        if not self.cuts:
            return partial_likelihood(sample, state["coefficients"], request)
        starts = np.log(state["observed"] / state["exposure"])
        return piecewise_likelihood(sample, state["coefficients"], self.cuts, starts, request)
