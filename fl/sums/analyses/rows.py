"""The rows of a site that an analysis uses: training and test rows together, unclipped, in float64."""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, Shard, printable
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.schema import Schema

BLOCK_ROWS = 512
"""Rows that are processed at once; with 100 columns they fit into the CPU cache."""


@dataclass(frozen=True, slots=True)
class Rows:
    """Selected rows, in original units.

    Attributes:
        values: (selected columns, rows): numbers and level indices, NaN where missing.
        target: (rows,), the label or the number.
        time: (rows,), NaN without survival times.
        is_used: for each stored row.
        dropped: rows of the site's table that are not used.
    """

    values: Vector
    target: Vector
    time: Vector
    is_used: NDArray[np.bool_]
    dropped: int

    def __len__(self) -> int:
        return len(self.target)


class Selection:
    """The columns that a task analyses. A regression uses complete cases, and `describe` every row."""

    def __init__(self, task: SumTask) -> None:
        if not task.schema:
            raise UnsupportedTaskError(f"the analysis {task.method} works on tables: give the task a schema")
        self._task, self.schema = task, Schema.from_bytes(task.schema)
        self.positions = task.columns or tuple(range(len(self.schema.columns)))
        if max(self.positions) >= len(self.schema.columns):
            raise UnsupportedTaskError("the task selects a column that its schema lacks: correct `columns`")
        self.columns = tuple(self.schema.columns[position] for position in self.positions)

    def rows(self, shard: Shard, *, by_time: bool = False) -> Rows:
        """Select a site's rows; `by_time` sorts them by descending time, with events last among ties.

        Raises:
            DatasetError: the dataset has another schema, no exact values, or several rows per person.
        """
        if shard.schema != self._task.schema:
            raise DatasetError("the dataset was read with another schema: add it again with the task's schema")
        train, test = shard.train.exact, held_out(shard).exact
        if train is None or test is None:
            raise DatasetError("the dataset holds only rounded, clipped values: add it again with `data add --force`")
        _refuse_repeated_units(shard)
        wanted = [*self.positions, EXACT_TARGET, EXACT_TIME]
        order = np.arange(len(train) + len(test))
        if by_time:
            event, time = (np.concatenate([train[:, at], test[:, at]]) for at in (EXACT_TARGET, EXACT_TIME))
            order = np.lexsort((event, -time))
        table, is_used, used = np.empty((len(wanted), len(order))), np.zeros(len(order), np.bool_), 0
        for start in range(0, len(order), BLOCK_ROWS):
            indices = order[start : start + BLOCK_ROWS]
            block, is_test = train[np.minimum(indices, len(train) - 1)], indices >= len(train)
            block[is_test] = test[indices[is_test] - len(train)]
            block = block.T[wanted] if self._task.columns else block.T
            is_usable = is_used[indices] = self._is_usable(block)
            block = block if is_usable.all() else block[:, is_usable]
            table[:, used : used + block.shape[1]] = block
            used += block.shape[1]
        table = table[:, :used]
        return Rows(table[:-2], table[-2], table[-1], is_used, shard.dropped + len(order) - used)

    def _is_usable(self, block: Vector) -> NDArray[np.bool_]:
        required = block[:-1] if self._task.analysis.uses_complete_cases else block[-2:-1]
        is_usable = np.asarray(np.isfinite(required).all(axis=0))
        needs_time = self.schema.time is not None and self._task.analysis.has_curves
        return is_usable & (block[-1] >= 0) if needs_time else is_usable


def standardised(values: Vector, column: NumberColumn) -> Vector:
    """Values in schema-scaled units, without the column's transform and without clipping."""
    return (values - column.centre) / column.scale


def varying_rows(values: Vector) -> int:
    """A lower bound on the rows that differ from the most common value; exact if most rows have that value."""
    if not len(values):
        return 0
    median = np.partition(values, len(values) // 2)[len(values) // 2]
    return min(int(np.count_nonzero(values != median)), (len(values) + 1) // 2)


def _refuse_repeated_units(shard: Shard) -> None:
    units = [part.units for part in (shard.train, held_out(shard)) if part.units is not None]
    if units and not np.diff(np.sort(np.concatenate(units))).all():
        raise DatasetError(
            f"several rows have the same {printable(shard.unit) or 'person'}, but standard errors and disclosure "
            "checks assume independent rows: keep one row per person, and add the dataset again"
        )
