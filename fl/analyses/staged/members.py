"""One analysis of a task: its stages, what a site sends in each, and how validators advance it."""

from dataclasses import replace
from enum import IntEnum

import numpy as np

from bflnode.fl.analyses.cells import SUPPRESSED
from bflnode.fl.analyses.comparisons import site_estimates
from bflnode.fl.analyses.engine import LAYOUTS, SingleAnalysis
from bflnode.fl.analyses.imputation.regression import ImputedRegression
from bflnode.fl.analyses.layout import Layout, Parts, Sums, as_counts, packed_length
from bflnode.fl.analyses.limits import MAX_LEVERAGE, MIN_CELL
from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.rows import Selection
from bflnode.fl.analyses.state import AnalysisError, ObjectionError, State, Status
from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tensors.weights import Tensors

from .cross_products import PRODUCTS, CrossProducts
from .expansion import MemberTask
from .imputed_products import ImputedCrossProducts
from .margins import Margins
from .site_rules import SiteRules
from .thresholds import small_groups

CELLS_BEFORE_COUNTS = 2
"""One-way counts are sent only of at least this many times the minimum cell size."""


class Stage(IntEnum):
    """What a round sums. `COUNTS` is an analysis' first round and `OUTCOME` its later ones; the others are extra.

    With interactions, `COUNTS` sums only their `Margins`, and the first round takes place in `TASK_CHECK`.
    """

    ROWS = 0
    COUNTS = 1
    TASK_CHECK = 2
    CATEGORICAL = 3
    NUMERIC = 4
    OUTCOME = 5


