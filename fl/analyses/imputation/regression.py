"""A regression with multiple imputation. All chains share one vector. Version 3 extends it in `checked`.

    round 0        one-way counts, then the design stages, in which a missing value is the site's mean
    round 1        the cross-products of the terms and the outcome, likewise
    rounds 2..15   each chain's cross-products, with values drawn from the previous round's
    later rounds   one fit per chain, to values drawn from round 15's cross-products; then Rubin's rules

Validators draw nothing. All sites derive a chain's parameters from the pooled sums, and each derives its imputed values
from those sums and its secret. A repeated round, and every round of the fits, therefore has the same values.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from bflnode.fl.analyses.fitting import MIN_PIVOT, Fit, first_step
from bflnode.fl.analyses.layout import Layout, Parts, Sums
from bflnode.fl.analyses.likelihoods import Likelihood
from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.regressions.sample import Sample
from bflnode.fl.analyses.regressions.solvers import Solution, pooled_matrix, within_range
from bflnode.fl.analyses.rows import Rows
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.formulas.analysis_registry import IMPUTATION_SWEEPS
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.linalg import SingularError, cholesky, ordered_sum, product, symmetric, upper, upper_length
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tensors.weights import Tensors

from .draws import IncompleteTable, RandomStream, drawn_parameters
from .missingness import OUTCOME_PREDICTORS, Missingness

MAX_VALUES = 100_000
"""Of all chains in one round: 100 imputations of 42 terms. The state is then as large as that of 450 terms."""

CHAINS = "chains"
"""The sums of all chains, each in an equal part of the array."""

PRODUCTS = "imputation_products"
"""The state's copy of the latest sweep: one upper triangle per chain, of the variables in `PREDICTORS`."""

PREDICTORS = "imputation_variables"
"""The rows of `_variables` that the imputation model uses: the complete ones, then the incomplete ones."""


