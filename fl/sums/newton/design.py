"""The design matrix of a Newton task, as far as the public schema describes it."""

from dataclasses import dataclass

import numpy as np

from bflnode.fl.formulas.additive import WIDTH, numeric_inputs
from bflnode.fl.sums.linalg import Array, upper_length
from bflnode.fl.tables.encoding import PRESENT
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.arithmetic import rounded
from bflnode.fl.tensors.weights import Tensors

LEVEL_FACTOR = 0.7
"""Scales one-hot inputs, so that a categorical column takes little more of the clipping norm than a numeric one."""

EXTRA_SUMS = 3
"""Sums per logit after the gradient and the Hessian; see `site_sums`."""


@dataclass(frozen=True, slots=True)
class Design:
    """Shapes, and prior beliefs about the inputs after scaling by `factors`. Arrays are (inputs,).

    Attributes:
        classes: 1 for a numeric target.
        target: the centre and scale of a numeric target; otherwise 0 and 1.
        parts: the inputs of each column.
        factors: by which encoded inputs are multiplied.
        means: the expected mean of each input.
        mean_variances: the uncertainty of `means`.
        variances: the expected variance of each input.
        splined: the encoded inputs whose spline bases follow the encoded inputs; None for a `linear` model.
        keeps_mean: a numeric target has the calibration of version 2, which suits a skewed outcome.
    """

    classes: int
    target: tuple[float, float]
    parts: tuple[slice, ...]
    factors: Array
    means: Array
    mean_variances: Array
    variances: Array
    splined: tuple[int, ...] | None = None
    keeps_mean: bool = False

    @staticmethod
    def of(schema: Schema, *, has_splines: bool = False, version: int = 1) -> "Design":
        """The design for a schema and a `SumTask.version`."""
        splined = numeric_inputs(schema) if has_splines else ()
        priors = [row for one in schema.columns for row in _priors(one)] + _level_priors(WIDTH) * len(splined)
        factors, means, mean_variances, variances = np.array(priors).T
        bases = (slice(start, start + WIDTH) for start in range(schema.features, len(priors), WIDTH))
        target = schema.numeric_target
        return Design(
            classes=len(schema.class_names),
            target=(0.0, 1.0) if target is None else (target.centre, target.scale),
            parts=(*schema.parts, *bases),
            factors=factors,
            means=means * factors,
            mean_variances=mean_variances * factors * factors,
            variances=variances * factors * factors,
            splined=splined if has_splines else None,
            keeps_mean=version > 1 and target is not None,
        )

    @property
    def inputs(self) -> int:
        """Encoded inputs and spline bases, without the intercept."""
        return len(self.factors)

    @property
    def encoded_inputs(self) -> int:
        """Inputs of a stored row."""
        return self.inputs - WIDTH * len(self.splined or ())

    @property
    def logits(self) -> int:
        """Linear predictors that are fitted."""
        return logit_count(self.classes)

    @property
    def width(self) -> int:
        """Sums per logit."""
        return self.inputs + 1 + upper_length(self.inputs + 1) + EXTRA_SUMS


def logit_count(classes: int) -> int:
    """One linear predictor per class, except that two classes share one."""
    return classes if classes > 2 else 1


def linear_model(intercepts: Array, slopes: Array, classes: int) -> Tensors:
    """The `linear` weights for (logits,) intercepts and (logits, inputs) slopes."""
    if classes == 2:
        intercepts, slopes = (np.concatenate([-part / 2, part / 2]) for part in (intercepts, slopes))
    return {"decision.bias": rounded(intercepts), "decision.weight": rounded(slopes)}


def predictions(logits: Array, classes: int) -> tuple[Array, Array]:
    """The expected responses for (rows, logits) linear predictors, and their derivatives. Not for validators."""
    if classes == 1:
        return logits, np.ones_like(logits)
    if classes == 2:
        expected = (1 + np.tanh(logits / 2)) / 2
    else:
        odds = np.exp(logits - logits.max(axis=1, keepdims=True))
        expected = odds / odds.sum(axis=1, keepdims=True)
    return expected, expected * (1 - expected)


def _priors(column: SchemaColumn) -> list[tuple[float, float, float, float]]:
    """Factor, mean, variance of that mean, and variance for each encoded input of a column."""
    if isinstance(column, NumberColumn):
        rows = [(1.0, 0.0, 0.1, 1.0)]
    elif len(column.levels) == 2:
        rows = [(1.0, 0.0, 0.35, 0.65)]
    else:
        rows = _level_priors(len(column.levels))
    return [*rows, (LEVEL_FACTOR, 0.4, 0.2, 0.5)] if column.has_indicator else rows


def _level_priors(levels: int) -> list[tuple[float, float, float, float]]:
    mean = PRESENT / max(levels, 2)
    return [(LEVEL_FACTOR, mean, 0.6 * mean * mean, 0.75 * mean * (PRESENT - mean))] * levels
