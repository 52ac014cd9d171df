"""The row sets over which an analysis sums values, as far as its requester chooses them.

These are its rows after subset and filters, and their parts by level, interval, cell of an interaction, censoring
time and hazard cut. Empty cells are not a choice, and one patient's missing value would make most real plans fail.
So the sets are taken from a copy of the data in which each empty cell has the most common value of its column.
"""

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace

import numpy as np

from bflnode.fl.analyses.cells import SUPPRESSED, suppressed
from bflnode.fl.analyses.comparisons.table_one import passed_groups
from bflnode.fl.analyses.curves.kaplan_meier import SurvivalCurves
from bflnode.fl.analyses.design import Design
from bflnode.fl.analyses.rows import Selection
from bflnode.fl.analyses.state import State, Status
from bflnode.fl.data.samples import EXACT_TIME, LabelledData, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.checks.changes import MADE_MISSING
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema

from .leverage import Mask


class RowSets:
    """The sets of one analysis.

    Attributes:
        count: their number, which depends only on the task.
        definitions: one key per set. Sets with equal keys have the same rows, unless a filter discards values.
        counted: the indices of the sets that decide the analysis' count of events: its rows, and its censoring time.
        columns: the names of all columns that the analysis reads.
        time: the name of its follow-up time; empty if it uses none.
    """

    def __init__(self, task: SumTask) -> None:
        self.task, self._selection = task, Selection(task)
        schema, planned = self._selection.schema, self._selection.planned
        self.time = schema.time.name if schema.time is not None and task.analysis.has_curves else ""
        names = planned.columns if planned else (*(one.name for one in self._selection.columns), schema.target)
        self.columns = tuple(filter(None, (*names, self.time)))
        terms = Design(self._selection, has_intercept=False).terms if task.analysis.is_regression else ()
        supports = {
            frozenset(part.name for part in term.parts if part.level is not None) or term.name: term
            for term in terms
            if term.has_support
        }
        self._terms = list(supports.values())
        self._is_grouped = planned is not None and bool(planned.by)
        self._curves = SurvivalCurves(self._selection.columns if self.time and not (terms or self._is_grouped) else ())
        self._groups = list(self._curves.groups)
        if self._is_grouped and isinstance(by := self._selection.columns[0], CategoryColumn):
            self._groups += [(0, level) for level in range(len(by.levels))]
        self._censor_at = planned.censor_at if planned else None
        self._cuts = planned.hazard_cuts if planned else ()
        self.count = len(self._groups) + len(self._terms) + (self._censor_at is not None) + len(self._cuts)
        self.counted = (0,) if self._censor_at is None else (0, len(self._groups) + len(self._terms))
        parts: list[Hashable] = [one and (self._selection.columns[one[0]].name, one[1]) for one in self._groups]
        parts += supports
        parts += [] if self._censor_at is None else [("censored", self.time, self._censor_at)]
        parts += [("after", self.time, self._censor_at, cut) for cut in self._cuts]
        subset = frozenset(planned.subset if planned else ())
        self.definitions = tuple((subset, part) for part in parts)

    def masks(self, shard: Shard) -> Mask:
        """(sets, stored rows)."""
        rows = self._selection.rows(shard)
        parts = [np.ones(len(rows), np.bool_) if one is None else rows.values[one[0]] == one[1] for one in self._groups]
        parts += [term.support(rows) for term in self._terms]
        parts += [] if self._censor_at is None else [rows.time >= self._censor_at]
        parts += [rows.time > cut for cut in self._cuts]
        return np.array([rows.stored_mask(part) for part in parts])

    def summed(self, state: State) -> list[int]:
        """The sets that the pooled one-way counts allow. A description draws no curve for a suppressed level."""
        if state.status is not Status.RUNNING:
            return []
        withheld = {
            index
            for curves in self._curves.groupings.values()
            for index, count in zip(curves, suppressed(state["group_rows"][curves]), strict=True)
            if count == SUPPRESSED
        }
        if self._is_grouped:
            withheld = {1 + int(level) for level in np.flatnonzero(~passed_groups(state, self.task.min_sites))}
        return [index for index in range(self.count) if index not in withheld]


def without_empty_cells(shard: Shard, names: Sequence[str], filtered: Mapping[str, Mask] | None = None) -> Shard:
    """A dataset in which the empty cells of these columns have the column's most common value.

    Args:
        shard: a table's rows.
        names: columns of its schema.
        filtered: by column name, the rows whose value the task's schema discards; they stay missing. None for a
            stored dataset, which has no dictionary to compare with.
    """
    schema, parts = Schema.from_bytes(shard.schema), (shard.train, held_out(shard))
    tables = [part.exact for part in parts if part.exact is not None]
    if len(tables) < len(parts):
        return shard
    places = [*enumerate(schema.columns), (EXACT_TIME, schema.time)]
    filled: list[Vector] = []
    for position, column in ((at, one) for at, one in places if one is not None and one.name in names):
        values = np.concatenate([table[:, position] for table in tables])
        is_missing = np.isnan(values)
        is_discarded = _discarded(parts, position, column) if filtered is None else filtered.get(column.name, np.False_)
        is_empty = is_missing & ~is_discarded
        if is_empty.any() and not is_missing.all():
            filled = filled or [table.copy() for table in tables]
            levels = column.levels if isinstance(column, CategoryColumn) else ()
            common = _most_common(values[~is_missing], levels)
            for table, rows in zip(filled, np.split(is_empty, [len(shard.train)]), strict=True):
                table[rows, position] = common
    if not filled:
        return shard
    test = replace(shard.test, exact=filled[1]) if len(parts[1]) else shard.test
    return replace(shard, train=replace(shard.train, exact=filled[0]), test=test)


def _discarded(parts: Sequence[LabelledData], position: int, column: SchemaColumn) -> Mask | np.bool_:
    """The missing values of a stored dataset that its schema may have caused.

    Numbers in a `missing` list leave no record, so then all count. An unlisted level does not count, because drafted
    schemas leave out rare levels.
    """
    if not isinstance(column, NumberColumn) or not (column.missing or np.isfinite(column.limits).any()):
        return np.False_
    records = [part.changes for part in parts if part.changes is not None]
    if column.missing or len(records) < len(parts):
        return np.True_
    at = position - (position == EXACT_TIME)  # `changes` has one more column at its end
    return np.concatenate([codes[:, at] == MADE_MISSING for codes in records])


def _most_common(values: Vector, levels: Sequence[str]) -> float:
    """Among equally common values, the middle one; levels are ordered by name, whatever the schema's order."""
    distinct, counts = np.unique(values, return_counts=True)
    tied = distinct[counts == counts.max()].tolist()
    tied = sorted(tied, key=lambda code: levels[int(code)].casefold()) if levels else tied
    return float(tied[len(tied) // 2])
