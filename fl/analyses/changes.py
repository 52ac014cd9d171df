"""Counts the values that the sites' imports merged or made missing, and the rows of repeated persons."""

from collections.abc import Sequence

import numpy as np

from bflnode.fl.data.samples import EXACT_TARGET, DatasetError, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.checks.changes import MADE_MISSING, MERGED, REPEATED
from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn, comparable
from bflnode.fl.tables.schemas.translation import OTHER

from .cells import SUPPRESSED
from .layout import Layout, Parts
from .limits import MIN_CELL
from .rows import Selection, persons_of
from .state import State


def other_codes(columns: Sequence[SchemaColumn]) -> dict[int, int]:
    """The index of the level that takes unlisted values, by the index of each column that has one."""
    return {
        index: code
        for index, column in enumerate(columns)
        if isinstance(column, CategoryColumn)
        for code, level in enumerate(column.levels)
        if comparable(level) == OTHER
    }


class ChangeCounts:
    """The part of the counting round that reports `LabelledData.changes`.

    Attributes:
        names: the counted variables: the selected columns, then the follow-up time if the analysis uses it.
    """

    def __init__(self, task: SumTask) -> None:
        self._is_of_test_rows, self._selection = task.analysis.evaluates_model, Selection(task)
        columns, time = self._selection.columns, self._selection.schema.time
        times = [time.name] if time is not None and task.analysis.has_curves else []
        self.names = (*(column.name for column in columns), *times)
        self._positions = [*self._selection.positions, *(self._selection.time_position for _ in times)]
        self._other_codes = other_codes(columns)
        self._reports_levels = task.analysis.reports_levels
        per_variable = dict.fromkeys(("merged", "listed_as_other", "made_missing"), len(self.names))
        self.layout: Layout = {**per_variable, "repeated": 1, "unrecorded_sites": 1}

    def counts(self, shard: Shard) -> Parts:
        """A site's counts. Values that became missing count in all rows, since their rows may have been dropped."""
        parts = [held_out(shard)] if self._is_of_test_rows else [shard.train, held_out(shard)]
        records = [(part.changes, part.exact) for part in parts if part.changes is not None and part.exact is not None]
        if len(records) < len(parts):
            return {"unrecorded_sites": 1}
        changes = np.concatenate([codes for codes, _ in records])
        if changes.shape[1] != len(self._selection.stored_schema.columns) - EXACT_TARGET + 1:
            raise DatasetError("the dataset's record of changed values is damaged: add it again")
        is_used = np.ones(len(changes), np.bool_) if self._is_of_test_rows else self._selection.rows(shard).is_used
        merged = np.count_nonzero(changes[is_used] == MERGED, axis=0)[self._positions]
        listed = np.zeros(len(self.names))
        for index, code in self._other_codes.items():
            values = np.concatenate([exact[:, self._positions[index]] for _, exact in records])
            listed[index] = min(MIN_CELL, int((values[is_used] == code).sum() - merged[index]))
        repeated = np.count_nonzero(changes[is_used, -1] == REPEATED)
        # A subset may keep one row of each person. An evaluation counts its persons itself.
        if not self._is_of_test_rows and (persons := persons_of(shard)) is not None:
            sizes = np.unique(persons[is_used], return_counts=True)[1]
            repeated = sizes[sizes > 1].sum()
        return {
            "merged": merged,
            "listed_as_other": listed,
            "made_missing": np.count_nonzero(changes == MADE_MISSING, axis=0)[self._positions],
            "repeated": repeated,
        }

    def published(self, counted: State, final: State) -> Parts:
        """The counts for the final state, without those that are small or would reveal a small one by subtraction."""
        reveals = (counted["listed_as_other"] > 0) & (counted["listed_as_other"] < MIN_CELL)
        if self._reports_levels:
            for index in self._other_codes:
                reveals[index] |= SUPPRESSED in final.arrays.get(f"levels {index}", [SUPPRESSED])
        parts: Parts = {"unrecorded_sites": counted["unrecorded_sites"]}
        for name, is_revealing in (("merged", reveals), ("made_missing", False), ("repeated", False)):
            counts = counted[name]
            parts[name] = np.where((counts > 0) & ((counts < MIN_CELL) | is_revealing), SUPPRESSED, counts)
        return parts
