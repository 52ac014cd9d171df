"""The plot of what a node measured, round by round: places of points, for a template to draw."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from bflnode.node.api.learning_types import JournalEntry

WIDTH, HEIGHT, LEFT, BOTTOM = 640, 240, 44, 28

HALF = 0.5
"""Accuracies above this have a line for each tenth, others for every second one."""

LINES: tuple[tuple[Literal["post_accuracy", "control_accuracy"], str, str], ...] = (
    ("post_accuracy", "federated learning", "network"),
    ("control_accuracy", "local-only baseline", "alone"),
)
"""Fields of the journal, what they are called, and the class of their style."""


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
    """Lines with their axes: shares from `lowest` to 1, and rounds."""

    lines: tuple[Line, ...]
    ticks: tuple[Point, ...]
    first: int
    last: int
    width: int = WIDTH
    height: int = HEIGHT
    left: int = LEFT
    bottom: int = BOTTOM


def chart(journal: Sequence[JournalEntry]) -> Chart | None:
    """Accuracy with the network and alone; None where fewer than two rounds were measured."""
    measured = [entry for entry in journal if entry["post_accuracy"] is not None]
    if len(measured) < 2:
        return None
    values = [share for entry in measured for field, _, _ in LINES if (share := entry[field]) is not None]
    step = 1 if min(values) >= HALF else 2
    lowest = min(int(min(values) * 10) // step * step, 9) / 10

    def height(share: float) -> float:
        return round(8 + (HEIGHT - BOTTOM - 8) * (1 - (share - lowest) / (1 - lowest)), 1)

    def place(number: int) -> float:
        return round(LEFT + (WIDTH - LEFT - 8) * number / (len(measured) - 1), 1)

    lines = tuple(
        Line(
            name,
            style,
            tuple(
                Point(place(number), height(share), f"round {entry['number']}, {name}: {share:.1%}")
                for number, entry in enumerate(measured)
                if (share := entry[field]) is not None
            ),
        )
        for field, name, style in LINES
    )
    shares = [tenth / 10 for tenth in range(round(10 * lowest), 11, step)]
    ticks = tuple(Point(LEFT, height(share), f"{share:.0%}") for share in shares)
    return Chart(lines, ticks, measured[0]["number"], measured[-1]["number"])
