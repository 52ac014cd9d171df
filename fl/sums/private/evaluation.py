"""A model's private metrics on the sites' test rows, in two rounds.

The first round's noisy histogram, on a fixed grid, chooses the second round's bins or its clipping bound.
"""

from collections.abc import Mapping
from math import prod

import numpy as np

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, as_float
from bflnode.fl.data.splitting import held_out
from bflnode.fl.formulas.additive import linear_form, with_basis
from bflnode.fl.models.forest import forest_outputs
from bflnode.fl.sums.analyses.evaluation import ModelEvaluation
from bflnode.fl.sums.analyses.results import Findings
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.scoring import BLOCK_ROWS
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tensors.weights import Tensors, serialize

from .blocks import Blocks, Entries, Measurements, person_weights
from .class_metrics import BinaryMetrics, ClassMetrics
from .error_metrics import ErrorMetrics


class PrivateEvaluation:
    """Runs the model on the test rows, and leaves the sums to the metrics for its kind of target."""

    def __init__(self, task: SumTask) -> None:
        exact = ModelEvaluation(task)
        self._task, self._network, self._class_names = task, exact.network, exact.class_names
        self.schema, classes = exact.schema, exact.network.classes
        self._metrics: ErrorMetrics | ClassMetrics
        if exact.numeric_target is not None:
            self._metrics = ErrorMetrics(exact.numeric_target)
        else:
            self._metrics = BinaryMetrics() if classes == 2 else ClassMetrics(classes)

    def blocks(self, number: int) -> Blocks:
        """The blocks of a round."""
        return self._metrics.blocks(number)

    def entries(self, known: Measurements, model: Tensors, shard: Shard) -> tuple[Vector, Mapping[str, Entries]]:
        """The entries of the test rows."""
        fits = (shard.input_shape, shard.classes) == (self._network.input_shape, self._network.classes)
        if not fits or self._task.schema not in (b"", shard.schema):
            raise DatasetError(f"the dataset does not fit the model {self._network.id}: add it again for this task")
        test = held_out(shard)
        return person_weights(test.units, len(test)), self._metrics.entries(known, self._outputs(model, test), test)

    def report(self, found: Findings, known: Measurements) -> None:
        """Add the metrics."""
        found["event"] = self._class_names[1] if len(self._class_names) == 2 else None
        self._metrics.report(found, known)

    def _outputs(self, model: Tensors, test: LabelledData) -> Vector:
        """(rows, classes), finite.

        Kernels round a row differently by the size of its batch, and a requester's weights can amplify the last bit.
        One more row would then move others, so `einsum` treats all rows alike, and a network gets full batches.
        """
        if self._network.trees:
            return forest_outputs(model, test.inputs)
        outputs = np.zeros((len(test), self._network.classes))
        if self._network.name in ("linear", "splines"):
            model, splined = linear_form(model, prod(self._network.input_shape))
            weight = model["decision.weight"].astype(np.float64)
            for start in range(0, len(test), BLOCK_ROWS):
                block = as_float(test.inputs[start : start + BLOCK_ROWS]).astype(np.float64)
                block = with_basis(block.reshape(len(block), -1), splined)
                outputs[start : start + BLOCK_ROWS] = np.einsum("ij,kj->ik", block, weight)
            return np.nan_to_num(outputs + model["decision.bias"])
        from bflnode.fl.models.inference import INFERENCE_BATCH, logits, repeatable_torch

        with repeatable_torch(threads=1):
            network = self._network.load(serialize(model))
            for start in range(0, len(test), INFERENCE_BATCH):
                rows = test.inputs[start : start + INFERENCE_BATCH]
                batch = np.zeros((INFERENCE_BATCH, *rows.shape[1:]), np.float32)
                batch[: len(rows)] = as_float(rows)
                outputs[start : start + INFERENCE_BATCH] = logits(network, batch)[: len(rows)]
        return outputs
