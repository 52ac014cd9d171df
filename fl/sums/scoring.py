"""Applies and evaluates `linear` and `splines` weights without torch."""

from math import prod

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, LabelledData, as_float
from bflnode.fl.formulas.additive import linear_form, with_basis
from bflnode.fl.scoring.evaluation import Evaluation, evaluate_outputs
from bflnode.fl.tensors.weights import Tensors

BLOCK_ROWS = 16_384
"""Rows that are converted to float64 at once."""


def linear_outputs(model: Tensors, inputs: Inputs) -> NDArray[np.float64]:
    """The logits (rows, classes), or the predicted values (rows, 1) of a numeric target."""
    model, splined = linear_form(model, prod(inputs.shape[1:]))
    weight, bias = model["decision.weight"].astype(np.float64), model["decision.bias"]
    outputs = np.empty((len(inputs), len(bias)))
    for start in range(0, len(inputs), BLOCK_ROWS):
        block = as_float(inputs[start : start + BLOCK_ROWS])
        rows = block.reshape(len(block), -1).astype(np.float64)
        outputs[start : start + BLOCK_ROWS] = with_basis(rows, splined) @ weight.T + bias
    return outputs


def evaluate_linear(model: Tensors, data: LabelledData) -> Evaluation:
    """The metrics of a linear model; a `RegressionEvaluation` if the target is numeric."""
    return evaluate_outputs(linear_outputs(model, data.inputs), data)
