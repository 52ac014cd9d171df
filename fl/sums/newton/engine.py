"""Newton's method on sums: logistic, multinomial and linear regression for prediction, with or without noise.

This is the engine's interface. Sites run `site_sums`, and validators run `step`. The method is described in
docs/explanation/tabular-models.md.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from math import sqrt

import numpy as np

from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.formulas.additive import WIDTH, numeric_inputs, stored_form
from bflnode.fl.models.architectures import SPLINES
from bflnode.fl.sums.engine import Bounds, RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.linalg import Array, ordered_sum, product
from bflnode.fl.sums.ring import SpoiltSumError, Total, Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .budget import budget_share
from .curvature import Curvature, estimate_curvature
from .design import Design, linear_model, logit_count
from .site_sums import sensitivity, site_sums
from .state import State, StateError
from .step import Step, first_step, initial_state, later_step, newton_direction

DEFAULT_ROUNDS = 8
"""More rounds gain little on the tables of `benchmarks/tabular_defaults.py`."""

MAX_INPUTS = 500
"""Encoded inputs with one logit: a vector then has 1 MB. Several classes share that size; see `supports`."""

MAX_CLASSES = 20
"""As many as a drafted schema can have."""

MAX_TARGET_MAGNITUDE = 1e38
"""A numeric target's centre and scale must fit a float32 model."""

LOGISTIC_VARIANCE, MAX_WIDENING = 2.9, 5.0
"""The variance of the normal density that is closest to the logistic one, 1.7², and a bound for a noisy Hessian."""


def supports(inputs: int, classes: int) -> bool:
    """Whether a model is small enough for Newton's method; a numeric target counts as one class."""
    return classes <= MAX_CLASSES and logit_count(classes) * inputs * inputs <= MAX_INPUTS * MAX_INPUTS


def spline_inputs(schema: Schema) -> int:
    """The inputs that Newton's method fits in a `splines` model."""
    return schema.features + WIDTH * len(numeric_inputs(schema))


@dataclass(frozen=True, slots=True)
class NewtonEngine:
    """The `Engine` of a Newton task. The solver state holds the coefficients; the round's model is only an output."""

    design: Design
    rounds: int
    is_private: bool

    @property
    def length(self) -> int:
        """Values in a site's vector."""
        return self.design.logits * self.design.width

    def budget_share(self, number: int) -> float:
        """The round's part of the task's privacy loss."""
        return budget_share(number, self.rounds)

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The sums over the site's training rows."""
        design, data = self.design, shard.train
        if (data.input_shape, data.classes) != ((1, 1, design.encoded_inputs), design.classes) or (
            design.classes == 1 and data.targets is None
        ):
            raise DatasetError("the dataset was not encoded with the task's schema: add it again with that schema")
        try:
            state = self._state(start)
        except StateError as error:
            raise DatasetError(f"{error}: check the task with `bflnode chain verify --reexecute`") from error
        values = site_sums(design, state, data, is_private=self.is_private).ravel()
        return Statistic(values, self.bounds(start).sensitivity if self.is_private else None)

    def bounds(self, start: RoundStart) -> Bounds:
        """The first entry of each logit's Hessian counts rows, weighted by their curvature."""
        design = self.design
        with _checked_arithmetic():
            of_logit = sensitivity(design, self._state(start))
        return Bounds(np.tile(of_logit, design.logits), design.inputs + 1 + design.width * np.arange(design.logits))

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next global model and solver state."""
        with _checked_arithmetic():
            step = self._step(start, total)
            return RoundResult(self._model(step.coefficients, step.state.centre), step.state.to_bytes())

    def site_models(self, start: RoundStart, total: Total, vectors: Sequence[Vector]) -> list[Tensors]:
        """For each site, the round's model had all sites sent that site's gradient. Their mean is the round's model.

        `vectors` are the decoded values that make up `total`. Deterministic, and raises `SpoiltSumError`, as `advance`.
        """
        size, models = self.design.inputs + 1, []
        sums = np.array(vectors).reshape(len(vectors), self.design.logits, -1)[:, :, : 2 * size]
        with _checked_arithmetic():
            step, gradients = self._step(start, total), sums[:, :, :size]
            if not start.state:
                # As in `first_step`, move the gradients from the zero model to the base rate.
                pooled = ordered_sum(sums)
                gradients = gradients - pooled[:, :1] / np.maximum(pooled[:, size, None], 1.0) * sums[:, :, size:]
            moved = step.state.centre - self._state(start).centre
            for difference in len(vectors) * gradients - ordered_sum(gradients):
                change = step.gains[:, None] * newton_direction(step.curvatures, step.factors, difference)
                change[:, 0] += product(change[:, 1:], moved)
                models.append(self._model(step.coefficients + change, step.state.centre))
        return models

    def first_gradients(self, start: RoundStart, vectors: Sequence[Total], shares: Array) -> tuple[Array, float]:
        """The first round's gradients are moved to the base rate and to the pooled centre, as in `first_step`."""
        size, sums = self.design.inputs + 1, np.array([one.values for one in vectors])
        total = Total(sums.sum(axis=0), len(vectors), sum(one.noise_variance for one in vectors))
        with _checked_arithmetic():
            before = self._state(start)
            bounds = sensitivity(self.design, before)
            if before.steps:
                pooled = estimate_curvature(self.design, before, total.values, total.noise_variance * bounds**2)
                fitted = _fitted_gradient(pooled, before.point[0, 1:])
                return sums[:, 1:size] - sums[:, :1] * pooled.mean + np.outer(shares, fitted), float(bounds[1] ** 2)
            moved = self._step(start, total).state.centre - before.centre
        shift = total.values[0] / max(total.values[size], 1.0)
        gradients = sums[:, :size] - shift * sums[:, size : 2 * size]
        return gradients[:, 1:] - gradients[:, :1] * moved, float(bounds[1] ** 2 + (shift * bounds[size + 1]) ** 2)

    def _state(self, start: RoundStart) -> State:
        return State.from_bytes(start.state, self.design) if start.state else initial_state(self.design)

    def _step(self, start: RoundStart, total: Total) -> Step:
        design, state = self.design, self._state(start)
        variance = total.noise_variance if self.is_private else 0.0
        sums, noise = total.values.reshape(design.logits, -1), variance * np.square(sensitivity(design, state))
        if state.steps:
            return later_step(design, state, sums, noise)
        return first_step(design, state, sums, noise, sqrt(variance * self.budget_share(start.number)))

    def _model(self, coefficients: Array, centre: Array) -> Tensors:
        offset, scale = self.design.target
        intercepts = offset + scale * (coefficients[:, 0] - product(coefficients[:, 1:], centre))
        slopes = scale * coefficients[:, 1:] * self.design.factors
        if not (np.isfinite(intercepts).all() and np.isfinite(slopes).all()):
            raise SpoiltSumError("the sum gives coefficients that are not finite")
        model = linear_model(intercepts, slopes, self.design.classes)
        return model if self.design.splined is None else stored_form(model, self.design.splined)


