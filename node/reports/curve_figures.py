"""Draws survival curves with numbers at risk, spline curves, calibration plots and histograms."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import Any

from bflnode.fl.analyses.results import Bin, Curve, RiskGroup

from .analysis_tables import bin_label
from .drawing import (
    ACCENT,
    FAINT,
    INK,
    LINE_HEIGHT,
    MARGIN,
    MIDDLE,
    Axis,
    Drawing,
    Position,
    linear_ticks,
    shortened,
    spaced,
    text_width,
    wrapped,
    y_axis_width,
)
from .forest_figure import effect_axis

PLOT_WIDTH, PLOT_HEIGHT, RIGHT_MARGIN = 440, 260, 32
SAMPLE_WIDTH, MAX_ARM_WIDTH = 40, 110

AXIS_STARTS = (0.0, 0.6, 0.75, 0.8, 0.9, 0.95, 0.98)
"""A survival axis starts above 0 only if all intervals lie in its upper part."""


@dataclass(frozen=True, slots=True)
class _Style:
    """A colour, a dash pattern and a marker, which is a regular polygon."""

    colour: str
    dashes: str
    corners: int
    turn: float
    is_filled: bool


_STYLES = (
    _Style(INK, "none", 12, 0, True),
    _Style("#d55e00", "8 4", 4, 0.5, False),
    _Style(ACCENT, "2 3", 3, 0, True),
    _Style("#009e73", "9 3 2 3", 4, 0, False),
    _Style("#cc79a7", "15 4", 4, 0.5, True),
    _Style("#5e3c99", "4 3", 3, 0.5, False),
)
"""Colours mostly after Okabe and Ito (2008). The dashes and markers tell curves apart without colour."""


def draw_survival(curves: Sequence[Curve], time_title: str, remark: str) -> Drawing:
    """Curves with a legend above and numbers at risk below."""
    labels = ["All" if curve["level"] is None else curve["level"] for curve in curves]
    styles = [_STYLES[index % len(_STYLES)] for index in range(len(curves))]
    at_risk = [numbers_at_risk(curve) for curve in curves]
    arm_width = min(MAX_ARM_WIDTH, max(map(text_width, labels)))
    count_width = max(text_width(f"{counts[0]:,}") for counts in at_risk)
    left = MARGIN + max(SAMPLE_WIDTH + arm_width, 100) + count_width / 2 + 12
    drawing = Drawing(left + PLOT_WIDTH + RIGHT_MARGIN)
    top = _draw_legend(drawing, labels, styles, left) if curves[0]["column"] is not None else 4.0
    if remark:  # above the plot, where no curve can cross it
        drawing.text(left + PLOT_WIDTH, top + MIDDLE, remark, "end")
        top += LINE_HEIGHT
    end = max(point["time"] for curve in curves for point in curve["points"]) or 1.0
    across = Axis(0, end, left, left + PLOT_WIDTH, linear_ticks(0, end))
    times, is_regular = _risk_times(at_risk, across, count_width)
    if ticks := curves[0].get("ticks"):
        widest = {time: max(f"{time:.10g}", f"{max(one[0] for one in at_risk):,}", key=text_width) for time in ticks}
        times, is_regular = [time for time in spaced(across, widest, 12) if time <= end], True
    if is_regular:
        across = replace(across, ticks={time: f"{time:.10g}" for time in times})
    lowest = min(point["low"] for curve in curves for point in curve["points"])
    floor = max(start for start in AXIS_STARTS if start <= lowest)
    down = Axis(floor, 1, top + PLOT_HEIGHT, top, linear_ticks(floor, 1, 5))
    for draw in (_draw_intervals, _draw_points):
        for curve, style in zip(curves, styles, strict=True):
            draw(drawing, curve, style, across, down)
    drawing.y_axis(down, left, "Survival probability" + f" (axis from {floor:g})" * (floor > 0))
    y = drawing.x_axis(across, down.start, time_title) + 22
    drawing.text(MARGIN, y, "Number at risk", font_weight="bold")
    for label, style, counts in zip(labels, styles, at_risk, strict=True):
        y += LINE_HEIGHT + 2
        _draw_sample(drawing, MARGIN, y - MIDDLE, style)
        drawing.text(MARGIN + SAMPLE_WIDTH, y, shortened(label, arm_width))
        numbers = {time: f"{counts[time]:,}" for time in (*times, max(counts)) if time in counts}
        if ticks:
            numbers = {time: numbers.get(time, "\N{EN DASH}") for time in times}
        for time, text in spaced(across, numbers, 12).items():
            drawing.text(across(time), y, text, "middle")
    return drawing


def _draw_intervals(drawing: Drawing, curve: Curve, style: _Style, across: Axis, down: Axis) -> None:
    """A box between successive points. A line or a step would claim to know when the interval's events occurred."""
    points = [(across(point["time"]), down(point["survival"])) for point in curve["points"]]
    upper, lower = list[Position](), list[Position]()
    for (left, top), (right, bottom) in pairwise([(across.start, down.end), *points]):
        upper += [(left, top), (right, top), (right, bottom)]
        lower += [(left, top), (left, bottom), (right, bottom)]
    drawing.band(upper, lower, style.colour, 0.14)
    for outline in (upper, lower):
        drawing.line(outline, style.colour, stroke_width=0.7, stroke_dasharray=style.dashes)