class Member:
    """An analysis among those of a task.

    Attributes:
        schedule: the stage of each of the task's first rounds. The last one is `OUTCOME`, which repeats.
        length: the words of its slot in the vector, without the check word.
    """

    def __init__(self, source: MemberTask, *, has_task_check: bool) -> None:
        self.source, self.single = source, SingleAnalysis(source.task)
        self.task: SumTask = source.task
        self.steps = self.single.analysis
        self._has_subset = self.task.planned is not None and bool(self.task.planned.subset)
        self._site_terms = _site_terms(self.task, self.steps)
        self._products = products = _cross_products(self.steps)
        margins = Margins(self.steps) if isinstance(self.steps, Regression) else None
        self._margins = margins if margins and margins.layout else None
        self._counting = Stage.TASK_CHECK if self._margins else Stage.COUNTS
        is_skipped = {
            Stage.TASK_CHECK: not (has_task_check or self._margins),
            Stage.CATEGORICAL: not (products and products.has_categorical_stage),
            Stage.NUMERIC: not (products and products.has_numeric_stage),
        }
        self.schedule = tuple(stage for stage in Stage if not is_skipped.get(stage))
        layouts = (self.layout(stage, rounds) for stage in self.schedule for rounds in range(1, LAYOUTS))
        self.length = max(map(packed_length, layouts))

    def stage(self, done: int) -> Stage:
        """The stage after this many successful rounds of the task."""
        return self.schedule[min(done, len(self.schedule) - 1)]

    def extra_stages(self, last: Stage = Stage.OUTCOME) -> int:
        """The stages up to `last` that do not count towards the task's `rounds`."""
        return sum(stage <= last and stage not in (Stage.COUNTS, Stage.OUTCOME) for stage in self.schedule)

    def layout(self, stage: Stage, rounds: int) -> Layout:
        """What is summed in a stage, after this many of the analysis' own rounds."""
        if not self.sums_site_estimates(stage, rounds):
            return self._pooled_layout(stage, rounds)
        own = site_estimates.layout(self._site_terms, is_offer=stage is Stage.TASK_CHECK)
        return {**self._pooled_layout(stage, rounds), **own}

    def sums_site_estimates(self, stage: Stage, rounds: int) -> bool:
        """Whether the round also has the parts of `site_estimates`."""
        return self._site_terms > 0 and (stage is Stage.TASK_CHECK or (stage is Stage.OUTCOME and rounds == 1))

    def _pooled_layout(self, stage: Stage, rounds: int) -> Layout:
        if stage is Stage.ROWS:
            sizes = (name for name in ("rows", "dropped", "persons") if name in self.single.layout(0))
            return dict.fromkeys((*sizes, "sites_with_rows", *(["excluded"] if self._has_subset else [])), 1)
        if stage is Stage.COUNTS and self._margins:
            return self._margins.layout
        if stage in (self._counting, Stage.OUTCOME):
            return self.single.layout(0 if stage is self._counting else rounds)
        return {PRODUCTS: self._products.size} if self._products and stage is not Stage.TASK_CHECK else {}

    def site_parts(self, stage: Stage, state: State, model: Tensors, shard: Shard, rules: SiteRules) -> Parts:
        """What the site sends, once its own checks have passed.

        Raises:
            ObjectionError: a check fails that only this site can apply.
            AnalysisError: a check fails that the validators should have applied.
        """
        if stage is Stage.ROWS:
            counts = self.steps.counts(shard)
            sizes = {name: counts.get(name, 0) for name in self.layout(stage, 0)}
            if self._has_subset:
                sizes["excluded"] = np.count_nonzero(~Selection(self.task).subset_mask(shard))
            return sizes | {"sites_with_rows": np.any(counts["rows"])}
        self._check_as_site(stage, state, shard, rules)
        if stage is Stage.COUNTS and self._margins:
            return self._margins.counts(shard)
        if stage is self._counting:
            return self.single.counts(shard)
        if stage is Stage.TASK_CHECK:
            return {}
        if stage is Stage.OUTCOME:
            own = replace(state, secret=rules.secret, min_cell=rules.min_cell, max_leverage=rules.max_leverage)
            return self.steps.statistic(own, model, shard)
        assert self._products is not None, "only regressions have design stages"
        return {PRODUCTS: self._products.site_products(state, shard, with_numeric=stage is Stage.NUMERIC)}

    def advance(self, stage: Stage, state: State, sums: Sums, *, is_last: bool) -> State:
        """The state after a round in which no site objected."""
        if self.sums_site_estimates(stage, state.rounds) and isinstance(self.steps, Regression):
            if stage is Stage.TASK_CHECK:
                state = state.updated({site_estimates.OFFERS: as_counts(sums[site_estimates.OFFERS])})
            else:
                terms = len(self.steps.design.fitted(state["counts"]))
                state = state.updated(site_estimates.published(state, sums, terms))
        if stage < self._counting:
            state = state.updated({name: as_counts(values) for name, values in sums.items()})
            try:
                self._check_rows(state)
                if stage is Stage.COUNTS and self._margins:
                    self._margins.check(state)
            except AnalysisError as error:
                return self.failed(stage, state.updated({"terms": error.terms}), error.status)
        elif stage in (self._counting, Stage.OUTCOME):
            return self._after_own_round(stage, state, sums, is_last=is_last)
        elif self._products is not None and stage is not Stage.TASK_CHECK:
            try:
                pooled = self._products.pooled(state, sums[PRODUCTS], with_numeric=stage is Stage.NUMERIC)
            except AnalysisError as error:
                return self.failed(stage, state.updated({"terms": error.terms}), error.status)
            state = state.updated({PRODUCTS: pooled})
        return state

    def failed(self, stage: Stage, state: State, status: Status) -> State:
        """The final state of a failure. It withholds a number of rows that is small, or may be one site's."""
        rows = state.number("rows") if "rows" in state.arrays else SUPPRESSED
        state = state.updated({"dropped": _incomplete(state)} if "dropped" in state.arrays else {})
        if 0 < rows < MIN_CELL or rows == SUPPRESSED or status is Status.FEW_SITES or self._has_few_sites(state):
            state = state.updated({"rows": SUPPRESSED, "dropped": SUPPRESSED})
        return state.ended({"terms": state.arrays.get("terms", ()), "stage": int(stage)}, status)

    def _after_own_round(self, stage: Stage, before: State, sums: Sums, *, is_last: bool) -> State:
        arrays = {name: values for name, values in before.arrays.items() if name != PRODUCTS}
        state = self.single.next_state(replace(before, arrays=arrays), sums, is_last=is_last)
        state = replace(state, rounds=state.rounds + 1)
        if state.status is Status.RUNNING:
            return state
        if state.status is not Status.FINISHED:
            return self.failed(stage, replace(state, arrays={**arrays, **state.arrays}), state.status)
        if self._site_terms:
            state = state.updated({name: before[name] for name in (site_estimates.ROWS, site_estimates.ESTIMATES)})
        if "sites_with_rows" in before.arrays and before.number("sites_with_rows") < before.sites:
            state = state.updated({"sites_with_rows": before["sites_with_rows"]})
        if not self._has_subset:
            return state
        excluded = before.number("excluded")
        shown = SUPPRESSED if 0 < excluded < MIN_CELL else excluded
        return state.updated({"dropped": _incomplete(before), "excluded": shown})

    def _has_few_sites(self, state: State) -> bool:
        return "sites_with_rows" in state.arrays and 0 < state.number("sites_with_rows") < self.task.min_sites

    def _check_rows(self, state: State) -> None:
        if _people(state) < CELLS_BEFORE_COUNTS * MIN_CELL:
            raise AnalysisError(Status.FEW_ROWS)
        if self._has_few_sites(state):
            raise AnalysisError(Status.FEW_SITES)

    def _check_as_site(self, stage: Stage, state: State, shard: Shard, rules: SiteRules) -> None:
        self._check_rows(state)
        self.single.require_own_rows(state, shard)
        if _people(state) < (least := CELLS_BEFORE_COUNTS * rules.min_cell):
            raise ObjectionError(f"it has {_people(state):.0f} rows in all, and this site's min_cell requires {least}")
        if stage is Stage.COUNTS:
            return
        if stage is Stage.TASK_CHECK and self._margins:
            self._margins.check(state)
            names = self._margins.small_groups(state, rules.min_cell)
        else:
            self.steps.check(state)
            names = small_groups(self.steps, state, rules.min_cell)
        if names:
            raise ObjectionError(
                f"fewer than {rules.min_cell} rows, this site's min_cell, are behind {', '.join(names)}"
            )
        previous = self.schedule[self.schedule.index(stage) - 1]
        if self._products is not None and previous >= Stage.CATEGORICAL and state.rounds == 1:
            limit = min(rules.max_leverage, MAX_LEVERAGE)
            leverage = self._products.leverage(state, shard, with_numeric=previous is Stage.NUMERIC, limit=limit)
            if not leverage.value < limit:
                exposed = "outcome" if stage is Stage.OUTCOME else "numeric values"
                raise ObjectionError(
                    f"one of this site's people stands alone in {', '.join(leverage.terms)} (leverage "
                    f"{leverage.value:.2f}, limit {limit:g}), so the sums would show their {exposed}: check these "
                    "columns for an extreme or wrong value, or ask the requester to transform or remove one"
                )


def _cross_products(steps: object) -> CrossProducts | None:
    if isinstance(steps, ImputedRegression):
        return ImputedCrossProducts(steps)
    return CrossProducts(steps) if isinstance(steps, Regression) else None


def _site_terms(task: SumTask, steps: object) -> int:
    """The most coefficients that a site publishes; 0 without `per_site`."""
    if task.planned is None or not task.planned.per_site or not isinstance(steps, Regression):
        return 0
    if task.planned.propensity or steps.family.is_random:
        raise UnsupportedTaskError(
            f"{task.name}: a single site has neither a pooled propensity model nor random site intercepts: remove "
            "those, or `per_site`"
        )
    return steps.design.size


def _incomplete(state: State) -> float:
    """The dropped rows that are within the subset."""
    return state.number("dropped") - (state.number("excluded") if "excluded" in state.arrays else 0)


def _people(state: State) -> float:
    return state.number("persons" if "persons" in state.arrays else "rows")