def newton_engine(task: SumTask) -> NewtonEngine:
    """The engine of a task.

    Raises:
        UnsupportedTaskError: the task has no schema, another model than a linear or spline one, or too large a model.
        SchemaError: the schema is invalid.
    """
    if not task.schema:
        raise UnsupportedTaskError('Newton\'s method needs a table: give a schema, or set solver = "gradient"')
    schema = Schema.from_bytes(task.schema)
    inputs, classes = schema.features, len(schema.class_names)
    if not supports(inputs, classes):
        most = int(MAX_INPUTS / sqrt(logit_count(classes)))
        limit = f"{MAX_CLASSES} classes, not {classes}" if classes > MAX_CLASSES else f"{most} inputs, not {inputs}"
        raise UnsupportedTaskError(
            f'Newton\'s method takes at most {limit}: reduce the schema, or set solver = "gradient"'
        )
    has_splines = task.architecture_id.startswith(f"{SPLINES}/")
    if has_splines and not supports(spline_inputs(schema), classes):
        raise UnsupportedTaskError('splines give too many inputs: reduce the schema, or set architecture = "linear"')
    expected = f"{SPLINES if has_splines else 'linear'}/1x1x{inputs}/{classes}"
    if task.architecture_id != expected or task.manifest:
        raise UnsupportedTaskError(f'Newton\'s method fits only {expected} here: use it, or set solver = "gradient"')
    if task.rounds < 1:
        raise UnsupportedTaskError("Newton's method needs a fixed number of rounds: set rounds to 1 or more")
    design = Design.of(schema, has_splines=has_splines, version=task.version)
    if max(map(abs, design.target)) > MAX_TARGET_MAGNITUDE:
        raise UnsupportedTaskError("the target's centre or scale exceeds float32: use a larger unit")
    return NewtonEngine(design, task.rounds, task.is_private)


def _fitted_gradient(curvature: Curvature, slopes: Array) -> Array:
    """The sum of a logistic model's predictions times the centred inputs, by Stein's lemma for normal inputs.

    The lemma needs the inputs' own covariance. The Hessian weights rows by the logistic density, which narrows the
    logits' variance v to w, with 1 / w = 1 / v + 1 / `LOGISTIC_VARIANCE`.
    """
    direction: Array = curvature.covariance @ slopes
    narrowing = max(1 - float(slopes @ direction) / LOGISTIC_VARIANCE, 1 / MAX_WIDENING)
    return curvature.count * direction / narrowing


@contextmanager
def _checked_arithmetic() -> Iterator[None]:
    """Malicious sums may overflow; that shows in the model or the state, which are both checked."""
    try:
        with np.errstate(all="ignore"):
            yield
    except StateError as error:
        raise SpoiltSumError(str(error)) from error
