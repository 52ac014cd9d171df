"""The geometry of the calibration plot, for a template to draw."""

from dataclasses import dataclass

from bflnode.node.api.learning_types import CalibrationBin, Comparison
from bflnode.node.reports.comparison_text import is_numeric, named_scores, outcome_text

from .chart import Line, Point, value_axis

LEFT, TOP, SIDE = 76, 10, 300

_STYLES = {"global model": "global", "personalised model": "network", "local-only baseline": "alone"}


@dataclass(frozen=True, slots=True)
class CalibrationPlot:
    """A square with the same ticks on both axes, and a line for each model."""

    lines: tuple[Line, ...]
    ticks: tuple[Point, ...]
    left: int = LEFT
    right: int = LEFT + SIDE
    top: int = TOP
    bottom: int = TOP + SIDE


def calibration_plot(comparison: Comparison) -> CalibrationPlot:
    """Observed against predicted values. The axes fit the data, so that rare outcomes are readable."""
    bins = {name: score["calibration"] for name, score in named_scores(comparison).items()}
    values = [value for own in bins.values() for one in own for value in (one["predicted"], one["observed"])]
    if is_numeric(comparison):
        axis = value_axis(min(values), max(values))
    else:
        axis = {value: f"{100 * value:g} %" for value in value_axis(0, max(values))}
    low, scale = min(axis), SIDE / (max(axis) - min(axis))

    def point(x: float, y: float, text: str) -> Point:
        return Point(round(LEFT + (x - low) * scale, 1), round(TOP + SIDE - (y - low) * scale, 1), text)

    def bin_point(name: str, one: CalibrationBin) -> Point:
        predicted, observed = (outcome_text(comparison, value) for value in (one["predicted"], one["observed"]))
        text = f"{name}, {one['rows']} rows: predicted {predicted}, observed {observed}"
        return point(one["predicted"], one["observed"], text)

    lines = (Line(name, _STYLES[name], tuple(bin_point(name, one) for one in own)) for name, own in bins.items())
    return CalibrationPlot(tuple(lines), tuple(point(value, value, text) for value, text in axis.items()))
