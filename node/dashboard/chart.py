"""The plot of what a node measured, round by round: places of points, for a template to draw."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import ceil, floor, log10
from typing import Literal, cast

from bflnode.node.api.learning_types import JournalEntry
from bflnode.node.api.named_metrics import format_metric, stage_metrics
from bflnode.node.api.selection_types import Selection
from bflnode.node.api.statement import RoundLoss
from bflnode.node.reports.comparison_text import METRICS

WIDTH, HEIGHT, LEFT, BOTTOM = 640, 240, 44, 28

_CHARACTER_WIDTH = 8

_END_LABEL_WIDTH = 100
"""The room that a label such as "round 100" takes in the larger font of narrow screens."""

_LARGEST = 1e100
"""Larger values are not drawn, so that the arithmetic of the axis cannot overflow."""

HALF = 0.5
"""Accuracies above this have a line for each tenth, others for every second one."""

LINES: tuple[tuple[Literal["post_accuracy", "control_accuracy"], str, str], ...] = (
    ("post_accuracy", "federated learning", "network"),
    ("control_accuracy", "local-only baseline", "alone"),
)
"""Fields of the journal, what they are called, and the class of their style."""

_GLOBAL = ("global_model", "global model", "global")
"""The additional line of a tabular task, whose `post` metrics are those of the personalised model."""


@dataclass(frozen=True, slots=True)
class Point:
    """A measured value.

    Attributes:
        x: place from the left.
        y: place from the top.
        text: what it says when it is pointed at.
    """

    x: float
    y: float
    text: str


@dataclass(frozen=True, slots=True)
class Line:
    """Values of one kind."""

    name: str
    style: str
    points: tuple[Point, ...]

    @property
    def path(self) -> str:
        """As SVG has it."""
        return " ".join(f"{point.x},{point.y}" for point in self.points)


@dataclass(frozen=True, slots=True)
class Chart:
    """Lines with their axes: a metric's values, and rounds."""

    lines: tuple[Line, ...]
    ticks: tuple[Point, ...]
    first: int
    last: int
    width: int = WIDTH
    height: int = HEIGHT
    left: int = LEFT
    bottom: int = BOTTOM
    title: str = "Accuracy"

    @property
    def round_ticks(self) -> tuple[Point, ...]:
        """Labels for round numbers between the first and the last, clear of those two."""
        numbers = (int(value) for value in value_axis(self.first, self.last) if value == int(value))
        points = (Point(_round_x(one, self.first, self.last, self.left), self.height, str(one)) for one in numbers)
        return tuple(point for point in points if self.left + _END_LABEL_WIDTH < point.x < WIDTH - _END_LABEL_WIDTH)


def chart(journal: Sequence[JournalEntry], metric: str = "accuracy") -> Chart | None:
    """A metric with federated and with local-only training; None where fewer than two rounds were measured."""

    def value_of(entry: JournalEntry, field: str) -> float | None:
        value = stage_metrics(entry, field.removesuffix("_accuracy")).get(metric)
        if field == _GLOBAL[0] and (comparison := entry.get("comparison")):
            value = cast(float | None, comparison["global_model"].get(metric))
        if field == LINES[1][0] and (comparison := entry.get("comparison")) and (best := comparison.get("best_alone")):
            value = cast(float | None, best["score"].get(metric))
        return value if value is not None and abs(value) <= _LARGEST else None

    measured = [entry for entry in journal if value_of(entry, "post_accuracy") is not None]
    if len(measured) < 2:
        return None
    drawn: Sequence[tuple[str, str, str]] = LINES
    if any(entry.get("comparison") for entry in measured):
        drawn = (_GLOBAL, ("post_accuracy", "personalised model", "network"), LINES[1])
    values = [value for entry in measured for field, _, _ in drawn if (value := value_of(entry, field)) is not None]
    is_percentage = metric == "accuracy" and 0 <= min(values) <= max(values) <= 1
    axis = _percentage_axis(min(values), max(values)) if is_percentage else value_axis(min(values), max(values))
    lowest, highest = min(axis), max(axis)
    left = max(LEFT, 8 + _CHARACTER_WIDTH * max(map(len, axis.values())))

    def height(value: float) -> float:
        return round(8 + (HEIGHT - BOTTOM - 8) * (1 - (value - lowest) / (highest - lowest)), 1)

    first, last = measured[0]["number"], measured[-1]["number"]

    def point(index: int, name: str, value: float) -> Point:
        x = _round_x(measured[index]["number"], first, last, left)
        text = f"{value:.1%}" if is_percentage else format_metric(metric, value)
        return Point(x, height(value), f"round {measured[index]['number']}, {name}: {text}")

    lines = tuple(
        Line(
            name,
            style,
            tuple(
                point(index, name, value)
                for index, entry in enumerate(measured)
                if (value := value_of(entry, field)) is not None
            ),
        )
        for field, name, style in drawn
    )
    ticks = tuple(Point(left, height(value), text) for value, text in axis.items())
    title = metric.capitalize() if metric in ("accuracy", "loss") else METRICS.get(metric, metric)
    return Chart(lines, ticks, first, last, left=left, title=title)


