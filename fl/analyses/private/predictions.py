"""A model's predictions for every metric with differential privacy: private evaluations, and model selection.

Adding or removing a row changes no other row's prediction and raises no error, even under weights that a malicious
requester chose. Kernels round a row differently by the size of its batch, and such weights can amplify the last bit. So
linear models use `einsum`, which treats all rows alike, and networks get batches of one size.
"""

from math import prod

import numpy as np

from bflnode.fl.data.samples import DatasetError, Inputs, LabelledData, Shard, as_float
from bflnode.fl.data.splitting import held_out
from bflnode.fl.formulas.additive import linear_form, with_basis
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.forest import forest_outputs
from bflnode.fl.models.gam import GAM, gam_outputs
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.scoring import BLOCK_ROWS
from bflnode.fl.tensors.weights import Tensors, serialize


def held_out_predictions(network: Architecture, model: Tensors, shard: Shard) -> tuple[Vector, LabelledData]:
    """The finite outputs (rows, classes) for the test rows, and these rows. There may be none.

    Raises:
        DatasetError: the dataset has another shape or number of classes, whatever its rows are.
    """
    if (shard.input_shape, shard.classes) != (network.input_shape, network.classes):
        raise DatasetError(f"the dataset does not fit the model {network.id}: add it again for this task")
    test = held_out(shard)
    if network.trees:
        return forest_outputs(model, test.inputs), test
    if network.name == GAM:
        return np.nan_to_num(gam_outputs(model, test.inputs)), test
    if network.name in ("linear", "splines"):
        return _linear_outputs(network, model, test.inputs), test
    return _network_outputs(network, model, test.inputs), test


def _linear_outputs(network: Architecture, model: Tensors, inputs: Inputs) -> Vector:
    model, splined = linear_form(model, prod(network.input_shape))
    weight = model["decision.weight"].astype(np.float64)
    outputs = np.zeros((len(inputs), network.classes))
    for start in range(0, len(inputs), BLOCK_ROWS):
        block = as_float(inputs[start : start + BLOCK_ROWS]).astype(np.float64)
        block = with_basis(block.reshape(len(block), -1), splined)
        outputs[start : start + BLOCK_ROWS] = _row_products(block, weight)
    return np.nan_to_num(outputs + model["decision.bias"])


def _row_products(rows: Vector, weight: Vector) -> Vector:
    """`rows @ weight.T`. The order in which `einsum` adds follows the memory layout, and differs for a single row."""
    several = np.ascontiguousarray(rows) if len(rows) > 1 else rows.repeat(2, axis=0)
    products: Vector = np.einsum("ij,kj->ik", several, np.ascontiguousarray(weight))
    return products[: len(rows)]


def _network_outputs(network: Architecture, model: Tensors, inputs: Inputs) -> Vector:
    from bflnode.fl.models.inference import INFERENCE_BATCH, logits, repeatable_torch

    outputs = np.zeros((len(inputs), network.classes))
    with repeatable_torch(threads=1):
        module = network.load(serialize(model))
        for start in range(0, len(inputs), INFERENCE_BATCH):
            rows = inputs[start : start + INFERENCE_BATCH]
            batch = np.zeros((INFERENCE_BATCH, *rows.shape[1:]), np.float32)
            batch[: len(rows)] = as_float(rows)
            outputs[start : start + INFERENCE_BATCH] = logits(module, batch)[: len(rows)]
    return outputs
