"""FedAvg as a sum, so that any model can be aggregated securely: each site sends its weighted update."""

from dataclasses import dataclass

import numpy as np

from bflnode.fl.aggregation import rounded
from bflnode.fl.task_model import TaskModel
from bflnode.fl.weights import DType, Tensor, Tensors

from .engine import RoundResult, RoundStart
from .ring import Total, Vector


@dataclass(frozen=True, slots=True)
class MeanOfUpdates:
    """Moves the global model by `server_step` times the weighted mean update; statistics and counters by the mean."""

    model: TaskModel
    server_step: float = 1.0

    @property
    def length(self) -> int:
        """The model's number of values."""
        return self.model.table.elements

    def update(self, base: Tensors, trained: Tensors, weight: float = 1.0) -> Vector:
        """A site's vector. `weight` is its aggregation weight divided by the mean weight of the cohort."""
        names = (spec.name for spec in self.model.table.tensors)
        values = np.concatenate([np.subtract(trained[name], base[name], dtype=np.float64).ravel() for name in names])
        values *= weight
        return values

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next global model."""
        tensors: dict[str, Tensor] = {}
        statistics, offset = self.model.roles.statistics, 0
        for spec in self.model.table.tensors:
            base, mean = start.model[spec.name].ravel(), total.values[offset : offset + spec.elements] / total.sites
            offset += spec.elements
            if spec.dtype is DType.I64:
                tensors[spec.name] = (base.astype(np.int64) + np.rint(mean).astype(np.int64)).reshape(spec.shape)
            else:
                step = 1.0 if spec.name in statistics else self.server_step
                tensors[spec.name] = rounded(base.astype(np.float64) + step * mean).reshape(spec.shape)
        return RoundResult(tensors)
