"""Kaplan-Meier curves from binned times, overall and by categorical columns.

    counting round   the rows of each level, up to `MIN_CELL` per site
    second round     the events of each group, how early they are, and where follow-up ends; these set the intervals
    third round      per interval: rows at risk, events, censored rows, and how long those were observed

This is a life-table estimate in which a row that is censored inside an interval is at risk by the fraction for which it
was observed. A curve ends before the first point that could differ noticeably from the estimate on exact times.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.cells import SUPPRESSED, suppressed
from bflnode.fl.analyses.layout import Layout, Parts, Sums, as_counts
from bflnode.fl.analyses.limits import MIN_CELL, ROWS_PER_BIN
from bflnode.fl.analyses.rows import Rows, Selection
from bflnode.fl.analyses.state import State
from bflnode.fl.analyses.survival import MAX_GROUPINGS, MAX_INTERVALS, KaplanMeier
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import SpoiltSumError, Vector
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn

from .closing import closing_sums, closing_time
from .gaps import Gap
from .median import half_time
from .time_grid import EventSpread, even_edges, follow_up_end, refined_edges, thinned

MAX_LEVELS = 6
"""Columns with more levels get no curves: a plot could not tell them apart."""

MAX_TICKS = 6
"""The most evenly spaced times at which all curves report their numbers at risk."""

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
"""Between report times or edges, as a part of the last one. Closer times would date single events."""


class _Estimate(NamedTuple):
    """A curve at the end of one interval."""

    time: float
    events: float
    remaining: float
    survival: float
    greenwood: float


class SurvivalCurves:
    """The part of `cox` and `describe` that estimates survival curves.

    Attributes:
        groups: for each curve, a column's position and a level's index; None for all rows.
        groupings: the indices of each column's curves, by the column's position.
    """

    def __init__(self, columns: Sequence[SchemaColumn], report_times: Sequence[float] = (), version: int = 2) -> None:
        self.report_times, self._adapts_grid = report_times, version >= 3 and not report_times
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
            singles = dict.fromkeys(("follow_up", "sites_with_fractions", "event_exponents"), 1)
            return singles | {"group_events": len(self.groups)} | ({"closing": 3} if self._adapts_grid else {})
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
            event_times = np.maximum(rows.time[rows.target == 1], MIN_TIME_DISTANCE * longest.mean())
            return {
                "event_exponents": np.frexp(event_times)[1].sum(),  # dates an event only within a factor of two
                **({"closing": closing_sums(rows)} if self._adapts_grid else {}),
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
            return state.updated({name: sums[name] for name in self.layout(1)} | counts)
        if state.rounds != 2:
            return state
        gaps = [self._absence(state, index) for index in range(len(self.groups))]
        arrays: Parts = {}
        for index, edges in self._grids(state):
            table = as_counts(sums[f"intervals {index}"])[: 4 * len(edges)].reshape(4, -1)
            ticks = self._ticks(state)
            parts, gaps[index] = self._curve(edges, table, ticks)
            if parts and not gaps[index] and self._closing(state) is not None:
                gaps[index] = Gap.MAIN_STUDY
            arrays |= {f"curve {index}{name}": values for name, values in parts.items()}
            arrays |= {"curve ticks": ticks} if parts else {}
        return state.updated({**arrays, "curve gaps": [int(gap) for gap in gaps]})

    def _curve(self, edges: Sequence[float], table: Vector, ticks: Sequence[float]) -> tuple[Parts, Gap]:
        """A curve's arrays by the ends of their names, and the reason for which it is absent or ends early."""
        estimates, stop = _estimates(edges, table)
        rows = float(table[0, 0])
        ends = _report_ends(estimates, ticks) if self.report_times else _point_ends(estimates, ticks, rows)
        if len(ends) < (1 if self._adapts_grid and stop is Gap.BINNING else self._fewest):
            return {}, stop or Gap.FEW_POINTS
        points, at_risk = [], rows
        for previous, end in pairwise([-1, *ends]):
            one, events = estimates[end], _events(estimates[previous + 1 : end + 1])
            points.append((one.time, at_risk, events, one.survival, one.greenwood))
            at_risk = one.remaining
        parts: Parts = {"": points, " remaining": at_risk}
        if self.report_times:
            # Each line replaces the reasons of the times that got one step further.
            gaps = dict.fromkeys(self.report_times, Gap.FEW_AT_RISK) | dict.fromkeys(ticks, Gap.MANY_TIMES)
            gaps |= dict.fromkeys(edges, stop) | {one.time: Gap.FEW_NEW_EVENTS for one in estimates}
            gaps |= {estimates[end].time: Gap.NONE for end in ends}
            return parts | {" gaps": [int(gaps[time]) for time in self.report_times]}, Gap.NONE
        if counts := _counts_between(estimates, ends, ticks, rows):
            parts[" at_risk"] = counts
        # Unmerged intervals place the median better than the points do. Rounding hides their counts.
        if (median := half_time([(one.time, one.survival) for one in estimates[: ends[-1] + 1]])) is not None:
            parts[" median"] = float(f"{median:.3g}")
        return parts, stop

    @property
    def _fewest(self) -> int:
        return 1 if self.report_times else MIN_POINTS

    def _absence(self, state: State, index: int) -> Gap:
        """The reason for which a group gets no grid, if it gets none."""
        events = state["group_events"]
        if not state.number("follow_up"):  # sites send nothing for a withheld outcome or follow-up time
            return Gap.WITHHELD
        if _intervals(events[0]) < self._fewest:
            return Gap.FEW_EVENTS
        if not self._ticks(state):
            return Gap.FEW_AT_RISK
        for curves in (curves for curves in self.groupings.values() if index in curves):
            if not events[curves].any() or suppressed(state["group_rows"][curves])[index - curves[0]] == SUPPRESSED:
                return Gap.WITHHELD
        return Gap.FEW_EVENTS if _intervals(events[index]) < self._fewest else Gap.WITHHELD

    def _ticks(self, state: State) -> list[float]:
        """The times that all curves should share. They do not depend on the columns."""
        is_whole, intervals = _is_whole(state), _intervals(state["group_events"][0])
        end = follow_up_end(state.number("follow_up") / state.number("rows"), is_whole=is_whole)
        if intervals < self._fewest or end <= 0:
            return []
        if self.report_times:
            # Some sites follow their patients beyond the mean end. Times far beyond it would only use up intervals.
            return [time for time in self.report_times if time <= 2 * end]
        if (closing := self._closing(state)) is not None:
            return even_edges(closing, min(MAX_TICKS, intervals), is_whole=is_whole)
        return even_edges(end, min(MAX_TICKS, intervals), is_whole=is_whole)

    def _closing(self, state: State) -> float | None:
        """The end of a main study, if the grid ends there although some rows are followed for longer."""
        if not self._adapts_grid:
            return None
        return closing_time(state["closing"], state.sites, state.number("follow_up") / state.number("rows"))

    def _grids(self, state: State) -> Iterator[tuple[int, list[float]]]:
        """Each curve's index and upper edges. Groups use edges of the overall curve, so subtraction gives no finer."""
        if not (ticks := self._ticks(state)):
            return
        events, is_whole = state["group_events"], _is_whole(state)
        intervals = [_intervals(count) for count in events]
        spread = EventSpread.fitted(
            ticks[-1], state.number("event_exponents") / float(events[0]), may_grow=self._adapts_grid
        )
        if self.report_times:
            edges = refined_edges(ticks, intervals[0], is_whole=is_whole)
        else:
            fine = even_edges(ticks[-1], round(1 / MIN_TIME_DISTANCE), is_whole=is_whole)
            fine = [edge for edge in fine if all(abs(edge - tick) >= MIN_TIME_DISTANCE * ticks[-1] for tick in ticks)]
            edges = spread.edges(ticks, fine, intervals[0], MAX_INTERVALS)
        yield 0, edges
        chosen, others = [edge for edge in edges if edge in ticks], [edge for edge in edges if edge not in ticks]
        for curves in self.groupings.values():
            for index in _separable(state, curves, [index for index in curves if intervals[index] >= self._fewest]):
                if self.report_times:
                    between = thinned([*others, math.inf], max(0, intervals[index] - len(chosen)) + 1)[:-1]
                    yield index, sorted(thinned(chosen, intervals[index]) + between)
                else:
                    yield index, spread.edges(ticks, others, intervals[index], MAX_INTERVALS)


