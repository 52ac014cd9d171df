"""The variables of a private `describe`, and their values at a site."""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.rows import Selection
from bflnode.fl.data.samples import EXACT_TARGET, DatasetError, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.formulas.basis import matches
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn


class DescribedColumns:
    """The selected columns, and then the outcome and the follow-up time if the analysis has them."""

    def __init__(self, task: SumTask) -> None:
        self._selection = selection = Selection(task)
        if selection.planned and (options := sorted(selection.planned.options - {"subset"})):
            raise UnsupportedTaskError(f"with an epsilon, describe takes only subset and by: leave out {options[0]}")
        self.schema = schema = selection.schema
        self.counted_target = selection.stored_schema.target
        """The column without whose value the import drops a row; empty for a data dictionary."""
        self.columns, self._positions = list(selection.columns), list(selection.positions)
        if schema.target:
            self.columns.append(schema.numeric_target or CategoryColumn(name=schema.target, levels=schema.class_names))
            self._positions.append(selection.variables.position(schema.target) if selection.planned else EXACT_TARGET)
        if schema.time:
            self.columns.append(selection.variables[schema.time.name])
            self._positions.append(selection.time_position)

    def values(self, shard: Shard) -> tuple[Vector, NDArray[np.uint64] | None]:
        """The subset's values (columns, rows), NaN where missing; and each row's person if the dataset has persons."""
        selection, train, test = self._selection, shard.train, held_out(shard)
        is_kept = selection.subset_mask(shard)
        if train.exact is None or test.exact is None:
            raise DatasetError("the dataset holds only rounded, clipped values: add it again with `data add --force`")
        table = np.concatenate([train.exact[:, self._positions], test.exact[:, self._positions]])[is_kept].T
        if (planned := selection.planned) is not None and planned.event:
            outcome = table[len(selection.columns)]
            is_event = matches(selection.variables[planned.outcome], planned.event, outcome)
            outcome[:] = np.where(np.isnan(outcome), np.nan, is_event)
        if train.units is None or test.units is None:
            return table, None
        return table, np.concatenate([train.units, test.units])[is_kept]
