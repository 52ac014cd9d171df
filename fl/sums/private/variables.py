"""The variables of a private `describe`, and their values at a site."""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.analyses.rows import Selection
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn


class Variables:
    """The selected columns, the target and the follow-up time."""

    def __init__(self, task: SumTask) -> None:
        self._task, selection = task, Selection(task)
        self.schema = schema = selection.schema
        target = schema.numeric_target or CategoryColumn(name=schema.target, levels=schema.class_names)
        self.columns = (*selection.columns, target, *([schema.time] if schema.time else []))
        self._positions = [*selection.positions, EXACT_TARGET, *([EXACT_TIME] if schema.time else [])]

    def values(self, shard: Shard) -> tuple[Vector, NDArray[np.uint64] | None]:
        """(variables, rows) with NaN where a value is missing, and each row's person if the dataset has persons."""
        if shard.schema != self._task.schema:
            raise DatasetError("the dataset was read with another schema: add it again with the task's schema")
        train, test = shard.train, held_out(shard)
        if train.exact is None or test.exact is None:
            raise DatasetError("the dataset holds only rounded, clipped values: add it again with `data add --force`")
        table = np.concatenate([train.exact[:, self._positions], test.exact[:, self._positions]]).T
        return table, None if train.units is None or test.units is None else np.concatenate([train.units, test.units])