def survival_curves(task: SumTask, time: NumberColumn, columns: Sequence[SchemaColumn]) -> KaplanMeier | SurvivalCurves:
    """The curves of the task's version."""
    return KaplanMeier(time, columns) if task.version == 1 else SurvivalCurves(columns, task.report_times, task.version)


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


def _intervals(events: float) -> int:
    return min(MAX_INTERVALS, int(events) // ROWS_PER_BIN)


def _is_whole(state: State) -> bool:
    return not state.number("sites_with_fractions")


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


def _events(estimates: Sequence[_Estimate]) -> float:
    return math.fsum(one.events for one in estimates)


def _is_small(count: float) -> bool:
    return 0 < count < MIN_CELL


def _report_ends(estimates: Sequence[_Estimate], times: Sequence[float]) -> list[int]:
    """The intervals that end at a report time, with no new events or at least `MIN_CELL`."""
    ends = [-1]
    for at, one in enumerate(estimates):
        if one.time in times and not _is_small(_events(estimates[ends[-1] + 1 : at + 1])):
            ends.append(at)
    return ends[1:]


def _point_ends(estimates: Sequence[_Estimate], ticks: Sequence[float], rows: float) -> list[int]:
    """The intervals that end in a point: with at least `MIN_CELL` new events, or at a tick or the end with none.

    A point too close to a tick is skipped, because the tick's number at risk could not be reported beside it.
    """
    ends, counts = [-1], [rows, *(one.remaining for one in estimates if one.time in ticks)]
    for at, one in enumerate(estimates):
        new, later = _events(estimates[ends[-1] + 1 : at + 1]), _events(estimates[at + 1 :])
        if _is_small(new) or _is_small(later):
            continue
        is_close = any(_is_small(abs(count - one.remaining)) for count in counts)
        if one.time in ticks or at == len(estimates) - 1 or (new and not is_close):
            ends.append(at)
    return ends[1:]


def _counts_between(
    estimates: Sequence[_Estimate], ends: Sequence[int], ticks: Sequence[float], rows: float
) -> list[tuple[float, float]]:
    """The numbers at risk at ticks between points, unless few rows separate one from a reported neighbour."""
    counts = []
    for previous, end in pairwise([-1, *ends]):
        for one in (one for one in estimates[previous + 1 : end] if one.time in ticks):
            if not (_is_small(rows - one.remaining) or _is_small(one.remaining - estimates[end].remaining)):
                counts.append((one.time, one.remaining))
                rows = one.remaining
        rows = estimates[end].remaining
    return counts


def _estimates(edges: Sequence[float], table: Vector) -> tuple[list[_Estimate], Gap]:
    """The estimates as long as rows remain and binning matters little, and the reason if they end early."""
    estimates: list[_Estimate] = []
    survival, greenwood, bias, variance = 1.0, 0.0, 0.0, 0.0
    for time, (rows, events, censored, fractions) in zip(edges, table.T.tolist(), strict=True):
        remaining, observed = rows - events - censored, fractions / FRACTIONS
        if remaining < 0 or observed > censored:
            raise SpoiltSumError("an interval has more events and censored rows than rows at risk")
        if remaining < MIN_CELL:
            return estimates, Gap.FEW_AT_RISK
        exposed = rows - censored + observed
        survival *= 1 - events / exposed
        greenwood += events / exposed / (exposed - events)
        # The order of events and censoring within an interval is unknown. It is random, and hazards may be uneven.
        shift = events / exposed * censored / (exposed - events)
        bias += UNEVEN_HAZARD * shift
        variance += shift * shift / max(1.0, events)
        late_event = 1 / (remaining + 1) - 1 / exposed if events else 0.0  # one event after all censoring
        if survival * max(bias + RANDOM_ORDER * math.sqrt(variance), late_event) > MAX_BINNING_ERROR:
            return estimates, Gap.BINNING
        estimates.append(_Estimate(time, events, remaining, survival, greenwood))
    return estimates, Gap.NONE
