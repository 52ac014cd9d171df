"""Descriptive statistics overall and for each level of `by`.

    counting round   one-way counts, and the size of each group
    second round     overall moments and level counts; each group's number of values
    third round      each group's moments and level counts, a first histogram, the curves and the log-rank test
    fourth round     a second histogram, which gives the quartiles
    later rounds     from version 3 on, further histograms while they can narrow a quartile

A group's sums leave the sites only after its counts have passed. Rare levels are pooled before they are split by group.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from bflnode.fl.analyses.cells import SUPPRESSED, mean_and_deviation, power_sums
from bflnode.fl.analyses.curves.gaps import Gap
from bflnode.fl.analyses.curves.kaplan_meier import SurvivalCurves
from bflnode.fl.analyses.description import Description, bin_edges
from bflnode.fl.analyses.layout import Layout, Parts, Sums, as_counts
from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.analyses.rows import Rows, standardised, varying_rows
from bflnode.fl.analyses.state import State
from bflnode.fl.analyses.ties import tied_times
from bflnode.fl.data.samples import Shard
from bflnode.fl.formulas.analysis_registry import QUARTILE_ROUNDS
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.linalg import upper_length
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tensors.weights import Tensors

from . import log_rank
from .brackets import Bracket, QuartileSearch, read_brackets
from .quartiles import MAX_CELLS, MIN_VALUES, histogram
from .suppression import Mask, hidden_cells, shown_groups

MAX_GROUPS = 12
"""A table with more columns does not fit on a page, and most of its cells would be suppressed."""

ROUNDS = 4

_PUBLISHED = ("present", "levels ", "moments ", "edges ", "histogram ", "curve ", "shown ", "log_rank")
"""The beginnings of the names of the arrays that the final state keeps."""


class TableOne(Description):
    """A description whose first variable is the column `by`. Rows without a value there are dropped.

    Attributes:
        levels: the names of the groups. As a series, group g has the number g + 1, and all rows have 0.
    """

    def __init__(self, task: SumTask) -> None:
        super().__init__(task)
        column = self.variables[0]
        assert isinstance(column, CategoryColumn), "the plan was validated"
        self.levels = column.levels
        if len(self.levels) > MAX_GROUPS:
            raise UnsupportedTaskError(
                f"{task.name}: by: {column.name} has {len(self.levels)} levels, but a table has at most {MAX_GROUPS} "
                "groups: merge levels, or describe single levels with `subset`"
            )
        if task.rounds < ROUNDS:
            raise UnsupportedTaskError(
                f"with `by`, the analysis {task.name} needs at least {ROUNDS} rounds: remove `rounds`, since it ends "
                "as soon as it has a result"
            )
        self.survival = SurvivalCurves([column], task.report_times, task.version) if self.survival else None

    def layout(self, rounds: int) -> Layout:
        """The layout of a site's sums after this many rounds."""
        groups, variables = len(self.levels), len(self.variables)
        layout = dict(super().layout(rounds)) if rounds < ROUNDS - 1 else {}
        if rounds == 0:
            return layout | {"by_rows": groups, "by_sites": groups}
        if rounds == 1:
            per_cell = dict.fromkeys(("cell_rows", "cell_varying", "cell_sites"), variables * (groups + 1))
            return layout | per_cell | {"fractions": variables, "negatives": variables, "sites_with_events": 1}
        for index, column in list(enumerate(self.variables))[1:]:
            if isinstance(column, NumberColumn):
                layout |= {f"bins {index} {series}": MAX_CELLS for series in range(groups + 1)}
            if rounds == 2:
                size = 2 if isinstance(column, NumberColumn) else len(column.levels)
                layout |= {f"sums {index} {group}": size for group in range(groups)}
        return layout | ({"scores": groups + upper_length(groups)} if rounds == 2 and self.survival else {})

    def counts(self, shard: Shard) -> Parts:
        """With the size of each group."""
        sizes = np.bincount(self.selection.rows(shard).values[0].astype(np.intp), minlength=len(self.levels))
        return super().counts(shard) | {"by_rows": sizes, "by_sites": sizes > 0}

    def statistic(self, state: State, model: Tensors, shard: Shard, /) -> Parts:
        """The site's sums for the groups and variables that pass the disclosure checks."""
        parts = super().statistic(state, model, shard) if state.rounds < ROUNDS - 1 else {}
        rows = self._without_hidden_groups(state, self.selection.rows(shard))
        if state.rounds == 1:
            return parts | self._cell_counts(state, rows)
        for index in self._compared(state):
            column, series = self.variables[index], self._series(rows, index)
            for number, _, edges in self._histograms(state, index):
                parts[f"bins {index} {number}"] = histogram(series[number], edges)
            for group in np.flatnonzero(self.shown_cells(state, index)) if state.rounds == 2 else ():
                if isinstance(column, NumberColumn):
                    parts[f"sums {index} {group}"] = power_sums(standardised(series[group + 1], column))
                else:
                    counts = np.bincount(series[group + 1].astype(np.intp), minlength=len(column.levels))
                    parts[f"sums {index} {group}"] = np.where(state[f"levels {index}"] == SUPPRESSED, 0, counts)
        if state.rounds == 2 and self._has_log_rank(state):
            times = tied_times(rows.time)[0] if self.task.version >= 3 else rows.time
            parts["scores"] = log_rank.site_sums(times, rows.target, rows.values[0], len(self.levels))
        return parts

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """Keep the counts that the next round needs, or end with the quartiles."""
        if state.rounds == 0:
            return state
        if state.rounds == 1:
            names = ("cell_rows", "cell_varying", "cell_sites", "fractions", "negatives", "sites_with_events")
            return super().advance(state, sums, is_last=is_last).updated({one: as_counts(sums[one]) for one in names})
        found: Parts = {}
        is_open = False
        if state.rounds == 2:
            state = state.updated(super().advance(state, sums, is_last=is_last).arrays)
            if self._has_log_rank(state):
                found["log_rank"] = log_rank.chi_squared(sums["scores"], len(self.levels))
        for index in self._compared(state):
            found |= self._group_summaries(state, sums, index) if state.rounds == 2 else {}
            for number, distribution, edges in self._histograms(state, index):
                counts = as_counts(sums[f"bins {index} {number}"])[: len(edges) + 1]
                if state.rounds == 2:
                    found[f"first_bins {index} {number}"] = counts
                elif self.task.version >= 3:
                    brackets = distribution.narrowed(edges, counts, self._brackets(state, index, number))
                    is_open |= any(one.is_open for one in brackets)
                    found[f"brackets {index} {number}"] = brackets
                    found[f"shown brackets {index} {number}"] = distribution.estimates(brackets)
                else:
                    found[f"shown quartiles {index} {number}"] = distribution.quartiles(edges, counts)
        state = state.updated(found)
        continues = is_open and not is_last and state.rounds + 1 < QUARTILE_ROUNDS
        return state if state.rounds == 2 or continues else state.ended(self._published(state))

    def shown_cells(self, state: State, index: int) -> Mask:
        """The groups in which a variable is summarised."""
        rows, varying, sites = (self._cells(state, name, index) for name in ("cell_rows", "cell_varying", "cell_sites"))
        is_numeric = isinstance(self.variables[index], NumberColumn)
        evidence, least = (varying, MIN_CELL) if is_numeric else (rows, ROWS_PER_BIN)
        return shown_groups(rows, evidence, sites, least=least, min_sites=self.task.min_sites)[:-1]

    def checked_counts(self, state: State) -> Iterator[tuple[str, float]]:
        """The counts that a site with a higher minimum cell size checks, each with a name."""
        yield from super().checked_counts(state)
        by = self.variables[0].name
        yield from ((by, rows) for rows in state["by_rows"][passed_groups(state, self.task.min_sites)])
        for index in self._compared(state) if state.rounds > 1 else ():
            name = f"{self.variables[index].name} by {by}"
            yield from ((name, count) for count in self._cells(state, "cell_varying", index))
            for group in range(len(self.levels)):
                yield from ((name, count) for count in state.arrays.get(f"shown levels {index} {group}", ()))

    def _curve_rows(self, state: State, rows: Rows) -> Rows:
        return self._without_hidden_groups(state, rows)

    def _without_hidden_groups(self, state: State, rows: Rows) -> Rows:
        """The rows, of which those of withheld groups are in one further group."""
        values = rows.values.copy()
        values[0, ~passed_groups(state, self.task.min_sites)[values[0].astype(np.intp)]] = len(self.levels)
        return replace(rows, values=values)

    def _compared(self, state: State) -> list[int]:
        return [index for index in self.released(state) if index]

    def _cells(self, state: State, name: str, index: int) -> Vector:
        return np.array(state[name].reshape(len(self.variables), -1)[index])

    def _series(self, rows: Rows, index: int) -> list[Vector]:
        """A variable's values that are not missing: all, those of each group, and those of the withheld groups."""
        selected = len(rows.values)
        values = rows.values[index] if index < selected else (rows.target, rows.time)[index - selected]
        is_present = np.isfinite(values)
        members = (rows.values[0] == group for group in range(len(self.levels) + 1))
        return [values[is_present], *(values[is_present & is_member] for is_member in members)]

    def _cell_counts(self, state: State, rows: Rows) -> Parts:
        """Each variable's counts in each group. The withheld groups are counted together, as a last one."""
        present, varying = np.zeros((2, len(self.variables), len(self.levels) + 1))
        fractions, negatives = np.zeros((2, len(self.variables)))
        for index in self._compared(state):
            every, *groups = self._series(rows, index)
            present[index] = [len(values) for values in groups]
            if isinstance(self.variables[index], NumberColumn):
                varying[index] = [varying_rows(values) for values in groups]
                fractions[index], negatives[index] = (every % 1).any(), (every < 0).any()
        has_events = bool(self.survival) and bool(rows.target[rows.values[0] < len(self.levels)].any())
        cells: Parts = {"cell_rows": present, "cell_varying": varying, "cell_sites": present > 0}
        return cells | {"fractions": fractions, "negatives": negatives, "sites_with_events": has_events}

    def _has_log_rank(self, state: State) -> bool:
        is_released = len(self.variables) - 1 in self.released(state) and not 0 < state["varying"][-2] < MIN_CELL
        if not self.survival or not is_released or passed_groups(state, self.task.min_sites).sum() < 2:
            return False
        return state.number("sites_with_events") >= self.task.min_sites

    def _histograms(self, state: State, index: int) -> Iterator[tuple[int, QuartileSearch, list[float]]]:
        """The series that get quartiles, each with the edges of this round.

        The first edges depend only on the overall moments, since those of the groups arrive in the same round.
        """
        if not isinstance(self.variables[index], NumberColumn):
            return
        sizes = [state["present"][index], *self._cells(state, "cell_rows", index)[:-1] * self.shown_cells(state, index)]
        for number in (number for number, rows in enumerate(sizes) if rows >= MIN_VALUES):
            distribution, edges = self._first_histogram(state, index, number)
            if state.rounds > 2 and self.task.version >= 3:
                edges = distribution.next_edges(self._brackets(state, index, number))
            elif state.rounds > 2:
                edges = distribution.second_edges(edges, state[f"first_bins {index} {number}"])
            yield number, distribution, edges

    def _first_histogram(self, state: State, index: int, number: int) -> tuple[QuartileSearch, list[float]]:
        """A series' summary, with its own moments once they are known, and its first edges."""
        rows = self._cells(state, "cell_rows", index)[number - 1] if number else state["present"][index]
        moments = f"shown moments {index} {number - 1}" if number and state.rounds > 2 else f"moments {index}"
        mean, deviation = state[moments].tolist()
        is_whole, has_negatives = not state["fractions"][index], bool(state["negatives"][index])
        search = QuartileSearch(int(rows), mean, deviation, is_whole, has_negatives)
        return search, search.first_edges(bin_edges(state, index))

    def _brackets(self, state: State, index: int, number: int) -> list[Bracket]:
        if (stored := state.arrays.get(f"brackets {index} {number}")) is not None:
            return read_brackets(stored)
        search, edges = self._first_histogram(state, index, number)
        return search.narrowed(edges, state[f"first_bins {index} {number}"])

    def _group_summaries(self, state: State, sums: Sums, index: int) -> Parts:
        column, rows = self.variables[index], self._cells(state, "cell_rows", index)
        groups = np.flatnonzero(self.shown_cells(state, index)).tolist()
        found: Parts = {f"shown rows {index} {group}": rows[group] for group in groups}
        if isinstance(column, NumberColumn):
            for group in groups:
                moments = mean_and_deviation(sums[f"sums {index} {group}"], rows[group], column.centre, column.scale)
                found[f"shown moments {index} {group}"] = moments
            return found
        # The suppressed levels form a last row, and the withheld groups a last column. Both follow from the totals.
        is_listed = state[f"levels {index}"] != SUPPRESSED
        totals = np.where(is_listed, state[f"levels {index}"], 0)
        table = np.zeros((len(column.levels) + 1, len(groups) + 1))
        for at, group in enumerate(groups):
            counts = sums[f"sums {index} {group}"] * is_listed
            table[:, at] = as_counts(np.append(counts, rows[group] - counts.sum()))
        table[:, -1] = as_counts(np.append(totals, state["present"][index] - totals.sum()) - table.sum(axis=1))
        shown = np.where(hidden_cells(table)[:-1] | ~is_listed[:, None], SUPPRESSED, table[:-1])
        return found | {f"shown levels {index} {group}": shown[:, at] for at, group in enumerate(groups)}

    def _published(self, state: State) -> Parts:
        arrays: Parts = {name: values for name, values in state.arrays.items() if name.startswith(_PUBLISHED)}
        arrays.pop("levels 0", None)
        is_shown = passed_groups(state, self.task.min_sites) | (state["by_rows"] == 0)
        arrays["shown sizes"] = np.where(is_shown, state["by_rows"], SUPPRESSED)
        outcome = len(self.variables) - 2
        is_withheld = ~is_shown
        for group in range(len(self.levels)) if self.survival and outcome in self.released(state) else ():
            if SUPPRESSED in state.arrays.get(f"shown levels {outcome} {group}", [SUPPRESSED]):
                is_withheld[group] = True
                for part in ("", " remaining", " median", " at_risk", " gaps"):
                    arrays.pop(f"curve {group + 1}{part}", None)  # the curve would give the suppressed number of events
        if len(gaps := state.arrays.get("curve gaps", ())) > 1:
            arrays["curve gaps"] = np.where([False, *is_withheld], int(Gap.WITHHELD), gaps)
        return arrays


def passed_groups(state: State, min_sites: int) -> Mask:
    """The groups that the counting round allows to be described."""
    return shown_groups(state["by_rows"], state["by_rows"], state["by_sites"], least=ROWS_PER_BIN, min_sites=min_sites)