def _draw_points(drawing: Drawing, curve: Curve, style: _Style, across: Axis, down: Axis) -> None:
    for point in curve["points"]:
        x, low, high = across(point["time"]), down(point["low"]), down(point["high"])
        for stroke in ([(x, low), (x, high)], *([(x - 3, end), (x + 3, end)] for end in (low, high))):
            drawing.line(stroke, style.colour, stroke_opacity=0.7)
        _draw_marker(drawing, (x, down(point["survival"])), style)


def numbers_at_risk(curve: Curve) -> dict[float, int]:
    """The rows at risk just after each time. A point's `at_risk` belongs to the start of its interval."""
    if "at_risk" in curve:
        return {time: int(rows) for time, rows in curve["at_risk"]}
    starts = [0.0, *(point["time"] for point in curve["points"])]
    return {start: point["at_risk"] for start, point in zip(starts, curve["points"], strict=False)}


def _risk_times(at_risk: Sequence[Mapping[float, int]], axis: Axis, width: float) -> tuple[list[float], bool]:
    """The times of the numbers at risk, by preference, and whether they are evenly spaced like an axis' ticks.

    Curves have their own intervals. No number is interpolated, so times that most curves share are preferred.
    """
    shared = Counter(time for counts in at_risk for time in counts)
    distance = max(width, *(text_width(f"{time:.10g}") for time in shared)) + 14
    for step in sorted(time for time in shared if axis(time) - axis.start >= distance):
        times = [float(f"{step * multiple:.12g}") for multiple in range(int(axis.high / step + 1e-9) + 1)]
        # A curve's last interval may be longer than the step, because it takes in a remainder of few events.
        has_all = all(time in counts or time > min(sorted(counts)[-2:]) for counts in at_risk for time in times)
        if has_all and sum(time in shared for time in times) > 3:
            return times, True
    return sorted(shared, key=lambda time: (-shared[time], time)), False


def _draw_legend(drawing: Drawing, labels: Sequence[str], styles: Sequence[_Style], left: float) -> float:
    """Returns the lower end."""
    x, y, right = left, 8.0, drawing.width - MARGIN
    for label, style in zip(labels, styles, strict=True):
        if x > left and x + SAMPLE_WIDTH + text_width(label) > right:
            x, y = left, y + LINE_HEIGHT + 2
        _draw_sample(drawing, x, y - MIDDLE, style)
        for index, line in enumerate(wrapped(label, right - left - SAMPLE_WIDTH)):
            y += LINE_HEIGHT if index else 0
            drawing.text(x + SAMPLE_WIDTH, y, line)
        x += SAMPLE_WIDTH + text_width(label) + 18
    return y + 16


def _draw_sample(drawing: Drawing, x: float, y: float, style: _Style) -> None:
    _draw_curve(drawing, [(x, y), (x + SAMPLE_WIDTH - 10, y)], [(x + SAMPLE_WIDTH - 10, y)], style)


def _draw_curve(drawing: Drawing, line: Sequence[Position], marked: Sequence[Position], style: _Style) -> None:
    drawing.line(line, style.colour, stroke_width=1.6, stroke_dasharray=style.dashes)
    for point in marked:
        _draw_marker(drawing, point, style)


def _draw_marker(drawing: Drawing, point: Position, style: _Style) -> None:
    radius = 2 + 5 / style.corners
    angles = (2 * math.pi * (corner + style.turn) / style.corners for corner in range(style.corners))
    corners = ((point[0] + radius * math.sin(angle), point[1] - radius * math.cos(angle)) for angle in angles)
    drawing.shape(corners, fill=style.colour if style.is_filled else "#fff", stroke=style.colour)


def _frame(across: Axis, down: Axis, titles: tuple[str, str]) -> tuple[Drawing, Axis]:
    """A drawing with both axes, and the horizontal axis after it has made room for the vertical one."""
    left = MARGIN + y_axis_width(down, titles[1])
    across = replace(across, start=left + across.start, end=left + across.end)
    drawing = Drawing(across.end + RIGHT_MARGIN)
    drawing.y_axis(down, left, titles[1])
    drawing.x_axis(across, down.start, titles[0])
    return drawing, across


