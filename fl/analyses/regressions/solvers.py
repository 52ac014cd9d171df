"""The rounds of a regression after the counting round: the sums that sites send, and the steps that validators take.

`statistic` runs at sites. `advance` runs at validators, and uses only exactly rounded operations.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass

import numpy as np

from bflnode.fl.analyses.fitting import BASELINE, Fit, first_step, iterate
from bflnode.fl.analyses.layout import Layout, Parts, Sums
from bflnode.fl.analyses.likelihoods import Likelihood
from bflnode.fl.analyses.state import AnalysisError, State, Status
from bflnode.fl.sums.linalg import dot, product, symmetric, upper, upper_length
from bflnode.fl.sums.ring import Vector

from .families import Family
from .sample import Evaluation, Request, Sample

MIN_RESIDUAL = 1e-12
"""A residual sum of squares below this fraction of the target's is rounding error."""

CLOSE = 0.01
"""The squared Newton decrement from which the next round may be the last, so that sites add the final sums."""

MAX_SUM = 2.0**50
"""A site reports larger sums as an overflow. The packed vector could hold 2^56."""


@dataclass(frozen=True, slots=True)
class Solution:
    """The fit of the design matrix's columns, further numbers for the final state, and the inverse information."""

    fit: Fit
    reported: Parts
    inverse_information: Vector | None = None


class Solver(ABC):
    """An algorithm that fits a family's likelihood. `size` is the most terms that can be fitted."""

    def __init__(self, family: Family, size: int) -> None:
        self.family, self.size = family, size

    @property
    def layout(self) -> Layout:
        """The sums of each round."""
        parameters = self.size + self.other_parameters
        layout = {"likelihood": 1, "underflows": 1, "gradient": parameters, "information": upper_length(parameters)}
        return layout | ({"squared_scores": upper_length(parameters)} if self.family.is_robust else {})

    @property
    def other_parameters(self) -> int:
        """The number of parameters that are not terms."""
        return 0

    def start(self, terms: list[int]) -> Parts:
        """The state's arrays before the first round; `terms` are the fitted terms."""
        return {"coefficients": np.zeros(len(terms) + self.other_parameters)}

    @abstractmethod
    def statistic(self, state: State, sample: Sample) -> Parts:
        """A site's sums."""

    @abstractmethod
    def advance(self, state: State, sums: Sums, terms: list[int], *, is_last: bool) -> State | Solution:
        """The solution, or else the state for the next round; raises `AnalysisError`."""

    def _parts(self, own: Evaluation) -> Parts:
        likelihood = own.likelihood
        parts: Parts = {"likelihood": likelihood.value, "underflows": likelihood.has_underflow, **own.diagnostics}
        parts |= {"gradient": likelihood.gradient, "information": upper(likelihood.information)}
        parts |= {} if own.squared_scores is None else {"squared_scores": upper(own.squared_scores)}
        return parts if self.family.task.version == 1 else within_range(parts)

    def _pooled(self, state: State, sums: Sums) -> Likelihood:
        size, has_underflow = len(state["coefficients"]), bool(sums["underflows"][0])
        if has_underflow and "step" not in state.arrays and self.family.task.version > 1:
            raise AnalysisError(Status.OVERFLOW)
        information = pooled_matrix(sums["information"], size)
        return Likelihood(float(sums["likelihood"][0]), sums["gradient"][:size], information, has_underflow)


