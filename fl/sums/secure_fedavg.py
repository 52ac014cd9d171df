"""FedAvg as a sum, so that any model can be aggregated securely: each site sends its weighted update."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate

import numpy as np

from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.tensors.arithmetic import rounded
from bflnode.fl.tensors.parts import Part, elements, part_of, spans
from bflnode.fl.tensors.weights import Tensor, Tensors

from .engine import RoundResult, RoundStart
from .ring import LIMIT, OutOfRangeError, Total, Vector


@dataclass(frozen=True)
class MeanOfUpdates:
    """Moves the global model by `server_step` times the weighted mean update; statistics and counters by the mean."""

    model: TaskModel
    server_step: float = 1.0

    @property
    def length(self) -> int:
        """The model's number of values."""
        return self.model.table.elements

    def update(self, base: Tensors, trained: Tensors) -> Iterator[Vector]:
        """A site's unweighted vector, in pieces."""
        for spec in self.model.table.tensors:
            for span in spans(spec.elements):
                yield np.subtract(elements(trained, spec.name, span), elements(base, spec.name, span), dtype=np.float64)

    def check_statistics(self, base: Tensors, trained: Tensors, max_weight: float) -> None:
        """Raise `OutOfRangeError` with the name of a buffer whose update does not fit into the ring."""
        limit = LIMIT / max_weight
        for name in sorted(self.model.roles.statistics):
            change = np.subtract(trained[name], base[name], dtype=np.float64)
            if np.abs(change).max(initial=0.0) >= limit:
                raise OutOfRangeError(
                    f"the buffer {name} changes by more than {limit:,.0f}, which is too large for secure aggregation: "
                    "divide large inputs by a constant before the layer, or publish without secure_aggregation"
                )

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The next global model."""
        whole = dict.fromkeys(spec.name for spec in self.model.table.tensors)
        return RoundResult(self.advance_part(start.model, whole, total.values.__getitem__, total.sites))

    def advance_part(self, model: Tensors, part: Part, summed: Callable[[slice], Vector], sites: int) -> Tensors:
        """A part of the next global model; `summed` gives a range of the sum of the sites' vectors."""
        tensors: dict[str, Tensor] = {}
        statistics = self.model.roles.statistics
        for name, base in part_of(model, part).items():
            offset = self._offsets[name] + (part[name] or slice(0, 0)).start
            mean = summed(slice(offset, offset + base.size)).reshape(base.shape) / sites
            if base.dtype == np.int64:
                tensors[name] = np.asarray(base.astype(np.int64) + np.rint(mean).astype(np.int64))
            else:
                step = 1.0 if name in statistics else self.server_step
                tensors[name] = rounded(np.asarray(base.astype(np.float64) + step * mean))
        return tensors

    @cached_property
    def _offsets(self) -> dict[str, int]:
        """Where each tensor begins in a vector."""
        specs = self.model.table.tensors
        starts = accumulate((spec.elements for spec in specs), initial=0)
        return {spec.name: start for spec, start in zip(specs, starts, strict=False)}
