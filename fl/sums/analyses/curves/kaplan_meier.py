"""Kaplan-Meier curves from binned times, overall and by categorical columns.

    counting round   the rows of each level, up to `MIN_CELL` per site
    second round     the events of each group, and where follow-up ends; these set the intervals
    third round      per interval: rows at risk, events, censored rows, and how long those were observed

This is a life-table estimate in which a row that is censored inside an interval is at risk by the fraction for which it
was observed. A curve ends before the first point that could differ noticeably from the estimate on exact times.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.sums.analyses.cells import SUPPRESSED, suppressed
from bflnode.fl.sums.analyses.layout import Layout, Parts, Sums, as_counts
from bflnode.fl.sums.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.sums.analyses.rows import Rows, Selection
from bflnode.fl.sums.analyses.state import State
from bflnode.fl.sums.analyses.survival import MAX_GROUPINGS, MAX_INTERVALS, KaplanMeier
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import SpoiltSumError, Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn

from .median import half_time
from .time_grid import even_edges, follow_up_end, refined_edges, thinned

MAX_LEVELS = 6
"""Columns with more levels get no curves: a plot could not tell them apart."""

SHARED_TIMES = 5
"""The most evenly spaced times that the curves of a Table 1 have in common."""

MIN_POINTS = 3
"""Fewer points show no shape, so they are reported only at times that the task chose."""

FRACTIONS = 4
"""A censored row's observed part of an interval is rounded to quarters, so that no sum holds an exact time."""

LONGEST_FOLLOWED = 20
"""A site's follow-up ends at the mean time of its longest twentieth of rows. Its maximum is a single person's value."""

MAX_BINNING_ERROR = 0.02
"""The largest estimated difference from the estimate on exact times at which a point is reported."""

UNEVEN_HAZARD, RANDOM_ORDER = 0.1, 1.0
"""Weights of the two parts of that estimate. Events may lie a tenth of an interval off its middle on average, and
chance moves their mean by at most 3.5 standard errors of a uniform distribution, 3.5 / sqrt(12)."""

MIN_TIME_DISTANCE = 1 / 200
"""Between report times, as a part of the last one. Closer times would date single events."""