class ImputedRegression(Regression):
    """The sums of a regression whose incomplete numeric terms are imputed, and the pooled fit."""

    def __init__(self, task: SumTask) -> None:
        super().__init__(task)
        assert task.planned is not None, "only a plan has imputations"
        self.imputations = task.planned.imputations
        self.missingness = Missingness(self.design, self.family, len(self.selection.columns))
        self._width = max(upper_length(self.design.size + OUTCOME_PREDICTORS), sum(self._solver.layout.values()))
        if not self.missingness.imputable:
            raise UnsupportedTaskError(
                f"{task.name} has no column that can be imputed, which is a numeric one with one coefficient and no "
                "interaction: remove `imputations`"
            )
        if self.imputations * self._width > MAX_VALUES:
            fewer = f", or use at most {MAX_VALUES // self._width} imputations" if 2 * self._width <= MAX_VALUES else ""
            raise UnsupportedTaskError(
                f"{task.name}: {self.imputations} imputations of {self.design.size} terms need "
                f"{self.imputations * self._width:,} sums per round, but the limit is {MAX_VALUES:,}: remove "
                f"terms{fewer}"
            )
        if task.rounds < (least := IMPUTATION_SWEEPS + task.analysis.min_rounds + self.family.is_robust):
            raise UnsupportedTaskError(
                f"with imputations, the analysis {task.name} needs at least {least} rounds: remove `rounds`, since it "
                "ends as soon as it has a result"
            )

    def layout(self, rounds: int) -> Layout:
        """The layout of a site's sums after this many rounds. Sweeps and fits have the same layout."""
        if not rounds:
            return {**super().layout(0), **self.missingness.layout}
        own = {CHAINS: self.imputations * self._width, "underflows": 1, "observed": 1, "exposure": 1}
        return {**own, **(self.survival.layout(rounds) if self.survival else {})}

    def counts(self, shard: Shard) -> Parts:
        """One-way counts. A missing number counts as the site's median, so that it adds no variation."""
        rows = self.selection.rows(shard)
        is_informative = self.is_informative(rows)
        parts = self.missingness.counts(rows) if is_informative else {}
        for column, values in zip(self.selection.columns, rows.values, strict=True):
            if isinstance(column, NumberColumn):
                observed = np.sort(values[~np.isnan(values)])
                values[np.isnan(values)] = observed[len(observed) // 2] if len(observed) else 1.0
        parts |= self.disclosure.counts(rows, is_informative)
        return {**parts, **(self.survival.counts(rows) if self.survival else {})}

    def check(self, state: State) -> None:
        """Apply the disclosure checks to the pooled counts; raises `AnalysisError`."""
        super().check(state)
        self.missingness.check(state)

    def mean_filled(self, design: Vector) -> Vector:
        """The (terms, rows) matrix with the site's means for missing values.

        Without site effects the sums are not centred, so a mean of few values gives way to the schema's centre.
        """
        for values in design:
            is_missing, least = np.isnan(values), 1 if self.family.has_own_baseline else MIN_CELL
            values[is_missing] = values[~is_missing].mean() if np.count_nonzero(~is_missing) >= least else 0.0
        return design

    def statistic(self, state: State, _model: Tensors, shard: Shard) -> Parts:
        """The site's sums of a sweep, or of the fits that still run."""
        rows = self.selection.rows(shard, by_time=self.task.analysis.has_curves)
        parts = self.survival.statistic(state, rows, [True] * len(rows.values)) if self.survival else {}
        if not self.is_informative(rows):
            return parts
        sample, sums = self._sample(state, rows, None), np.zeros((self.imputations, self._width))
        variables, terms = self._variables(sample, rows), len(sample.design)
        totals = self.family.totals(sample) if state.rounds == 1 and self.family.needs_totals else {}
        if state.rounds == 1:
            parts |= self._site_checks(state, variables)
            products = self._products(self.mean_filled(variables))
            sums[0, : len(products)] = products
        elif self._is_sweep(state):
            for chain, products in enumerate(self._sweep_products(state, variables)):
                sums[chain, : len(products)] = products
        else:
            fits = self._fits(state)
            running = [chain for chain, fit in enumerate(fits) if "estimates" not in fit.arrays]
            for chain, completed in self._completed(state, variables, running):
                own = self._solver.statistic(fits[chain], replace(sample, design=completed[:terms]))
                for name, place in self._places(sums[chain]).items():
                    place[: np.size(own.get(name, ()))] = own.get(name, ())
        return parts | within_range({CHAINS: sums, **totals})

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """Keep a sweep's sums, or take a step in each fit; raises `AnalysisError`."""
        if state.rounds == 0:
            return state
        state = self.survival.advance(state, sums) if self.survival else state
        chains = sums[CHAINS].reshape(self.imputations, self._width)
        if sums["underflows"][0]:
            raise AnalysisError(Status.OVERFLOW)
        if state.rounds == 1:
            return self._after_first_sweep(state, sums, chains[0])
        if self._is_sweep(state):
            return self._after_sweep(state, chains)
        fitted, fits = self.design.fitted(state["counts"]), self._fits(state)
        for chain, fit in enumerate(fits):
            if "estimates" not in fit.arrays:
                step = self._solver.advance(fit, self._places(chains[chain]), fitted, is_last=is_last)
                fits[chain] = step if isinstance(step, State) else replace(fit, arrays={}).updated(_kept(step))
        if all("estimates" in fit.arrays for fit in fits):
            return state.ended(self._pooled(state, fits))
        shared = {name: values for name, values in state.arrays.items() if not name.startswith("fit ")}
        own = {
            f"fit {chain} {name}": values
            for chain, fit in enumerate(fits)
            for name, values in fit.arrays.items()
            if name not in shared
        }
        return replace(state, arrays=shared | own)

    def _is_sweep(self, state: State) -> bool:
        return state.rounds <= self._sweeps(state) and bool(state["missing"].any())

    def _sweeps(self, state: State) -> int:
        del state
        return IMPUTATION_SWEEPS

    def _site_checks(self, state: State, variables: Vector) -> Parts:
        del state, variables
        return {}

    def _sweep_products(self, state: State, variables: Vector) -> list[Vector]:
        chains = self._completed(state, variables, list(range(self.imputations)))
        return [self._products(completed[state[PREDICTORS].astype(np.intp)]) for _, completed in chains]

    def _model_rows(self, state: State) -> float:
        """The rows behind the imputation model, less one for each site intercept."""
        return state.number("informative_rows") - self.family.has_own_baseline * state.number("informative_sites")

    def _variables(self, sample: Sample, rows: Rows) -> Vector:
        """The terms, the outcome, and with survival times the cumulative hazard (White and Royston, 2009)."""
        hazard = nelson_aalen(rows.time, rows.target) if self.task.analysis.has_curves else np.zeros(len(rows))
        return np.vstack([sample.design, sample.outcome, hazard])

    def _products(self, variables: Vector) -> Vector:
        if self.family.has_own_baseline:
            variables = variables - variables.mean(axis=1, keepdims=True)
        return upper(variables @ variables.T)

    def _completed(self, state: State, variables: Vector, chains: list[int]) -> Iterator[tuple[int, Vector]]:
        """For each of the chains, a copy of the variables with its imputed values."""
        if not (count := len(self.missingness.incomplete(state))):
            yield from ((chain, variables.copy()) for chain in chains)
            return
        if not state.secret:
            raise DatasetError("imputed values need a secret that this site does not have, so it sends nothing")
        order = state[PREDICTORS].astype(np.intp)
        complete, incomplete, has_intercepts = order[:-count], order[-count:], self.family.has_own_baseline
        table = IncompleteTable(variables[complete], variables[incomplete], has_own_intercepts=has_intercepts)
        freedom = self._model_rows(state) - len(complete)
        products, digest = state[PRODUCTS].reshape(-1, upper_length(len(order))), sweep_digest(state)
        for chain in chains:
            key, completed = digest + chain.to_bytes(4, "big"), variables.copy()
            pooled = symmetric(products[chain % len(products)])  # after the first sweep, all chains have the same
            parameters = drawn_parameters(pooled, len(complete), freedom, RandomStream(key))
            completed[incomplete] = table.imputed(parameters, RandomStream(key + state.secret))
            yield chain, completed

    def _after_first_sweep(self, state: State, sums: Sums, packed: Vector) -> State:
        """Choose the imputation model's variables. An outcome predictor is left out if the others determine it."""
        fitted = self.design.fitted(state["counts"])
        terms, products = len(fitted), pooled_matrix(packed, len(fitted) + OUTCOME_PREDICTORS)
        first_step(Likelihood(0.0, np.zeros(terms), products[:terms, :terms]), fitted)
        if self.family.needs_totals:
            if not (sums["observed"][0] > 0 and sums["exposure"][0] > 0):
                raise AnalysisError(Status.OVERFLOW)
            state = state.updated({name: sums[name] for name in ("observed", "exposure")})
        incomplete = [fitted.index(self.missingness.imputable[at]) for at in self.missingness.incomplete(state)]
        order = [index for index in range(terms) if index not in incomplete]
        for extra in range(terms, len(products)):
            order += [extra] if _dependent(products[np.ix_([*order, extra], [*order, extra])]) is None else []
        state = state.updated({PREDICTORS: (order := order + incomplete)})
        return self._after_sweep(state, upper(products[np.ix_(order, order)])[None])

    def _after_sweep(self, state: State, chains: Vector) -> State:
        order, incomplete = state[PREDICTORS].astype(np.intp), self.missingness.incomplete(state)
        products = chains[:, : upper_length(len(order))]
        for packed in products if incomplete else ():
            if (index := _dependent(symmetric(packed))) is not None:
                raise AnalysisError(Status.EXACT_IMPUTATION, [incomplete[max(0, index - len(order) + len(incomplete))]])
        return state.updated({PRODUCTS: products})

    def _fits(self, state: State) -> list[State]:
        """Each chain's solver state. Without missing values, one fit serves for all chains."""
        shared, start = {}, self._solver.start(self.design.fitted(state["counts"]))
        own: list[Parts] = [{} for _ in range(self.imputations if state["missing"].any() else 1)]
        for name, values in state.arrays.items():
            if name.startswith("fit "):
                _, chain, key = name.split(" ", 2)
                own[int(chain)][key] = values
            else:
                shared[name] = values
        return [replace(state, arrays=shared).updated(arrays or start) for arrays in own]

    def _places(self, values: Vector) -> dict[str, Vector]:
        """Views of the solver's sums in one chain's part of the vector."""
        layout = self._solver.layout
        return dict(zip(layout, np.split(values, np.cumsum(list(layout.values()))), strict=False))

    def _pooled(self, state: State, fits: list[State]) -> Parts:
        """Rubin's rules. The final state keeps the total and the between-imputation covariance matrices."""
        count, estimates = len(fits), np.array([fit["estimates"] for fit in fits])
        mean = ordered_sum(estimates) / count
        within = symmetric(ordered_sum(np.array([fit["covariance"] for fit in fits])) / count)
        between = product((estimates - mean).T, estimates - mean) / max(1, count - 1)
        conversion = self.design.original_units(self.design.fitted(state["counts"]))
        reported: Parts = {"between": upper(product(conversion, product(conversion, between).T))}
        reported |= {name: state[name] for name in ("missing", "sites_with_rows")}
        return self._result(state, {}, Solution(Fit(mean, within + (1 + 1 / count) * between), reported))


def sweep_digest(state: State) -> bytes:
    """Identifies the latest sums. Reusing a site's noise with other parameters would let members subtract it."""
    return hashlib.sha256(state[PRODUCTS].astype("<f8").tobytes()).digest()


def nelson_aalen(time: Vector, events: Vector) -> Vector:
    """The cumulative hazard at each row's own time."""
    _, codes, counts = np.unique(time, return_inverse=True, return_counts=True)
    return np.asarray(np.cumsum(np.bincount(codes, events) / np.cumsum(counts[::-1])[::-1])[codes], np.float64)


def _kept(solution: Solution) -> Parts:
    return {"estimates": solution.fit.coefficients, "covariance": upper(solution.fit.covariance)}


def _dependent(products: Vector) -> int | None:
    """The first variable that the earlier ones determine."""
    try:
        cholesky(products, absolute=MIN_PIVOT)
    except SingularError as error:
        return error.index
    return None
