"""The engine of a `trees` task. The method is described in docs/internals/algorithms.md.

The model holds the growing trees too. The solver state is only the number of steps that have succeeded, so a failed
round costs the last tree, and a task's initial weights are never read.
"""

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.models.forest import TREES, level_nodes, packed
from bflnode.fl.sums.engine import RoundResult, RoundStart, Statistic, UnsupportedTaskError
from bflnode.fl.sums.ring import SpoiltSumError, Total, size_bytes
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensor

from .binning import binning_tensors, count_values
from .histograms import remembered_histograms, site_histograms
from .layout import Layout
from .splits import split_level

MAX_VECTOR_BYTES = 2**25
"""Every validator downloads each site's vector in every round. 32 MiB hold 347 numbers with two classes at depth 6."""

MAX_TARGET_MAGNITUDE = 1e30
"""A numeric target's centre and scale must leave room for the leaves in a float32 model."""

_STATE_BYTES = 8


@dataclass(frozen=True, slots=True)
class TreesEngine:
    """The `Engine` of gradient-boosted trees."""

    layout: Layout
    network: Architecture
    learning_rate: float

    @property
    def length(self) -> int:
        """Values in a site's vector."""
        return self.layout.length

    def budget_share(self, number: int) -> float:
        """Equal parts, although no task on trees has a privacy budget."""
        return float(1 <= number <= self.layout.trees + 1) / (self.layout.trees + 1)

    def statistic(self, start: RoundStart, shard: Shard) -> Statistic:
        """The counts or histograms of the site's training rows."""
        data = self._training_rows(shard)
        if step := _step(start):
            return Statistic(site_histograms(self.layout, step, start.model, data))
        return Statistic(count_values(self.layout, data))

    def stored_statistic(self, start: RoundStart, path: Path) -> Statistic:
        """As `statistic`, for a dataset's file. Once its rows are binned, it is read again only if it changes."""
        if not _step(start) or not path.is_file():
            return self.statistic(start, load_shard(path, exact=False))

        def load() -> LabelledData:
            return self._training_rows(load_shard(path, exact=False))

        status = path.stat()
        identity = repr((self.network.id, path, status.st_ino, status.st_mtime_ns, status.st_size)).encode()
        return Statistic(remembered_histograms(self.layout, _step(start), start.model, identity, load))

    def _training_rows(self, shard: Shard) -> LabelledData:
        data, network = shard.train, self.network
        if (data.input_shape, data.classes) != (network.input_shape, network.classes) or (
            network.classes == 1 and data.targets is None
        ):
            raise DatasetError("the dataset was not encoded with the task's schema: add it again with that schema")
        return data

    def advance(self, start: RoundStart, total: Total) -> RoundResult:
        """The model with its bins, or with one more level of each growing tree."""
        step, model = _step(start), dict[str, Tensor]()
        for spec in self.network.table.tensors:
            model[spec.name] = np.zeros(spec.shape, spec.dtype.numpy)
            if step:
                model[spec.name][...] = start.model[spec.name]
        with np.errstate(all="ignore"):
            if step:
                self._grow(model, step, total)
            else:
                model |= binning_tensors(self.layout, total.values)
        if not all(np.isfinite(tensor).all() for tensor in model.values()):
            raise SpoiltSumError("the sum gives a model that is not finite")
        return RoundResult(model, (step + 1).to_bytes(_STATE_BYTES, "little"))

    def _grow(self, model: dict[str, Tensor], step: int, total: Total) -> None:
        for growth in self.layout.growths(step):
            level, place = split_level(self.layout, growth, total.values), (growth.tree, level_nodes(growth.level))
            model["splits.column"][place] = level.columns
            model["splits.right"][place] = packed(level.goes_right)
            model["splits.gain"][place] = level.gains
            if growth.is_last:  # below a shallow tree's last level, all rows go left
                stride = 2 ** (self.layout.depth - 1 - growth.level)
                model["leaves"][growth.tree, ::stride] = self.learning_rate * level.steps


def trees_engine(task: SumTask) -> TreesEngine:
    """The engine of a task.

    Raises:
        ValueError: the task has an epsilon, no valid schema, another model than the schema's, or too large a vector.
    """
    if task.is_private or not task.schema or task.manifest:
        raise UnsupportedTaskError("trees need a schema, and take neither an epsilon nor a manifest: change the task")
    schema, network = Schema.from_bytes(task.schema), architecture(task.architecture_id)
    expected = f"{TREES}/1x1x{schema.features}/{len(schema.class_names)}/{task.rounds - 1}x{network.depth}"
    if network.id != expected:
        raise UnsupportedTaskError(f"this schema and {task.rounds} rounds need the architecture {expected}: use it")
    if (target := schema.numeric_target) and max(abs(target.centre), target.scale) > MAX_TARGET_MAGNITUDE:
        raise UnsupportedTaskError("the target's centre or scale is too large for float32: use a larger unit")
    layout = Layout(schema, network.trees, network.depth, task.version)
    if (size := size_bytes(layout.length)) > MAX_VECTOR_BYTES:
        fitting = [
            depth
            for depth in range(1, layout.depth)
            if size_bytes(Layout(schema, layout.trees, depth).length) <= MAX_VECTOR_BYTES
        ]
        raise UnsupportedTaskError(
            f"with {len(schema.columns)} columns, {layout.scores} values per leaf and depth {layout.depth}, a site's "
            f"histograms take {size / 2**20:.1f} MiB per round, and the limit is {MAX_VECTOR_BYTES // 2**20} MiB: "
            f"{f'set depth = {fitting[-1]}, or ' if fitting else ''}remove columns from the schema"
        )
    return TreesEngine(layout, network, task.learning_rate)


def _step(start: RoundStart) -> int:
    return int.from_bytes(start.state[:_STATE_BYTES], "little")
