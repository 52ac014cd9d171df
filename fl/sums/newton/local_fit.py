"""One penalised regression on a site's own rows, with its approximate leave-one-out loss."""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.linalg import Array

from .design import predictions

MAX_STEPS, MAX_HALVINGS = 40, 30
"""Limits on Newton steps and on each line search. From the previous penalty's fit, two or three steps are usual."""

TOLERANCE = 0.02
"""A fit ends with the step whose Newton decrement is below so many nats."""

MAX_LEVERAGE = 0.99
"""Keeps the leave-one-out correction finite."""


@dataclass(frozen=True, slots=True)
class Problem:
    """A site's training rows.

    Attributes:
        inputs: (rows, 1 + inputs), with a first column of ones.
        responses: (rows, logits), one-hot labels or the standardised numeric target.
        classes: 1 for a numeric target.
        units: (rows,), the index of each row's person; None if rows are independent.
    """

    inputs: Array
    responses: Array
    classes: int
    units: NDArray[np.intp] | None = None


@dataclass(frozen=True, slots=True)
class Fit:
    """Coefficients, (logits, 1 + inputs), and their leave-one-out negative log-likelihood, summed over the rows."""

    coefficients: Array
    loss: float


def fit(problem: Problem, mean: Array, precision: Array, start: Array) -> Fit:
    """The posterior mode under a normal prior with one `precision` matrix per logit.

    The Hessian has one block per logit, so the work grows linearly with the number of classes.
    """
    inputs, coefficients = problem.inputs, start
    coupling = problem.classes / (problem.classes - 1) if problem.classes > 2 else 1.0

    def objective(values: Array) -> float:
        return _loss(problem, inputs @ values.T) + float(np.vdot(values - mean, _apply(precision, values - mean))) / 2

    for _ in range(MAX_STEPS):
        expected, curvatures = predictions(inputs @ coefficients.T, problem.classes)
        weighted = (inputs * np.sqrt(coupling * column)[:, None] for column in curvatures.T)
        hessians = np.array([rows.T @ rows for rows in weighted]) + precision
        # Collinear inputs of a huge scale would swamp the penalty and make the matrix singular.
        hessians *= 1 + 1e-10 * np.eye(inputs.shape[1])
        gradient = (problem.responses - expected).T @ inputs - _apply(precision, coefficients - mean)
        step, before = np.linalg.solve(hessians, gradient[:, :, None])[:, :, 0], objective(coefficients)
        for _ in range(MAX_HALVINGS):
            if objective(coefficients + step) <= before:
                coefficients = coefficients + step
                break
            step = step / 2
        if problem.classes == 1 or np.vdot(gradient, step) < TOLERANCE:
            break
    return Fit(coefficients, _left_out_loss(problem, coefficients, hessians, coupling))


def _left_out_loss(problem: Problem, coefficients: Array, hessians: Array, coupling: float) -> float:
    """Predict each row after one Newton step that removes it, with the other rows of its person."""
    inputs, units = problem.inputs, problem.units
    logits = inputs @ coefficients.T
    expected, curvatures = predictions(logits, problem.classes)
    for index, residuals in enumerate((problem.responses - expected).T):
        solved = inputs @ np.linalg.inv(hessians[index])
        variances = np.einsum("ij,ij->i", solved, inputs)
        leverages, shifts = coupling * curvatures[:, index] * variances, residuals * variances
        if units is not None:
            gradients = np.column_stack([np.bincount(units, column * residuals) for column in inputs.T])
            shifts = np.einsum("ij,ij->i", solved, gradients[units])
            # A person's leverage along the person's own gradient; exact for one row, and for identical rows.
            along = np.bincount(units, coupling * curvatures[:, index] * shifts * shifts)
            leverages = (along / np.maximum(np.bincount(units, residuals * shifts), 1e-300))[units]
        logits[:, index] -= shifts / (1 - np.minimum(leverages, MAX_LEVERAGE))
    loss = _loss(problem, logits)
    # For a numeric target, the unknown residual variance is profiled out.
    return loss if problem.classes > 1 else len(inputs) / 2 * float(np.log(loss + 1e-12))


def _loss(problem: Problem, logits: Array) -> float:
    if problem.classes == 1:
        return float(np.square(problem.responses - logits).sum()) / 2
    normalisers = np.logaddexp(0, logits) if problem.classes == 2 else np.logaddexp.reduce(logits, axis=1)
    return float(normalisers.sum() - np.vdot(problem.responses, logits))


def _apply(matrices: Array, vectors: Array) -> Array:
    products: Array = (matrices @ vectors[:, :, None])[:, :, 0]
    return products
