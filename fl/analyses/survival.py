"""Version 1 of the Kaplan-Meier curves, kept so that its tasks re-execute. `curves` has the current version.

Its curves fall too low where many rows are censored early in one interval, as at a fixed end of follow-up.

The second round sums the moments of the follow-up time and the events per group, which set the grid. The third sums
binned times. Event times are rounded up to the grid, and censoring times to its nearest point: rounding those up too
would keep censored rows at risk for half an interval too long.
"""

import math
from collections.abc import Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.ring import SpoiltSumError, Vector
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn

from .cells import mean_and_deviation, merged_ends, power_sums, round_step, run_totals
from .layout import Layout, Parts, Sums, as_counts
from .limits import MIN_CELL, ROWS_PER_BIN
from .rows import Rows, standardised
from .state import State

MAX_INTERVALS = 24
"""Of a curve, however many events there are."""

MAX_GROUPINGS = 16
"""Two-level columns that get curves: the first ones in the schema."""


class KaplanMeier:
    """The part of `cox` and `describe` that estimates survival curves.

    Attributes:
        groups: for each curve, a column's position and a level's index; None for all rows.
    """

    def __init__(self, time: NumberColumn, columns: Sequence[SchemaColumn]) -> None:
        binary = [at for at, one in enumerate(columns) if isinstance(one, CategoryColumn) and len(one.levels) == 2]
        self.time = time
        self.groups = [None, *((position, level) for position in binary[:MAX_GROUPINGS] for level in (0, 1))]

    def layout(self, rounds: int) -> Layout:
        """What is summed after this many rounds."""
        if rounds == 1:
            return {"time": 2, "group_events": len(self.groups)}
        return {f"intervals {index}": 2 * MAX_INTERVALS for index in range(len(self.groups)) if rounds == 2}

    def counts(self, rows: Rows) -> Parts:
        """This version adds nothing to the counting round."""
        del rows
        return {}

    def statistic(self, state: State, rows: Rows, may_group: Sequence[bool]) -> Parts:
        """A site's sums. `may_group` says for each column whether its counts allow a split by it."""
        if state.rounds == 1:
            events = [rows.target[self._members(rows, index, may_group)].sum() for index in range(len(self.groups))]
            return {"time": power_sums(standardised(rows.time, self.time)), "group_events": events}
        parts: Parts = {}
        for index, step, intervals in self._grids(state) if state.rounds == 2 else ():
            members = self._members(rows, index, may_group)
            parts[f"intervals {index}"] = _binned(rows.time[members] / step, rows.target[members] == 1, intervals)
        return parts

    def advance(self, state: State, sums: Sums) -> State:
        """The state with the moments, or with the curves."""
        if state.rounds == 1:
            return state.updated({"time": sums["time"], "group_events": as_counts(sums["group_events"])})
        for index, step, intervals in self._grids(state) if state.rounds == 2 else ():
            at_risk, events = np.split(as_counts(sums[f"intervals {index}"])[: 2 * intervals], 2)
            if math.fsum(events) >= MIN_CELL:
                state = state.updated({f"curve {index}": _curve(at_risk, events, step)})
        return state

    def _members(self, rows: Rows, index: int, may_group: Sequence[bool]) -> NDArray[np.bool_]:
        group = self.groups[index]
        if group is None:
            return np.ones(len(rows), np.bool_)
        return np.asarray((rows.values[group[0]] == group[1]) & may_group[group[0]])

    def _grids(self, state: State) -> Iterator[tuple[int, float, int]]:
        """Each curve's index, step and number of intervals. A group's step is a multiple of the overall step."""
        events = state["group_events"]
        if events[0] < ROWS_PER_BIN:
            return
        mean, deviation = mean_and_deviation(state["time"], state.number("rows"), self.time.centre, self.time.scale)
        horizon = mean + 2 * deviation
        step = round_step(horizon / min(MAX_INTERVALS, events[0] // ROWS_PER_BIN))
        intervals = max(1, round(horizon / step))
        yield 0, step, intervals
        for index in range(1, len(self.groups), 2):
            if allowed := min(events[index], events[index + 1]) // ROWS_PER_BIN:
                factor = math.ceil(intervals / allowed)
                yield from ((curve, step * factor, math.ceil(intervals / factor)) for curve in (index, index + 1))


def curves_in(state: State) -> Parts:
    """The arrays that a final state keeps."""
    return {name: values for name, values in state.arrays.items() if name.startswith("curve ")}


def _binned(steps: Vector, is_event: NDArray[np.bool_], intervals: int) -> NDArray[np.intp]:
    """Rows at risk in each interval, followed by the events in each."""
    rounded = np.where(is_event, np.maximum(1, np.ceil(steps)), np.floor(steps + 0.5))
    last = np.minimum(rounded, intervals + 1).astype(np.intp)
    at_risk = np.cumsum(np.bincount(last, minlength=intervals + 2)[::-1])[::-1]
    return np.concatenate([at_risk[1:-1], np.bincount(last[is_event], minlength=intervals + 2)[1:-1]])


def _curve(at_risk: Vector, events: Vector, step: float) -> Vector:
    """(points, 5): time, rows at risk, events, survival and Greenwood's sum. Intervals with few events are merged."""
    if (events > at_risk).any():
        raise SpoiltSumError("an interval has more events than rows at risk")
    followed = int(np.flatnonzero(at_risk)[-1]) + 1
    survival, greenwood = [1.0], [0.0]
    for rows, deaths in zip(at_risk[:followed], events[:followed], strict=True):
        survival.append(survival[-1] * (1 - deaths / rows))
        greenwood.append(greenwood[-1] + (deaths / rows / (rows - deaths) if deaths < rows else 0.0))
    ends = merged_ends(events[:followed])
    runs = zip([0, *ends[:-1]], ends, run_totals(events, ends), strict=True)
    return np.array([(end * step, at_risk[start], count, survival[end], greenwood[end]) for start, end, count in runs])
