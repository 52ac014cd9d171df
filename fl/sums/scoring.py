"""Applies and evaluates `linear` weights without torch."""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, LabelledData, as_float
from bflnode.fl.scoring.evaluation import Evaluation, evaluate_outputs
from bflnode.fl.tensors.weights import Tensors

BLOCK_ROWS = 16_384
"""Rows that are converted to float64 at once."""


def linear_outputs(model: Tensors, inputs: Inputs) -> NDArray[np.float64]:
    """The logits (rows, classes), or the predicted values (rows, 1) of a numeric target."""
    weight, bias = model["decision.weight"].astype(np.float64), model["decision.bias"]
    outputs = np.empty((len(inputs), len(bias)))
    for start in range(0, len(inputs), BLOCK_ROWS):
        block = as_float(inputs[start : start + BLOCK_ROWS])
        outputs[start : start + BLOCK_ROWS] = block.reshape(len(block), -1).astype(np.float64) @ weight.T + bias
    return outputs


def evaluate_linear(model: Tensors, data: LabelledData) -> Evaluation:
    """The metrics of a linear model; a `RegressionEvaluation` if the target is numeric."""
    return evaluate_outputs(linear_outputs(model, data.inputs), data)