class SurvivalCurves:
    """The part of `cox` and `describe` that estimates survival curves.

    Attributes:
        groups: for each curve, a column's position and a level's index; None for all rows.
        groupings: the indices of each column's curves, by the column's position.

    With `shares_times`, all curves have points at a few common times, for a table of the numbers at risk.
    """

    def __init__(
        self, columns: Sequence[SchemaColumn], report_times: Sequence[float] = (), *, shares_times: bool = False
    ) -> None:
        self.report_times, self._shares_times = report_times, shares_times
        self.groups: list[tuple[int, int] | None] = [None]
        self.groupings: dict[int, range] = {}
        for position, column in enumerate(columns):
            levels = len(column.levels) if isinstance(column, CategoryColumn) else 0
            if 2 <= levels <= MAX_LEVELS and len(self.groupings) < MAX_GROUPINGS:
                self.groupings[position] = range(len(self.groups), len(self.groups) + levels)
                self.groups += [(position, level) for level in range(levels)]

    def layout(self, rounds: int) -> Layout:
        """The layout of the vector that sites send after this many rounds."""
        if rounds == 0:
            return {"group_rows": len(self.groups)}
        if rounds == 1:
            return {"follow_up": 1, "sites_with_fractions": 1, "group_events": len(self.groups)}
        return {f"intervals {index}": 4 * MAX_INTERVALS for index in range(len(self.groups)) if rounds == 2}

    def counts(self, rows: Rows) -> Parts:
        """A site's rows in each group, capped: the sum only has to show which groups are small."""
        return {"group_rows": [min(MIN_CELL, int(_members(rows, group).sum())) for group in self.groups]}

    def statistic(self, state: State, rows: Rows, may_group: Sequence[bool]) -> Parts:
        """A site's sums. `may_group` says for each column whether its counts allow a split by it."""
        if not len(rows) or state.rounds > 2:
            return {}
        allowed = {0}
        for position, curves in self.groupings.items():
            counts = suppressed(state["group_rows"][curves]) if may_group[position] else ()
            allowed.update(index for index, count in zip(curves, counts, strict=False) if count != SUPPRESSED)
        if state.rounds == 1:
            longest = np.sort(rows.time)[-max(2, len(rows) // LONGEST_FOLLOWED) :]
            return {
                "follow_up": len(rows) * longest.mean(),
                "sites_with_fractions": (rows.time % 1).any(),
                "group_events": [
                    rows.target[_members(rows, group)].sum() if index in allowed else 0
                    for index, group in enumerate(self.groups)
                ],
            }
        parts: Parts = {}
        for index, edges in self._grids(state):
            if index in allowed:
                members = _members(rows, self.groups[index])
                parts[f"intervals {index}"] = _binned(rows.time[members], rows.target[members] == 1, edges)
        return parts

    def advance(self, state: State, sums: Sums) -> State:
        """The state with the numbers that set the intervals, or with the curves."""
        if state.rounds == 1:
            counts = {name: as_counts(sums[name]) for name in ("sites_with_fractions", "group_events")}
            return state.updated({"follow_up": sums["follow_up"], **counts})
        grids = dict(self._grids(state)) if state.rounds == 2 else {}
        for index, edges in grids.items():
            table = as_counts(sums[f"intervals {index}"])[: 4 * len(edges)].reshape(4, -1)
            points = _points(edges, table, self.report_times, self._shared(grids[0]))
            if len(points) >= (1 if self.report_times else MIN_POINTS):
                last = edges.index(points[-1][0])
                remaining = table[0, last] - table[1, last] - table[2, last]
                state = state.updated({f"curve {index}": points, f"curve {index} remaining": remaining})
                # Unmerged intervals place the median better than the points do. Rounding hides their counts.
                fine = [
                    (time, survival) for time, _, _, survival, _ in _estimates(edges[: last + 1], table[:, : last + 1])
                ]
                if not self.report_times and (median := half_time(fine)) is not None:
                    state = state.updated({f"curve {index} median": float(f"{median:.3g}")})
        return state

    def _shared(self, edges: Sequence[float]) -> list[float]:
        """The edges of the overall curve at which every curve should have a point."""
        stride = math.ceil(len(edges) / SHARED_TIMES)
        return [*edges[stride - 1 :: stride], edges[-1]] if self._shares_times and not self.report_times else []

    def _grids(self, state: State) -> Iterator[tuple[int, list[float]]]:
        """Each curve's index and upper edges. Groups use edges of the overall curve, so subtraction gives no finer."""
        events, is_whole = state["group_events"], not state.number("sites_with_fractions")
        intervals = [min(MAX_INTERVALS, int(count) // ROWS_PER_BIN) for count in events]
        fewest = 1 if self.report_times else MIN_POINTS
        end = follow_up_end(state.number("follow_up") / state.number("rows"), is_whole=is_whole)
        if intervals[0] < fewest or end <= 0:
            return
        if self.report_times:
            # Some sites follow their patients beyond the mean end. Times far beyond it would only use up intervals.
            times = [time for time in self.report_times if time <= 2 * end]
            edges = refined_edges(times, intervals[0], is_whole=is_whole) if times else []
        else:
            times, edges = [], even_edges(end, intervals[0], is_whole=is_whole)
            times = self._shared(edges)
        if not edges:
            return
        yield 0, edges
        chosen, others = [edge for edge in edges if edge in times], [edge for edge in edges if edge not in times]
        for curves in self.groupings.values():
            for index in _separable(state, curves, [index for index in curves if intervals[index] >= fewest]):
                spare = intervals[index] - len(chosen)
                yield index, sorted(thinned(chosen, intervals[index]) + _spread(others, spare, bool(chosen)))


def survival_curves(task: SumTask, time: NumberColumn, columns: Sequence[SchemaColumn]) -> KaplanMeier | SurvivalCurves:
    """The curves of the task's version."""
    return KaplanMeier(time, columns) if task.version == 1 else SurvivalCurves(columns, task.report_times)


def check_report_times(task: SumTask) -> None:
    """Raise `UnsupportedTaskError` unless the task can report survival at its times."""
    if not task.report_times:
        return
    has_curves = task.version > 1 and task.analysis.has_curves
    if not (has_curves and task.schema and Selection(task).schema.time):
        raise UnsupportedTaskError("report_times needs a follow-up time: name its column in schema.time, or omit them")
    least = task.report_times[-1] * MIN_TIME_DISTANCE
    for earlier, later in pairwise([0.0, *task.report_times]):
        if later - earlier < least:
            raise UnsupportedTaskError(
                f"report_times has an interval from {earlier:g} to {later:g}, which could date single events: keep "
                f"the times at least {least:g} apart, 1/{1 / MIN_TIME_DISTANCE:g} of the last one"
            )


def _members(rows: Rows, group: tuple[int, int] | None) -> NDArray[np.bool_]:
    return np.ones(len(rows), np.bool_) if group is None else np.asarray(rows.values[group[0]] == group[1])


def _spread(edges: Sequence[float], count: int, is_between: bool) -> list[float]:
    """At most `count` edges, evenly chosen: with the last one, or strictly between the report times."""
    return thinned([*edges, math.inf], max(0, count) + 1)[:-1] if is_between else thinned(edges, count)


def _separable(state: State, curves: range, wanted: list[int]) -> list[int]:
    """A column's wanted curves, without the smallest if the overall curve minus them all would show few events."""
    events = state["group_events"]
    has_rest = any(state["group_rows"][index] for index in curves if index not in wanted)
    if has_rest and wanted and events[0] - math.fsum(events[wanted]) < ROWS_PER_BIN:
        smallest = min(wanted, key=lambda index: events[index])
        return [index for index in wanted if index != smallest]
    return wanted


def _binned(times: Vector, is_event: NDArray[np.bool_], edges: Sequence[float]) -> Vector:
    """(4, intervals): rows at risk, events, censored rows, and the `FRACTIONS` for which those were observed.

    An event on an edge belongs to the interval that ends there, and a row censored on it has completed that interval.
    """
    bounds, count = np.array([0.0, *edges]), len(edges)
    events = np.bincount(np.searchsorted(edges, times[is_event]), minlength=count + 1)
    lost = times[~is_event & (times < edges[-1])]
    cells = np.searchsorted(edges, lost, side="right")
    censored = np.bincount(cells, minlength=count)
    observed = np.rint(FRACTIONS * (lost - bounds[cells]) / np.diff(bounds)[cells])
    leaving = events[:count] + censored
    at_risk = len(times) - np.cumsum(leaving) + leaving
    return np.array([at_risk, events[:count], censored, np.bincount(cells, observed, count)], np.float64)


def _points(
    edges: Sequence[float], table: Vector, report_times: Sequence[float], shared: Sequence[float]
) -> list[tuple[float, ...]]:
    """Time, rows at risk, events, survival and Greenwood's sum. Each point has at least `MIN_CELL` new events."""
    points: list[tuple[float, ...]] = []
    at_risk, pending, estimates = float(table[0, 0]), 0.0, list(_estimates(edges, table))
    for time, events, remaining, survival, greenwood in estimates:
        pending += events
        if report_times and time not in report_times:
            continue
        if pending >= MIN_CELL or (report_times and not pending):
            points.append((time, at_risk, pending, survival, greenwood))
            at_risk, pending = remaining, 0.0
        elif points and not report_times and time == estimates[-1][0]:  # a remainder joins the last point
            points[-1] = (time, points[-1][1], points[-1][2] + pending, survival, greenwood)
        elif points and time in shared and points[-1][0] not in shared:  # the last point moves to the shared time
            points[-1] = (time, points[-1][1], points[-1][2] + pending, survival, greenwood)
            at_risk, pending = remaining, 0.0
    return points


def _estimates(edges: Sequence[float], table: Vector) -> Iterator[tuple[float, float, float, float, float]]:
    """Time, events, remaining rows, survival and Greenwood's sum, as long as rows remain and binning matters little."""
    survival, greenwood, bias, variance = 1.0, 0.0, 0.0, 0.0
    for time, (rows, events, censored, fractions) in zip(edges, table.T.tolist(), strict=True):
        remaining, observed = rows - events - censored, fractions / FRACTIONS
        if remaining < 0 or observed > censored:
            raise SpoiltSumError("an interval has more events and censored rows than rows at risk")
        if remaining < MIN_CELL:
            return
        exposed = rows - censored + observed
        survival *= 1 - events / exposed
        greenwood += events / exposed / (exposed - events)
        # The order of events and censoring within an interval is unknown. It is random, and hazards may be uneven.
        shift = events / exposed * censored / (exposed - events)
        bias += UNEVEN_HAZARD * shift
        variance += shift * shift / max(1.0, events)
        late_event = 1 / (remaining + 1) - 1 / exposed if events else 0.0  # one event after all censoring
        if survival * max(bias + RANDOM_ORDER * math.sqrt(variance), late_event) > MAX_BINNING_ERROR:
            return
        yield time, events, remaining, survival, greenwood