def _percentage_axis(lowest: float, highest: float) -> dict[float, str]:
    """Ticks at whole tenths that enclose a range, with their labels."""
    step = 1 if lowest >= HALF else 2
    first = min(int(lowest * 10) // step * step, 9)
    last = min((int(highest * 10) // step + 1) * step, 10)
    return {tenth / 10: f"{tenth / 10:.0%}" for tenth in range(first, last + 1, step)}


def value_axis(lowest: float, highest: float) -> dict[float, str]:
    """Two to six ticks at round numbers that enclose a range, with their labels."""
    least = max(highest - lowest, abs(highest) / 1000, 1 / _LARGEST) / 4 if lowest or highest else 1.0
    power = 10.0 ** floor(log10(least))
    step = next(factor * power for factor in (1, 2, 5, 10, 20) if factor * power >= least)
    first = floor(lowest / step)
    return {index * step: f"{index * step:g}" for index in range(first, max(ceil(highest / step), first + 1) + 1)}


def pooled_chart(selection: Selection | None) -> Chart | None:
    """A task's pooled metric by round; None where fewer than two global models were scored."""
    if selection is None or len(rounds := selection["rounds"]) < 2:
        return None
    metric = selection["metric"]
    return _single_line(f"Pooled {metric}", "all sites", metric, {one["round"]: one["value"] for one in rounds})


def loss_chart(losses: Sequence[RoundLoss]) -> Chart | None:
    """The validation loss before the first evaluated round, and after each; None without any."""
    if not losses:
        return None
    values = {losses[0]["round"] - 1: losses[0]["before"]} | {one["round"]: one["after"] for one in losses}
    nats = {number: value / 10**6 for number, value in values.items()}
    return _single_line("Validation loss", "all clients' updates", "loss", nats)


def _single_line(title: str, name: str, metric: str, values: Mapping[int, float]) -> Chart:
    """A chart of one metric's values by round."""
    axis, first, last = value_axis(min(values.values()), max(values.values())), min(values), max(values)
    lowest, highest = min(axis), max(axis)
    left = max(LEFT, 8 + _CHARACTER_WIDTH * max(map(len, axis.values())))

    def height(value: float) -> float:
        return round(8 + (HEIGHT - BOTTOM - 8) * (1 - (value - lowest) / (highest - lowest)), 1)

    points = tuple(
        Point(_round_x(number, first, last, left), height(value), f"round {number}: {format_metric(metric, value)}")
        for number, value in values.items()
    )
    ticks = tuple(Point(left, height(value), text) for value, text in axis.items())
    return Chart((Line(name, "network", points),), ticks, first, last, left=left, title=title)


def _round_x(number: int, first: int, last: int, left: int) -> float:
    return round(left + (WIDTH - left - 8) * (number - first) / max(1, last - first), 1)
