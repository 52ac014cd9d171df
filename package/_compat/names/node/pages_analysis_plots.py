"""The coordinates that the dashboard of 0.3.0 gave its template. Figures are now complete SVG documents."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby

from bflnode.fl.sums.analyses.results import INTERCEPT, Curve, Findings, Variable
from bflnode.node.pages.chart import Point, value_axis
from bflnode.node.reports.analysis_tables import RATIOS, bin_label, curve_label, effect_texts, term_label

ROW_HEIGHT = 22

FOREST_LEFT, FOREST_RIGHT = 220, 580
"""The labels stand to the left of the intervals, and the numbers to their right."""

LEFT, RIGHT, TOP, BOTTOM = 44, 388, 8, 208
"""The frame of a survival plot."""

HISTOGRAM_WIDTH, HISTOGRAM_HEIGHT = 400, 100

MIN_TICK_DISTANCE = 44

CURVE_STYLES = (
    ("network", ""),
    ("alone", " (dashed)"),
    ("third", " (dotted)"),
    ("fourth", " (long dashes)"),
    ("fifth", " (dash-dot)"),
    ("sixth", " (thick)"),
)
"""The CSS class of each curve in a plot, and its description for readers who cannot tell the colours apart."""

_RATIO_TICKS = (
    1,
    10,
    0.1,
    100,
    0.01,
    1000,
    0.001,
    2,
    0.5,
    5,
    0.2,
    1.5,
    0.7,
    1.2,
    0.8,
    1.1,
    0.9,
    1.05,
    0.95,
    1.01,
    0.99,
)
"""In order of preference."""


@dataclass(frozen=True, slots=True)
class Interval:
    """A row of a forest plot."""

    label: str
    estimate: Point
    low: float
    high: float


@dataclass(frozen=True, slots=True)
class Forest:
    """Estimates with their intervals; `null` is the position of no effect."""

    measure: str
    rows: list[Interval]
    ticks: dict[float, str]
    null: float
    height: int


@dataclass(frozen=True, slots=True)
class Steps:
    """A survival curve and its confidence band, as SVG point lists."""

    curve: Curve
    label: str
    line: str
    band: str


@dataclass(frozen=True, slots=True)
class SurvivalPlot:
    """The curve of all rows, or those of a column's levels, with the labels of both axes by position."""

    curves: list[Steps]
    times: dict[float, str]
    levels: dict[float, str]


@dataclass(frozen=True, slots=True)
class Bar:
    """A histogram bin; `edge` labels its lower end."""

    corner: Point
    width: float
    edge: str


def forest_plot(found: Findings) -> Forest | None:
    """Ratios on a logarithmic axis, or coefficients on a linear one; None without terms."""
    terms, is_ratio = [one for one in found["coefficients"] if one["term"] != INTERCEPT], found["analysis"] in RATIOS
    if not terms:
        return None
    lowest, highest = min(0.0, *(one["coef_low"] for one in terms)), max(0.0, *(one["coef_high"] for one in terms))

    def position(value: float) -> float:
        return round(FOREST_LEFT + (FOREST_RIGHT - FOREST_LEFT) * (value - lowest) / (highest - lowest or 1), 1)

    axis = {math.log(ratio): f"{ratio:g}" for ratio in _RATIO_TICKS} if is_ratio else value_axis(lowest, highest)
    ticks: dict[float, str] = {}
    for value, text in axis.items():
        if lowest <= value <= highest and all(abs(position(value) - other) >= MIN_TICK_DISTANCE for other in ticks):
            ticks[position(value)] = text
    rows = []
    for index, term in enumerate(terms):
        label = term_label(term) + ("" if term["reference"] is None else f" vs {term['reference']}")
        effect, interval = effect_texts(term, is_ratio=is_ratio)
        estimate = Point(position(term["coef"]), ROW_HEIGHT * (index + 0.5), f"{effect} ({interval})")
        rows.append(Interval(label, estimate, position(term["coef_low"]), position(term["coef_high"])))
    return Forest(RATIOS.get(found["analysis"], "coefficient"), rows, ticks, position(0), ROW_HEIGHT * len(rows))


def survival_plots(found: Findings) -> list[SurvivalPlot]:
    """One plot for all rows, and one for each column that has curves."""
    return [_survival_plot(list(curves)) for _, curves in groupby(found["curves"], lambda curve: curve["column"])]


def _survival_plot(curves: Sequence[Curve]) -> SurvivalPlot:
    end = max(point["time"] for curve in curves for point in curve["points"]) or 1.0

    def across(time: float) -> float:
        return round(LEFT + (RIGHT - LEFT) * time / end, 1)

    def down(survival: float) -> float:
        return round(BOTTOM - (BOTTOM - TOP) * survival, 1)

    def corners(curve: Curve, values: Sequence[float]) -> list[str]:
        """Straight lines: a step would keep survival too high throughout an interval, in which events are spread."""
        pairs = zip(curve["points"], values, strict=True)
        return [f"{LEFT},{TOP}", *(f"{across(point['time'])},{down(value)}" for point, value in pairs)]

    drawn = []
    for curve in curves:
        series = zip(*((point["survival"], point["low"], point["high"]) for point in curve["points"]), strict=True)
        line, low, high = (corners(curve, values) for values in series)
        drawn.append(Steps(curve, curve_label(curve), " ".join(line), " ".join([*high, *reversed(low)])))
    times = {across(time): text for time, text in value_axis(0, end).items() if time <= end}
    return SurvivalPlot(drawn, times, {down(quarter / 4): f"{quarter / 4:.0%}" for quarter in range(5)})


def histogram_bars(variable: Variable) -> list[Bar]:
    """Bars whose areas are proportional to their rows. An open bin is drawn as wide as the narrowest closed one."""
    bins = variable["histogram"]
    spans = [0.0 if one["low"] is None or one["high"] is None else one["high"] - one["low"] for one in bins]
    spans = [span or min(filter(None, spans), default=1.0) for span in spans]
    densities = [one["rows"] / span for one, span in zip(bins, spans, strict=True)]
    bars, left, labelled = [], 0.0, -math.inf
    for one, span, density in zip(bins, spans, densities, strict=True):
        edge, width = "", HISTOGRAM_WIDTH * span / sum(spans)
        if one["low"] is not None and left - labelled >= MIN_TICK_DISTANCE:
            edge, labelled = f"{one['low']:g}", left
        top = round(HISTOGRAM_HEIGHT * (1 - density / (max(densities) or 1)), 1)
        bars.append(Bar(Point(round(left, 1), top, f"{bin_label(one)}: {one['rows']:,} rows"), round(width, 1), edge))
        left += width
    return bars