class LeastSquares(Solver):
    """One round solves the normal equations. Robust standard errors need the residuals, and so a second round."""

    def statistic(self, state: State, sample: Sample) -> Parts:
        """The cross-products of the columns and the residuals."""
        return self._parts(self.family.evaluate(sample, state, Request(scores="r_squared" in state.arrays)))

    def advance(self, state: State, sums: Sums, terms: list[int], *, is_last: bool) -> State | Solution:
        """Solve, or add the sandwich to the previous round's solution."""
        del is_last
        pooled, scale = self._pooled(state, sums), self.family.outcome_scale
        step = first_step(pooled, terms)
        if "r_squared" in state.arrays:
            covariance = sandwich(step.covariance, sums, terms) * scale * scale
            kept: Parts = {name: state[name] for name in ("degrees_of_freedom", "residual_sd", "r_squared")}
            return Solution(Fit(state["coefficients"] * scale, covariance), kept)
        residual, squares, rows = residual_squares(pooled, step, terms), -2 * pooled.value, state.number("rows")
        if not self.family.task.has_site_effects:
            total_weight = pooled.information[0, 0] if self.family.is_weighted else rows
            squares -= pooled.gradient[0] * pooled.gradient[0] / total_weight
        freedom = rows - (len(terms) + self.family.site_parameters(state))
        variance = residual / freedom * scale * scale
        fit: Parts = {
            "degrees_of_freedom": freedom,
            "residual_sd": np.sqrt(variance),
            "r_squared": 1 - residual / squares,
        }
        if self.family.is_robust:
            return state.updated({"coefficients": step.coefficients, **fit})
        return Solution(Fit(step.coefficients * scale, step.covariance * variance), fit)


class Newton(Solver):
    """Newton's method with step halving. The parameters are the family's baseline hazards, then the terms."""

    @property
    def other_parameters(self) -> int:
        """The intervals of a piecewise-constant hazard."""
        return self.family.intervals

    @property
    def layout(self) -> Layout:
        """With the family's diagnostics."""
        return {**super().layout, **self.family.diagnostics_layout(self.size)}

    def statistic(self, state: State, sample: Sample) -> Parts:
        """The likelihood, and near the optimum also the squared scores and the diagnostics."""
        is_close = "is_close" in state.arrays
        return self._parts(self.family.evaluate(sample, state, Request(is_close and self.family.is_robust, is_close)))

    def advance(self, state: State, sums: Sums, terms: list[int], *, is_last: bool) -> State | Solution:
        """Take a step."""
        pooled, labels = self._pooled(state, sums), [BASELINE] * self.other_parameters + terms
        result = iterate(state, pooled, labels, is_last=is_last, is_first_version=self.family.task.version == 1)
        has_final_sums = self.family.is_robust or bool(self.family.diagnostics_layout(self.size))
        is_waiting = has_final_sums and "is_close" not in state.arrays
        if isinstance(result, State):
            is_close = is_waiting and 0 <= dot(result["step"], pooled.gradient) < CLOSE and not pooled.has_underflow
            return result.updated({"is_close": 1}) if is_close else result
        if is_waiting:
            return state.updated({"is_close": 1})
        covariance = sandwich(result.covariance, sums, labels) if self.family.is_robust else result.covariance
        reported: Parts = {"likelihood": pooled.value}
        reported |= {"null_likelihood": state["null_likelihood"]} if self.family.starts_at_null_model else {}
        own = slice(self.other_parameters, None)
        return Solution(Fit(result.coefficients[own], covariance[own, own]), reported, result.covariance)


def within_range(parts: Parts) -> Parts:
    """The parts, or only the mark of an overflow if one is not finite or too large for the ring."""
    fits = all(np.abs(np.asarray(values, np.float64)).max(initial=0) < MAX_SUM for values in parts.values())
    return parts if fits else {"underflows": 1}


def pooled_matrix(packed: Vector, size: int) -> Vector:
    """The symmetric matrix whose upper triangle starts a summed array."""
    return symmetric(packed[: upper_length(size)])


def residual_squares(pooled: Likelihood, solution: Fit, terms: list[int]) -> float:
    """The residual sum of squares of a least squares solution; raises `AnalysisError` if it is rounding error."""
    squares = -2 * pooled.value
    residual = squares - dot(solution.coefficients, pooled.gradient)
    if not residual > MIN_RESIDUAL * squares:
        explained = solution.coefficients * solution.coefficients * pooled.information.diagonal()
        raise AnalysisError(Status.PERFECT_FIT, np.array(terms)[explained > 1e-6 * squares])
    return residual


def sandwich(bread: Vector, sums: Sums, terms: list[int]) -> Vector:
    """The robust covariance matrix without a small-sample correction (HC0); raises `AnalysisError`."""
    covariance = product(product(bread, pooled_matrix(sums["squared_scores"], len(bread))), bread)
    if not (is_positive := covariance.diagonal() > 0).all():
        raise AnalysisError(Status.PERFECT_FIT, np.array(terms)[~is_positive])
    return (covariance + covariance.T) / 2
