"""A site's vector in a Newton task, and its sensitivity. The privacy guarantee rests on this module alone.

With x = (1, centred inputs), residual r, derivative of the prediction h, and row weights w and v, each logit has

    sum w r x | upper triangle of sum w h x x' | sum w |r| | sum v r | sum v h
    gradient    Hessian                          deviation   calibration

Without privacy all weights are 1. With privacy they clip each unit's summed contribution. For classes, a weight is
computed for the worst label instead of the actual one, so that clipping does not bias the fit against a rare class.
A spline basis is part of x, so the weights clip it with the rest of the row.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from math import sqrt

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData, as_float
from bflnode.fl.formulas.additive import with_basis
from bflnode.fl.sums.linalg import Array, upper

from .design import EXTRA_SUMS, Design, predictions
from .state import State

DEVIATION, CALIBRATION_RESIDUAL, CALIBRATION_CURVATURE = range(-EXTRA_SUMS, 0)
"""Positions among a logit's sums."""

CHUNK_VALUES = 2**18
"""Inputs that are converted to float64 at a time: 2 MiB, which stay in the cache."""

MAX_TARGET = 1e4
"""Scales from its centre at which a numeric target is clipped, to keep sums within the ring."""

CALIBRATION_SHARE = 0.04
"""The part of a round's privacy budget for the calibration sums."""

MEAN_SHARE, MAX_MEAN_BOUND = 0.2, 24.0
"""For a numeric target from version 2: that part, and the largest bound on a residual, in the target's scales. The
bound does not follow the typical residual, because it would then cut off a skewed outcome's large amounts."""

ROUNDING_MARGIN = 1 - 1e-6
"""Contributions stay this far below their bound, to allow for rounding in the sums."""


@dataclass(frozen=True, slots=True)
class Blocks:
    """One number for each kind of entry in the gradient (the first two) and the Hessian, and for the deviation."""

    residual: float
    gradient: float
    count: float
    means: float
    squares: float
    products: float
    deviation: float = 0.03


FIRST_SHARES = Blocks(residual=0.1, gradient=0.3, count=0.1, means=0.35, squares=0.05, products=0.1)
"""How a typical row divides its squared norm in the first round, which must find the base rate and the centre."""

LATER_SHARES = Blocks(residual=0.1, gradient=0.79, count=0.01, means=0.04, squares=0.01, products=0.05)
"""The same in later rounds. Noise in the Hessian only slows convergence; noise in the gradient stays in the model."""


def sensitivity(design: Design, state: State) -> Array:
    """(width,), the same for each logit and on every CPU; see `Statistic.sensitivity`."""
    bounds, size = _bounds(state), design.inputs + 1
    hessian = np.full((size, size), bounds.products)
    np.fill_diagonal(hessian, bounds.squares)
    hessian[0] = [bounds.count, *[bounds.means] * design.inputs]
    gradient = [bounds.residual, *[bounds.gradient] * design.inputs]
    fit = np.concatenate([gradient, upper(hessian), [bounds.deviation if design.classes == 1 else 0.0]])
    share = MEAN_SHARE if design.keeps_mean else CALIBRATION_SHARE
    return np.append(fit / sqrt(1 - share), _calibration_bounds(design, state) / sqrt(share))


def site_sums(design: Design, state: State, data: LabelledData, *, is_private: bool) -> Array:
    """(logits, width). Besides one chunk of inputs, memory holds a few numbers per row."""
    weights = _clipping_weights(design, state, data) if is_private else np.ones((len(data), 2))
    size = design.inputs + 1
    sums, hessians = np.zeros((design.logits, design.width)), np.zeros((design.logits, size, size))
    for rows, inputs in _chunks(design, state, data):
        expected, curvatures = _predictions(design, state, inputs)
        residuals = _responses(design, data, rows) - expected
        fit, calibration = weights[rows].T
        sums[:, :size] += (residuals.T * fit) @ inputs
        for index, curvature in enumerate(curvatures.T):
            weighted = inputs * np.sqrt(fit * curvature)[:, None]
            hessians[index] += weighted.T @ weighted
        if design.classes == 1:
            sums[:, DEVIATION] += fit @ np.abs(residuals)
        sums[:, CALIBRATION_RESIDUAL] += calibration @ residuals
        sums[:, CALIBRATION_CURVATURE] += calibration @ curvatures
    sums[:, size:DEVIATION] = [upper(hessian) for hessian in hessians]
    return sums


