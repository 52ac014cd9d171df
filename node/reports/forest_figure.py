"""Draws forest plots: a table whose middle column shows estimates with their confidence intervals."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from bflnode.fl.analyses.results import Coefficient

from .drawing import (
    FAINT,
    INK,
    LINE_HEIGHT,
    MARGIN,
    MIDDLE,
    Axis,
    Drawing,
    linear_ticks,
    ratio_ticks,
    text_width,
    wrapped,
)
from .result_text import effect_texts

MAX_LABEL_WIDTH, PLOT_WIDTH = 250, 260
INDENT, GAP, ROW_PADDING = 12, 18, 5

USUAL_RANGE = math.log(20)
"""An interval is cut at this log ratio unless estimates lie there, so that one wide interval hides no others."""

MAX_RANGE = math.log(10_000)
"""An estimate beyond this log ratio does not extend the axis, and is written with an exponent."""

BOLD = 1.08
"""Width of bold text relative to regular text."""


@dataclass(frozen=True, slots=True)
class ForestRow:
    """A line of a forest plot.

    Attributes:
        estimate: has the keys of `inference.Estimate`; None for a heading, a reference level or a remark.
        text: stands in for the figures of an absent estimate.
        role: "heading", "member" (indented), "reference", "summary" (a diamond) or "plain".
        counts: a cell for each column of counts.
    """

    label: str
    estimate: Mapping[str, Any] | None = None
    text: str = ""
    role: str = "plain"
    counts: Sequence[str] = ()
    p: str = ""
    tooltip: str = ""

    @property
    def indent(self) -> int:
        """The label's distance from the margin."""
        return INDENT if self.role in ("member", "reference") else 0


def draw_forest(rows: Sequence[ForestRow], headings: Sequence[str], axis_title: str, *, is_ratio: bool) -> Drawing:
    """`headings` name the labels, each column of counts, the estimates and the p-values. Ratios get a log axis."""
    counted = len(headings) - 3
    cells = [[*row.counts, *[""] * (counted - len(row.counts)), _figures(row, is_ratio), row.p] for row in rows]
    label_width = min(
        MAX_LABEL_WIDTH, BOLD * max(text_width(one) + INDENT for one in (headings[0], *(row.label for row in rows)))
    )
    edges, right, start = [], MARGIN + label_width, 0.0
    for index, (heading, *column) in enumerate(zip(headings[1:], *cells, strict=True)):
        if index == counted:
            start, right = right + GAP, right + GAP + PLOT_WIDTH
        right += GAP + max(BOLD * text_width(heading), *map(text_width, column)) if any(column) else 0
        edges.append(right)
    drawing, axis = Drawing(right + MARGIN), _axis(rows, start, is_ratio)
    drawing.text(MARGIN, 10, headings[0], font_weight="bold")
    for edge, heading, *column in zip(edges, headings[1:], *cells, strict=True):
        drawing.text(edge, 10, heading if any(column) else "", "end", font_weight="bold")
    drawing.line([(MARGIN, 16), (right, 16)])
    y = 20.0
    for row, texts in zip(rows, cells, strict=True):
        lines = wrapped(row.label, (label_width - row.indent) / BOLD)
        middle = y + (ROW_PADDING + LINE_HEIGHT * len(lines)) / 2
        for index, line in enumerate(lines):
            baseline = middle + LINE_HEIGHT * (index - (len(lines) - 1) / 2) + MIDDLE
            drawing.text(MARGIN + row.indent, baseline, line, font_weight="bold" if row.role == "heading" else "normal")
        for edge, text in zip(edges, texts, strict=True):
            drawing.text(edge, middle + MIDDLE, text, "end")
        _draw_estimate(drawing, row, axis, middle)
        y += ROW_PADDING + LINE_HEIGHT * len(lines)
    drawing.line([(axis(0), 16), (axis(0), y + 4)], FAINT, stroke_dasharray="3 3")
    drawing.x_axis(axis, y + 4, axis_title)
    return drawing


def effect_axis(
    lows: Sequence[float], estimates: Sequence[float], highs: Sequence[float], *, is_ratio: bool
) -> tuple[float, float, dict[float, str]]:
    """Range and ticks for coefficients or log ratios. The range includes 0, and may cut intervals of ratios."""
    low, high = min([0.0, *filter(math.isfinite, lows)]), max([0.0, *filter(math.isfinite, highs)])
    if is_ratio:
        shown = [value for value in estimates if abs(value) <= MAX_RANGE]
        low = max(low, min([-USUAL_RANGE, *(value - 1 for value in shown)]))
        high = min(high, max([USUAL_RANGE, *(value + 1 for value in shown)]))
    padding = max(0.05 * (high - low), 1e-7 if is_ratio else 1e-100) if high > low else 1.0
    low, high = low - padding, high + padding
    ticks = ratio_ticks(low, high) if is_ratio else {0.0: "0"} | linear_ticks(low, high, 7)
    return low, high, ticks


def _axis(rows: Sequence[ForestRow], start: float, is_ratio: bool) -> Axis:
    columns = ([row.estimate[key] for row in rows if row.estimate] for key in ("coef_low", "coef", "coef_high"))
    low, high, ticks = effect_axis(*columns, is_ratio=is_ratio)
    return Axis(low, high, start, start + PLOT_WIDTH, ticks)


def _figures(row: ForestRow, is_ratio: bool) -> str:
    if row.estimate is None:
        return row.text
    if is_ratio and max(-row.estimate["coef_low"], row.estimate["coef_high"]) > MAX_RANGE:
        value, low, high = (_extreme_ratio(row.estimate[key]) for key in ("coef", "coef_low", "coef_high"))
        return f"{value} ({low} to {high})"
    return "{} ({})".format(*effect_texts(cast(Coefficient, row.estimate), is_ratio=is_ratio))


def _extreme_ratio(logarithm: float) -> str:
    """Three significant digits, also of a ratio that overflows."""
    if abs(logarithm) < MAX_RANGE:
        return f"{float(f'{math.exp(logarithm):.3g}'):g}"
    power, fraction = divmod(logarithm / math.log(10), 1)
    return f"{10**fraction:.2f}e{power:+.0f}"


def _draw_estimate(drawing: Drawing, row: ForestRow, axis: Axis, y: float) -> None:
    def square(x: float, fill: str) -> None:
        corners = [(x - 3, y - 3), (x + 3, y - 3), (x + 3, y + 3), (x - 3, y + 3)]
        drawing.shape(corners, row.tooltip or row.label, fill=fill, stroke=INK)

    if row.role == "reference":
        square(axis(0), "#fff")
    if row.estimate is None:
        return
    low, value, high = (row.estimate[key] for key in ("coef_low", "coef", "coef_high"))
    if row.role == "summary" and axis.low <= low and high <= axis.high:
        corners = [(axis(low), y), (axis(value), y - 6), (axis(high), y), (axis(value), y + 6)]
        drawing.shape(corners, row.label, fill=INK, stroke=INK)
        return
    drawing.line([(axis(low), y), (axis(high), y)], stroke_width=1.3)
    for is_cut, x, back in ((low < axis.low, axis.start, 7), (high > axis.high, axis.end, -7)):
        if is_cut:
            drawing.shape([(x, y), (x + back, y - 3.5), (x + back, y + 3.5)], "continues beyond the axis", fill=INK)
    if axis.low <= value <= axis.high:
        square(axis(value), INK)