def draw_spline(
    effects: Mapping[float, Mapping[str, Any]], knots: Sequence[float], titles: tuple[str, str], *, is_ratio: bool
) -> Drawing:
    """The estimate at each value of a column, with a confidence band. Triangles mark the knots."""
    lows, estimates, highs = ([one[key] for one in effects.values()] for key in ("coef_low", "coef", "coef_high"))
    low, high, ticks = effect_axis(lows, estimates, highs, is_ratio=is_ratio)
    down, first, last = Axis(low, high, PLOT_HEIGHT, 0, ticks), min(effects), max(effects)
    down = replace(down, ticks={value: ticks[value] for value in spaced(down, dict.fromkeys(ticks, ""), LINE_HEIGHT)})
    drawing, across = _frame(Axis(first, last, 0, PLOT_WIDTH, linear_ticks(first, last, 8)), down, titles)
    lower, middle, upper = (
        [(across(x), down(y)) for x, y in zip(effects, values, strict=True)] for values in (lows, estimates, highs)
    )
    drawing.band(upper, lower, ACCENT, 0.18)
    drawing.line([(across.start, down(0)), (across.end, down(0))], FAINT, stroke_dasharray="3 3")
    drawing.line(
        [at for at, value in zip(middle, estimates, strict=True) if low <= value <= high], ACCENT, stroke_width=2
    )
    for knot in knots:
        _draw_marker(drawing, (across(knot), down.start - 3), replace(_STYLES[2], colour=INK))
    return drawing


def draw_calibration(groups: Sequence[RiskGroup]) -> Drawing:
    """Observed against predicted risk, with the noise intervals of a private result. The axes fit the data."""
    ends = [
        end for group in groups for key, pair in group.get("intervals", {}).items() if key != "rows" for end in pair
    ]
    high = min(1.0, 1.1 * max([*ends, *(max(group["predicted"], group["observed"]) for group in groups)])) or 1.0
    ticks = {value / 100: text for value, text in linear_ticks(0, 100 * high).items()}
    down = Axis(0, high, 324, 4, ticks)
    drawing, across = _frame(Axis(0, high, 0, 320, ticks), down, ("Mean predicted risk (%)", "Observed rate (%)"))
    drawing.line([(across.start, down.start), (across.end, down.end)], FAINT, stroke_dasharray="3 3")
    points = [(across(group["predicted"]), down(group["observed"])) for group in groups]
    for group, (x, y) in zip(groups, points, strict=True):
        if intervals := group.get("intervals"):
            drawing.line([(across(end), y) for end in intervals["predicted"]])
            drawing.line([(x, down(end)) for end in intervals["observed"]])
    _draw_curve(drawing, points, points, replace(_STYLES[0], colour=ACCENT))
    return drawing


def draw_histogram(bins: Sequence[Bin], title: str, counted: str) -> Drawing:
    """Bars whose areas are proportional to their counts. An open bin is as wide as the narrowest closed one."""
    spans = [0.0 if one["low"] is None or one["high"] is None else one["high"] - one["low"] for one in bins]
    unit = min(filter(None, spans), default=1.0)
    widths = [span / unit or 1.0 for span in spans]
    edges = [0.0, *accumulate(widths)]
    noise = [one.get("intervals", {}).get("rows", []) for one in bins]
    high = max(max([one["rows"], *ends]) / width for one, ends, width in zip(bins, noise, widths, strict=True))
    high = max(1.0, 1.05 * high)
    ticks = {edge: f"{one['low']:.10g}" for edge, one in zip(edges, bins, strict=False) if one["low"] is not None}
    down = Axis(0, high, 184, 4, linear_ticks(0, high))
    per = f"{counted} per {unit:.6g}" if max(widths) > 1.001 else counted
    drawing, across = _frame(Axis(0, edges[-1], 0, 380, ticks), down, (title, per))
    for one, edge, span, width, ends in zip(bins, edges, spans, widths, noise, strict=False):
        left, right, top = across(edge), across(edge + width), down(one["rows"] / width)
        corners = [(left, down.start), (left, top), (right, top), (right, down.start)]
        tooltip = f"{bin_label(one)}: {one['rows']:,} {counted.lower()}"
        drawing.shape(corners, tooltip, fill="#8fbfdc" if span else "#fff", stroke=INK, stroke_width=0.6)
        if ends:
            drawing.line([((left + right) / 2, down(end / width)) for end in ends])
    return drawing
