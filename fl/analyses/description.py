"""Descriptive statistics in three rounds: counts of values, then moments and levels, then histograms."""

import math
from collections.abc import Iterator
from typing import ClassVar

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn
from bflnode.fl.tensors.weights import Tensors

from .cells import SUPPRESSED, mean_and_deviation, merged_ends, power_sums, round_step, run_totals, suppressed
from .curves.kaplan_meier import survival_curves
from .layout import Layout, Parts, Sums, as_counts
from .limits import MIN_CELL, ROWS_PER_BIN
from .rows import Rows, Selection, standardised, varying_rows
from .state import AnalysisError, State, Status
from .survival import curves_in

MAX_BINS = 20
"""Of a histogram, however many rows there are."""


class Description:
    """Summaries of the selected columns, the target and the follow-up time, which together are `variables`."""

    ROWS_NEEDED: ClassVar[str] = f"{ROWS_PER_BIN} are needed: add data"

    def __init__(self, task: SumTask) -> None:
        self.task, self.selection = task, Selection(task)
        self.schema = schema = self.selection.schema
        target = CategoryColumn(name=schema.target, levels=schema.class_names) if schema.classes else None
        roles: tuple[SchemaColumn | None, ...] = (schema.numeric_target or target, schema.time)
        self.variables = (*self.selection.columns, *(column for column in roles if column is not None))
        if not self.variables:
            raise UnsupportedTaskError("there is nothing to describe: name at least one column in `columns`")
        self.survival = None if schema.time is None else survival_curves(task, schema.time, self.selection.columns)

    def layout(self, rounds: int) -> Layout:
        """What is summed after this many rounds."""
        if rounds == 0:
            per_variable = dict.fromkeys(("present", "varying", "sites_with_values"), len(self.variables))
            return {"rows": 1, "dropped": 1, **per_variable, **(self.survival.layout(0) if self.survival else {})}
        layout = dict(self.survival.layout(rounds)) if self.survival else {}
        for index, column in enumerate(self.variables):
            if isinstance(column, NumberColumn):
                layout |= {f"moments {index}": 2} if rounds == 1 else {f"histogram {index}": MAX_BINS}
            elif rounds == 1:
                layout[f"levels {index}"] = len(column.levels)
        return layout

    def counts(self, shard: Shard) -> Parts:
        """How many values each variable has, and how many of them differ from the most common one."""
        rows = self.selection.rows(shard)
        columns = (_values(rows, index) for index in range(len(self.variables)))
        present, varying = np.array([(len(values), varying_rows(values)) for values in columns]).T
        per_variable = {"present": present, "varying": varying, "sites_with_values": present > 0}
        groups = self.survival.counts(rows) if self.survival else {}
        return {"rows": len(rows), "dropped": rows.dropped, **per_variable, **groups}

    def check(self, state: State) -> None:
        """Apply the disclosure checks to the pooled counts; raises `AnalysisError`."""
        if state.number("rows") < ROWS_PER_BIN:
            raise AnalysisError(Status.FEW_ROWS)
        sites = state["sites_with_values"]
        if (sites[-1] if self.schema.target else sites.max()) < self.task.min_sites:
            raise AnalysisError(Status.FEW_SITES)

    def statistic(self, state: State, _model: Tensors, shard: Shard, /) -> Parts:
        """The site's sums for the variables that pass the disclosure checks."""
        rows, released = self.selection.rows(shard), self.released(state)
        parts: Parts = {}
        if self.survival and len(self.variables) - 1 in released and not 0 < state["varying"][-2] < MIN_CELL:
            # The overall curve minus those of both levels is the curve of the rows with a missing value.
            missing = state.number("rows") - state["present"]
            may_group = [index in released and not 0 < count < MIN_CELL for index, count in enumerate(missing)]
            parts = self.survival.statistic(state, self._curve_rows(state, rows), may_group)
        for index in released:
            column, values = self.variables[index], _values(rows, index)
            if isinstance(column, CategoryColumn):
                if state.rounds == 1:
                    parts[f"levels {index}"] = np.bincount(values.astype(np.intp))
            elif state.rounds == 1:
                parts[f"moments {index}"] = power_sums(standardised(values, column))
            else:
                below = [np.count_nonzero(values < edge) for edge in bin_edges(state, index)]
                parts[f"histogram {index}"] = np.diff([0, *below, len(values)])
        return parts

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """Keep the moments and level counts, or end with the histograms."""
        del is_last
        state = self.survival.advance(state, sums) if self.survival else state
        if state.rounds == 0:
            return state
        arrays: Parts = {}
        for index in self.released(state):
            column, levels, moments = self.variables[index], f"levels {index}", f"moments {index}"
            if isinstance(column, CategoryColumn):
                arrays[levels] = suppressed(as_counts(sums[levels])) if state.rounds == 1 else state[levels]
            elif state.rounds == 1:
                present = float(state["present"][index])
                arrays[moments] = mean_and_deviation(sums[moments], present, column.centre, column.scale)
            else:
                edges = bin_edges(state, index)
                counts = as_counts(sums[f"histogram {index}"])[: len(edges) + 1]
                ends = merged_ends(counts)
                arrays[moments] = state[moments]
                arrays[f"edges {index}"] = [edges[end - 1] for end in ends[:-1]]
                arrays[f"histogram {index}"] = run_totals(counts, ends)
        if state.rounds == 1:
            return state.updated(arrays)
        return state.ended({**arrays, "present": self._published_counts(state), **curves_in(state)})

    def checked_counts(self, state: State) -> Iterator[tuple[str, float]]:
        """The counts that must reach the minimum cell size, each with a name, for a site with a higher minimum."""
        for index in self.released(state):
            yield self.variables[index].name, state["varying"][index]
            yield from ((self.variables[index].name, count) for count in state.arrays.get(f"levels {index}", ()))

    def _curve_rows(self, state: State, rows: Rows) -> Rows:
        del state
        return rows

    def _published_counts(self, state: State) -> Vector:
        """The numbers of values. That of a withheld variable may be a few people's, or the size of one site."""
        present = state["present"]
        is_shown = (present == 0) | (present == state.number("rows")) | (self.task.version == 1)
        is_shown[self.released(state)] = True
        return np.where(is_shown, present, SUPPRESSED)

    def released(self, state: State) -> list[int]:
        """The variables whose summary singles out neither a few rows nor a site."""
        is_safe = (state["varying"] >= MIN_CELL) & (state["sites_with_values"] >= self.task.min_sites)
        return [int(index) for index in np.flatnonzero(is_safe)]


def _values(rows: Rows, index: int) -> Vector:
    """The values of a variable that are not missing."""
    selected = len(rows.values)
    values: Vector = rows.values[index] if index < selected else (rows.target, rows.time)[index - selected]
    return values[np.isfinite(values)]


def bin_edges(state: State, index: int) -> list[float]:
    """Round bin edges within two standard deviations of the mean. The outer bins are open, which hides extremes."""
    mean, deviation = map(float, state[f"moments {index}"])
    bins = min(MAX_BINS, int(state["present"][index]) // ROWS_PER_BIN)
    if bins < 2 or deviation <= 0:
        return []
    step = round_step(4 * deviation / (bins - 1))
    multiples = range(math.ceil((mean - 2 * deviation) / step), math.floor((mean + 2 * deviation) / step) + 1)
    return [float(f"{multiple * step:.14g}") for multiple in multiples[: bins - 1]]  # 3 * 0.1 is above 0.3