def _bounds(state: State) -> Blocks:
    """Divided by these, a unit's weighted contribution has an L2 norm of at most 1."""
    scales, shares = state.scales, LATER_SHARES if state.steps else FIRST_SHARES
    residual, curvature = scales.headroom * scales.residual, scales.headroom * scales.curvature
    return Blocks(
        residual=residual / sqrt(shares.residual),
        gradient=residual * scales.radius / sqrt(shares.gradient),
        count=curvature / sqrt(shares.count),
        means=curvature * scales.radius / sqrt(shares.means),
        squares=curvature * scales.radius * sqrt(3 / shares.squares),
        products=curvature * scales.radius * scales.radius / sqrt(2 * shares.products),
        deviation=residual / sqrt(shares.deviation),
    )


def _calibration_bounds(design: Design, state: State) -> Array:
    """Bounds for residual and curvature that a single row with a class label never exceeds."""
    if design.keeps_mean:
        return np.array([min(3 * state.scales.calibration, MAX_MEAN_BOUND), 3 * state.scales.calibration])
    bounds = {1: (3 * state.scales.residual, 3.0), 2: (1.0, 0.75)}.get(design.classes, (sqrt(2), 1.0))
    return state.scales.calibration * np.array(bounds)


def _clipping_weights(design: Design, state: State, data: LabelledData) -> Array:
    """(rows, 2): w and v. By the triangle inequality, the sum of a unit's row norms bounds the norm of its sum."""
    bounds, calibration = _bounds(state), _calibration_bounds(design, state)
    norms = np.empty((len(data), 2))
    for rows, inputs in _chunks(design, state, data):
        expected, curvatures = _predictions(design, state, inputs)
        if design.classes == 1:
            residual = np.abs(_responses(design, data, rows) - expected)[:, 0]
        elif design.classes == 2:
            residual = np.maximum(expected, 1 - expected)[:, 0]
        else:
            residual = np.sqrt(1 - 2 * expected.min(axis=1) + np.square(expected).sum(axis=1))
        curvature, squares = np.linalg.norm(curvatures, axis=1), np.square(inputs[:, 1:])
        second, fourth = squares.sum(axis=1), np.einsum("ij,ij->i", squares, squares)
        gradient = bounds.residual**-2 + second / bounds.gradient**2 + (design.classes == 1) / bounds.deviation**2
        hessian = bounds.count**-2 + second / bounds.means**2 + fourth / bounds.squares**2
        hessian += second**2 / 2 / bounds.products**2
        norms[rows, 0] = np.hypot(residual * np.sqrt(gradient), curvature * np.sqrt(hessian))
        norms[rows, 1] = np.hypot(residual / calibration[0], curvature / calibration[1])
    if data.units is not None:
        units = np.unique(data.units, return_inverse=True)[1]
        norms = np.column_stack([np.bincount(units, column)[units] for column in norms.T])
    return ROUNDING_MARGIN / np.maximum(norms, 1.0)


def _chunks(design: Design, state: State, data: LabelledData) -> Iterator[tuple[slice, Array]]:
    step = CHUNK_VALUES // (design.inputs + design.logits)
    for start in range(0, len(data), step):
        rows = slice(start, start + step)
        encoded = as_float(data.inputs[rows]).reshape(-1, design.encoded_inputs).astype(np.float64)
        inputs = np.ones((len(encoded), design.inputs + 1))
        np.multiply(with_basis(encoded, design.splined or ()), design.factors, out=inputs[:, 1:])
        inputs[:, 1:] -= state.centre
        yield rows, inputs


def _predictions(design: Design, state: State, inputs: Array) -> tuple[Array, Array]:
    # BLAS rounds a row differently by its position. With huge coefficients that cancel, removing one row could then
    # change the predictions of others; einsum treats every row alike.
    return predictions(np.einsum("ij,kj->ik", inputs, state.point), design.classes)


def one_hot(labels: NDArray[np.int64], classes: int) -> Array:
    """(rows, logits); with two classes, whether the label is the second."""
    return np.eye(classes)[labels, int(classes == 2) :]


def _responses(design: Design, data: LabelledData, rows: slice) -> Array:
    if design.classes > 1:
        return one_hot(data.labels[rows], design.classes)
    assert data.targets is not None, "the engine has checked the data"
    centre, scale = design.target
    with np.errstate(over="ignore"):
        return np.clip((data.targets[rows, None].astype(np.float64) - centre) / scale, -MAX_TARGET, MAX_TARGET)
