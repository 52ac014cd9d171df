"""The inputs of a `splines` model: each number adds the formula term `spline()`, with fixed, public knots.

The term's columns are recombined into cardinal splines, each 1 at its own knot and 0 at the others. They span the same
functions, but are bounded and nearly uncorrelated, so they take as little of the clipping norm as a one-hot encoding.
Beyond the outer knots they are constant, and only the number's linear term goes on.

A model has weights for the basis of every input, so it can be applied without its schema; those of categories are 0.
"""

from collections.abc import Sequence
from functools import cache

import numpy as np

from bflnode.fl.models.dimensions import SPLINE_KNOTS, SPLINE_PEAK
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

from .basis import Values, numeric_values, numeric_width
from .terms import Factor

WIDTH = len(SPLINE_KNOTS)
"""Basis columns per number."""

_TERM = Factor("spline", "standardised value", SPLINE_KNOTS)
_WEIGHT = "decision.weight"


def numeric_inputs(schema: Schema) -> tuple[int, ...]:
    """The positions of the numbers among a row's encoded inputs."""
    pairs = zip(schema.columns, schema.parts, strict=True)
    return tuple(part.start for column, part in pairs if isinstance(column, NumberColumn))


def with_basis(inputs: Values, splined: Sequence[int]) -> Values:
    """(rows, inputs), followed by the basis of each input in `splined`. No row's result depends on another row."""
    if not splined:
        return inputs
    values = np.clip(inputs[:, list(splined)].astype(np.float64), SPLINE_KNOTS[0], SPLINE_KNOTS[-1])
    basis = np.zeros((*values.shape, WIDTH))
    for column, weights in zip(_term_columns(values), _to_cardinal(), strict=True):
        basis += column[:, :, None] * weights
    return np.concatenate([inputs, basis.reshape(len(inputs), len(splined) * WIDTH)], axis=1)


def stored_form(model: Tensors, splined: Sequence[int]) -> Tensors:
    """The `splines` model for a linear model of the columns of `with_basis`."""
    weight = model[_WEIGHT]
    inputs = weight.shape[1] - WIDTH * len(splined)
    stored = np.zeros((len(weight), inputs * (1 + WIDTH)), np.float32)
    stored[:, _positions(inputs, splined)] = weight
    return {**model, _WEIGHT: stored}


def linear_form(model: Tensors, inputs: int) -> tuple[Tensors, tuple[int, ...]]:
    """The inverse of `stored_form`, and the inputs that have a spline. A `linear` model is returned as it is."""
    weight = model[_WEIGHT]
    if weight.shape[1] != inputs * (1 + WIDTH):
        return model, ()
    splined = tuple(np.flatnonzero(weight[:, inputs:].reshape(len(weight), inputs, WIDTH).any(axis=(0, 2))).tolist())
    return {**model, _WEIGHT: weight[:, _positions(inputs, splined)]}, splined


def _positions(inputs: int, splined: Sequence[int]) -> list[int]:
    return [*range(inputs), *(inputs + WIDTH * one + index for one in splined for index in range(WIDTH))]


def _term_columns(values: Values) -> list[Values]:
    return [np.ones_like(values), *(numeric_values(_TERM, index, values) for index in range(numeric_width(_TERM)))]


@cache
def _to_cardinal() -> Values:
    at_knots = np.column_stack(_term_columns(np.array(SPLINE_KNOTS)))
    return SPLINE_PEAK * np.linalg.inv(at_knots).astype(np.float64)
