"""A model's private metrics on the sites' test rows, in two rounds.

The first round's noisy histogram, on a fixed grid, chooses the second round's bins or its clipping bound.
"""

from collections.abc import Mapping

from bflnode.fl.analyses.evaluation import ModelEvaluation
from bflnode.fl.analyses.results import Findings
from bflnode.fl.data.samples import DatasetError, Shard
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tensors.weights import Tensors

from .blocks import Blocks, Entries, Measurements, person_weights
from .class_metrics import BinaryMetrics, ClassMetrics
from .error_metrics import ErrorMetrics
from .predictions import held_out_predictions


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
        if self._task.schema not in (b"", shard.schema):
            raise DatasetError(f"the dataset does not fit the model {self._network.id}: add it again for this task")
        outputs, test = held_out_predictions(self._network, model, shard)
        return person_weights(test.units, len(test)), self._metrics.entries(known, outputs, test)

    def report(self, found: Findings, known: Measurements) -> None:
        """Add the metrics."""
        found["event"] = self._class_names[1] if len(self._class_names) == 2 else None
        self._metrics.report(found, known)
