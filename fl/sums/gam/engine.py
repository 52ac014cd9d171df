"""The engine of a `gam` task. Sites run `site_sums`; validators run `first_step`, `later_step` and `calibration`.

The solver state decides between counts and gradients, so the round after a failed one repeats its work. Only the task's
last round is fixed: it calibrates the model. The algorithm is specified in docs/internals/gam.md.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import sqrt

import numpy as np

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard
from bflnode.fl.models.gam import GAM
from bflnode.fl.sums.engine import Bounds, RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.linalg import Array, SingularError, ordered_sum
from bflnode.fl.sums.newton.engine import MAX_TARGET_MAGNITUDE
from bflnode.fl.sums.newton.state import StateError
from bflnode.fl.sums.ring import SpoiltSumError, Total, Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .budget import MAX_ROUNDS, MIN_ROUNDS, budget_share, size_error
from .calibration import calibrated_offsets
from .design import SCALARS, Design
from .first_step import first_state
from .later_step import Step, gradient_values, later_step
from .scaling import scaling
from .site_sums import first_sums, later_sums
from .state import State

MIN_NOISE = 1e-3
"""The least standard deviation that validators assume, whatever variance the sites report."""


@dataclass(frozen=True, slots=True)
class GamEngine:
    """The `Engine` of a `gam` task. The solver state holds the coefficients; the round's model is only an output."""

    design: Design
    rounds: int

    @property
    def length(self) -> int:
        """Values in a site's vector."""
        return self.design.length

    def budget_share(self, number: int) -> float:
        """The round's part of the task's privacy loss."""
        return budget_share(number, self.rounds)

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The scaled sums over the site's training rows, each with sensitivity 1, and then zeros without noise."""
        design, data = self.design, self._training_rows(shard)
        if start.state:
            try:
                state = State.from_bytes(start.state, design)
            except StateError as error:
                raise DatasetError(f"{error}: check the task with `bflnode chain verify --reexecute`") from error
            sums = later_sums(design, state, scaling(design, state, is_last=self._is_last(start)), data)
        else:
            sums = first_sums(design, data)
        padding = (0, self.length - len(sums))
        return Statistic(np.pad(sums, padding), np.pad(np.ones(len(sums)), padding))

    def bounds(self, start: RoundStart) -> Bounds:
        """Rows are counted by the outcome's counts in the first round, and later by the curvatures; see `site_sums`."""
        design, scores = self.design, self.design.scores
        if not start.state:
            used = sum(design.count_sizes)
            counts = np.arange(used - 1 - design.count_sizes[-2], used - 1)
        elif self._is_last(start):
            used, counts = 2 * scores, np.arange(scores, 2 * scores)
        else:
            with _checked_arithmetic():
                gradients = State.from_bytes(start.state, design).point.size
            used, counts = 2 * scores + SCALARS + gradients, np.array([2 * scores])
        return Bounds(np.pad(np.ones(used), (0, self.length - used)), counts)

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next global model and solver state."""
        with _checked_arithmetic():
            state = self._step(start, total).state
            return RoundResult(self._model(state), state.to_bytes())

    def site_models(self, start: RoundStart, total: Total, vectors: Sequence[Vector]) -> list[Tensors]:
        """For each site, the round's model had all sites sent that site's gradient. Their mean is the round's model.

        `vectors` are the decoded values that make up `total`. Deterministic, and raises `SpoiltSumError`, as `advance`.
        The counts and the last round have no gradient, so there every site gets the round's model.
        """
        with _checked_arithmetic():
            step = self._step(start, total)
            step.state.to_bytes()
            if not len(step.gains):
                return [self._model(step.state)] * len(vectors)
            before = State.from_bytes(start.state, self.design)
            gradients = np.array([gradient_values(self.design, before, vector) for vector in vectors])
            models = []
            for difference in len(vectors) * gradients - ordered_sum(gradients):
                point = step.state.point.copy()
                point[: len(difference)] += step.gains[:, None] * difference
                models.append(self._model(replace(step.state, point=point)))
        return models

    def first_gradients(self, start: RoundStart, vectors: Sequence[Total], shares: Array) -> tuple[Array, float]:
        """The sums have sensitivity 1. Later rounds give only the component along the coefficients.

        Most other directions are noise by then. There is no Hessian, so a secant replaces it: the change from the
        oldest stored gradient to the median site's.
        """
        sums = np.array([one.values for one in vectors])
        with _checked_arithmetic():
            state = State.from_bytes(start.state, self.design)
            gradients = np.array([gradient_values(self.design, state, values)[1:].ravel() for values in sums])
            if not state.history or not state.point[1:].any():
                return gradients, 1.0
            total = Total(sums.sum(axis=0), len(vectors), sum(one.noise_variance for one in vectors))
            curvature = self._step(start, total).state.scales.curvature
            factors = curvature * scaling(self.design, state, is_last=False).gradient[1:, None]
        oldest = state.history[0]
        first = (factors * (oldest.slope + oldest.point)[1:]).ravel()
        direction = (factors * state.point[1:]).ravel()
        direction /= np.linalg.norm(direction)
        components = gradients @ direction
        fitted = first @ direction - np.median(components / shares)
        return (components + shares * fitted)[:, None], 1.0

    def _is_last(self, start: RoundStart) -> bool:
        return start.number >= self.rounds

    def _training_rows(self, shard: Shard) -> LabelledData:
        design, data = self.design, shard.train
        shape = (1, 1, sum(column.inputs for column in design.columns))
        lacks_targets = design.classes == 1 and data.targets is None
        if (data.input_shape, data.classes) != (shape, design.classes) or lacks_targets:
            raise DatasetError("the dataset was not encoded with the task's schema: add it again with that schema")
        return data

    def _step(self, start: RoundStart, total: Total) -> Step:
        design, sites = self.design, max(total.sites, 1)
        noise = max(sqrt(total.noise_variance), MIN_NOISE)
        task_noise = noise * sqrt(self.budget_share(start.number))
        no_gains: Array = np.zeros(0)
        if not start.state:
            return Step(first_state(design, total.values, noise, sites=sites, task_noise=task_noise), no_gains)
        state = State.from_bytes(start.state, design)
        factors = scaling(design, state, is_last=self._is_last(start))
        if self._is_last(start):
            offsets = calibrated_offsets(design, state, factors, total.values, noise)
            return Step(replace(state, offsets=offsets), no_gains)
        return later_step(design, state, factors, total.values, noise, sites=sites, task_noise=task_noise)

    def _model(self, state: State) -> Tensors:
        intercept = state.point[0] + state.offsets
        return state.terms.model(state.point).tensors(self.design.classes, intercept, *self.design.target)


def gam_engine(task: SumTask) -> GamEngine:
    """The engine of a task.

    Raises:
        UnsupportedTaskError: the task has no schema or epsilon, another model, too few or many rounds, or too large a
            table.
        SchemaError: the schema is invalid.
    """
    if not task.schema:
        raise UnsupportedTaskError("gam needs a table: give a schema, or choose another architecture")
    if not task.is_private:
        raise UnsupportedTaskError("gam is always differentially private: set an epsilon above 0")
    if not MIN_ROUNDS <= task.rounds <= MAX_ROUNDS:
        raise UnsupportedTaskError(f"gam cannot run {task.rounds} rounds: choose from {MIN_ROUNDS} to {MAX_ROUNDS}")
    schema = Schema.from_bytes(task.schema)
    if error := size_error(schema):
        raise UnsupportedTaskError(error)
    design = Design.of(schema, task.version)
    expected = f"{GAM}/1x1x{schema.features}/{design.classes}"
    if task.architecture_id != expected or task.manifest:
        raise UnsupportedTaskError(f"the method gam fits only {expected} here: use that architecture")
    if max(map(abs, design.target)) > MAX_TARGET_MAGNITUDE:
        raise UnsupportedTaskError("the target's centre or scale exceeds float32: use a larger unit")
    return GamEngine(design, task.rounds)


@contextmanager
def _checked_arithmetic() -> Iterator[None]:
    """Malicious sums may overflow. That shows in the state, which is checked and determines the model."""
    try:
        with np.errstate(all="ignore"):
            yield
    except (StateError, SingularError) as error:
        raise SpoiltSumError(str(error)) from error
