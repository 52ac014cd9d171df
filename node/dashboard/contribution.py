"""A client's contribution by learning round, laid out as table rows and as a bar chart.

Queries report micro-nats; the table and the chart show nats.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from math import ceil, floor, log10
from typing import NamedTuple

from bflnode.node.api.learning_types import WorthRound
from bflnode.node.api.statement import RoundLoss

from .chart import BOTTOM, HEIGHT, WIDTH, Point

HEADERS = ("round", "contribution", "standalone gain", "leave-one-out gain", "note")

LOSS_HEADERS = ("round", "loss before", "loss after", "gain", "counted")

LOSS_LEGEND = (
    "The loss after a round is that of all clients' clipped updates together. The next round starts from the task's "
    "own aggregation, whose loss can differ."
)

LEGEND = (
    "Gains are reductions in validation loss, in nats. A round's contribution (approximate Shapley value) is the mean "
    "of the two gains. A round is not counted if all clients together gained nothing, or less than 10 % of the best "
    "round's gain. Updates are clipped first, at the median norm or a large site's allowance."
)

_MICRO = 10**6

_LEFT, _TOP = 84, 16
"""Margins that fit a label such as -0.0005 in the larger font of narrow screens."""

_MAX_BAR_WIDTH = 48
"""Keeps a single round from filling the chart."""

_MAX_ROUND_LABELS, _VALUE_INTERVALS = 10, 4
"""More labels would overlap on a narrow screen."""

_MIN_SPAN = 400
"""Smallest range of the value axis, in micro-nats: its labels need no more decimals than the table has."""


class Row(NamedTuple):
    """The cells under `HEADERS`."""

    rounds: str
    contribution: str
    standalone: str
    leave_one_out: str
    note: str


@dataclass(frozen=True, slots=True)
class Bar:
    """A bar by its top left corner, in SVG coordinates, with its tooltip."""

    x: float
    y: float
    width: float
    height: float
    is_negative: bool
    text: str


@dataclass(frozen=True, slots=True)
class BarChart:
    """Bars that start at the line `zero_y`, with the labels of both axes."""

    bars: tuple[Bar, ...]
    value_ticks: tuple[Point, ...]
    round_ticks: tuple[Point, ...]
    zero_y: float
    width: int = WIDTH
    height: int = HEIGHT
    left: int = _LEFT


def format_nats(micronats: float | None) -> str:
    """Format micro-nats as nats with four decimals."""
    return "-" if micronats is None else f"{micronats / _MICRO:z.4f}"


def contribution_rows(rounds: Sequence[WorthRound]) -> list[Row]:
    """One row per round; consecutive rounds that have no value for the same reason share a row."""
    rows = []
    for note, group in groupby(rounds, _note):
        entries = list(group)
        if note:
            first, last = entries[0]["number"], entries[-1]["number"]
            rows.append(Row(str(first) if first == last else f"{first}-{last}", "-", "-", "-", note))
            continue
        for entry in entries:
            mean, standalone, leave_one_out = map(format_nats, (_contribution(entry), entry["alone"], entry["last"]))
            rows.append(Row(str(entry["number"]), mean, standalone, leave_one_out, ""))
    return rows


def loss_rows(losses: Sequence[RoundLoss]) -> list[tuple[str, ...]]:
    """The cells under `LOSS_HEADERS`."""
    return [
        (
            str(one["round"]),
            *map(format_nats, (one["before"], one["after"], one["before"] - one["after"])),
            "yes" if one["counts"] else "no",
        )
        for one in losses
    ]


def contribution_chart(rounds: Sequence[WorthRound]) -> BarChart | None:
    """Lay out one bar per round that has a contribution; None if no round has one."""
    values = {index: value for index, entry in enumerate(rounds) if (value := _contribution(entry)) is not None}
    if not values:
        return None
    lowest, highest = min(0, *values.values()), max(0, *values.values())
    step = _tick_step(max(highest - lowest, _MIN_SPAN) / _VALUE_INTERVALS)
    bottom = floor(lowest / step) * step
    top = max(ceil(highest / step) * step, bottom + step)
    pitch = (WIDTH - _LEFT) / len(rounds)
    width = min(0.8 * pitch, _MAX_BAR_WIDTH)

    def x_of(index: int) -> float:
        return _LEFT + pitch * (index + 0.5)

    def y_of(value: float) -> float:
        return _TOP + (HEIGHT - BOTTOM - _TOP) * (top - value) / (top - bottom)

    bars = tuple(
        Bar(
            x=x_of(index) - width / 2,
            y=y_of(max(value, 0)),
            width=width,
            height=abs(y_of(value) - y_of(0)),
            is_negative=value < 0,
            text=f"round {rounds[index]['number']}: {format_nats(value)} nats",
        )
        for index, value in values.items()
    )
    every = _tick_step(len(rounds) / _MAX_ROUND_LABELS)
    return BarChart(
        bars,
        tuple(Point(_LEFT, y_of(value), f"{value / _MICRO:g}") for value in range(bottom, top + 1, step)),
        tuple(Point(x_of(index), HEIGHT, str(rounds[index]["number"])) for index in range(0, len(rounds), every)),
        y_of(0),
    )


def _contribution(entry: WorthRound) -> float | None:
    return None if entry["alone"] is None or entry["last"] is None else (entry["alone"] + entry["last"]) / 2


def _note(entry: WorthRound) -> str:
    if not entry["counts"]:
        return "not counted"
    return "" if entry["included"] else "no update included"


def _tick_step(minimum: float) -> int:
    """The smallest of 1, 2, 5, 10, 20, 50 and so on that is at least `minimum`."""
    power: int = 10 ** floor(log10(max(minimum, 1)))
    return next(factor * power for factor in (1, 2, 5, 10) if factor * power >= minimum)
