"""Builds standalone SVG documents: text that fits, axes, and a title and footnotes around the drawing.

Styles are presentation attributes, which editors keep and the dashboard's content security policy allows. A viewer
chooses the font, so text widths are estimates for Helvetica and Arial, with a margin.
"""

import math
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from html import escape

from bflnode.node.support.formatting import printable

FONT_SIZE, SMALL_SIZE, TITLE_SIZE = 12, 10, 13
LINE_HEIGHT = 15
MARGIN = 12
TICK_LENGTH = 4

MIDDLE = 4
"""From the vertical middle of a line of text to its baseline."""

INK, FAINT, ACCENT = "#000", "#555", "#0072b2"

_WIDTHS = {"ijl'|": 0.25, " .,:;!/ftI[]": 0.3, "()-r": 0.36, "mMW%@…": 0.95, "w&<>=+×": 0.74}
"""In units of the font size."""

Position = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Axis:
    """Maps values from `low` to `high` onto the positions from `start` to `end`. `ticks` are labels by value."""

    low: float
    high: float
    start: float
    end: float
    ticks: Mapping[float, str]

    def __call__(self, value: float) -> float:
        """The position of a value; the nearer end for one outside the range."""
        share = (min(max(value, self.low), self.high) - self.low) / (self.high - self.low)
        return self.start + (self.end - self.start) * share


class Drawing:
    """A figure of fixed width. The title stands above y = 0, and the footnotes below the lowest element."""

    def __init__(self, width: float) -> None:
        self.width = width
        self._parts: list[str] = []
        self._bottom = 0.0

    def add(self, tag: str, content: str = "", /, **attributes: str | float) -> None:
        """Add an element. `content` is markup; underscores in the names of attributes become hyphens."""
        self._parts.append(_element(tag, content, attributes))

    def text(self, x: float, y: float, text: str, anchor: str = "start", **style: str | float) -> None:
        """Add one line of text, with its baseline at `y`."""
        self._bottom = max(self._bottom, y)
        if text:
            self.add("text", _escaped(text), x=x, y=y, text_anchor=anchor, **style)

    def line(self, points: Iterable[Position], colour: str = INK, **style: str | float) -> None:
        """Add straight lines through points."""
        self.add("polyline", points=_points(points), fill="none", stroke=colour, **style)

    def band(self, upper: Sequence[Position], lower: Sequence[Position], colour: str, opacity: float) -> None:
        """Shade the area between two lines."""
        self.add("polygon", points=_points([*upper, *reversed(lower)]), fill=colour, fill_opacity=opacity)

    def shape(self, corners: Iterable[Position], tooltip: str = "", **style: str | float) -> None:
        """Add a closed figure, such as a marker."""
        self.add("path", tooltip and f"<title>{_escaped(tooltip)}</title>", d=f"M{_points(corners)}Z", **style)

    def x_axis(self, axis: Axis, y: float, title: str) -> float:
        """Draw a horizontal axis, without labels that would overlap earlier ones; returns its title's baseline."""
        self.line([(axis.start, y), (axis.end, y)])
        for value, text in spaced(axis, axis.ticks).items():
            self.line([(axis(value), y), (axis(value), y + TICK_LENGTH)])
            self.text(axis(value), y + 17, text, "middle")
        middle, y = (axis.start + axis.end) / 2, y + 20
        for line in wrapped(title, 2 * (min(middle, self.width - middle) - MARGIN)):
            self.text(middle, y := y + LINE_HEIGHT, line, "middle")
        return y

    def y_axis(self, axis: Axis, x: float, title: str) -> None:
        """Draw a vertical axis, which needs `y_axis_width` to its left."""
        self.line([(x, axis.start), (x, axis.end)])
        for value, text in axis.ticks.items():
            self.line([(x - TICK_LENGTH, axis(value)), (x, axis(value))])
            self.text(x - 7, axis(value) + MIDDLE, text, "end")
        for index, line in enumerate(wrapped(title, axis.start - axis.end)):
            left = x - y_axis_width(axis, title) + 11 + index * LINE_HEIGHT
            turned = f"translate({left:.1f} {(axis.start + axis.end) / 2:.1f}) rotate(-90)"
            self.text(0, 0, line, "middle", transform=turned)

    def document(self, title: str, notes: Iterable[str]) -> str:
        """The SVG document. Its groups "title" and "notes" can be deleted where a journal wants a separate legend."""
        room = 0.9 * (self.width - 2 * MARGIN)  # fallback fonts such as DejaVu Sans are wider
        heading = wrapped(title, room, TITLE_SIZE + 1)  # bold letters are wider
        footnotes = [line for note in notes for line in wrapped(note, room, SMALL_SIZE)]
        top = MARGIN + 17 * len(heading) + 10
        width, height = math.ceil(self.width), math.ceil(top + self._bottom + 13 * len(footnotes) + 8 + MARGIN)

        def lines(texts: list[str], y: float, step: int) -> str:
            each = enumerate(texts, 1)
            return "\n".join(_element("text", _escaped(text), {"x": MARGIN, "y": y + step * at}) for at, text in each)

        parts = [
            _element("title", _escaped(title), {}),
            _element("rect", "", {"width": width, "height": height, "fill": "#fff"}),
            _element(
                "g", lines(heading, MARGIN - 4, 17), {"class": "title", "font-size": TITLE_SIZE, "font-weight": "bold"}
            ),
            _element("g", "\n".join(self._parts), {"transform": f"translate(0 {top})"}),
            _element(
                "g",
                lines(footnotes, top + self._bottom + 8, 13),
                {"class": "notes", "font-size": SMALL_SIZE, "fill": FAINT},
            ),
        ]
        root: dict[str, str | float] = {
            "xmlns": "http://www.w3.org/2000/svg",
            "class": "figure",
            "role": "img",
            "width": width,
            "height": height,
            "viewBox": f"0 0 {width} {height}",
            "font-family": "Helvetica, Arial, Liberation Sans, sans-serif",
            "font-size": FONT_SIZE,
        }
        return _element("svg", "\n".join(parts), root) + "\n"


def y_axis_width(axis: Axis, title: str) -> float:
    """The space for the labels and the title of a vertical axis."""
    return 13 + max(map(text_width, axis.ticks.values())) + LINE_HEIGHT * len(wrapped(title, axis.start - axis.end))


def linear_ticks(low: float, high: float, intervals: int = 6) -> dict[float, str]:
    """Round values within a range, which divide it into at most so many intervals."""
    least = (high - low) / intervals
    power = 10.0 ** math.floor(math.log10(least))
    step = next(factor * power for factor in (1, 2, 5, 10, 20) if factor * power >= least * (1 - 1e-9))
    multiples = range(math.ceil(low / step - 1e-9), math.floor(high / step + 1e-9) + 1)
    decimals = max(0, -math.floor(math.log10(step) + 1e-9))
    digits = len(str(max(-multiples[0], multiples[-1]) * 5))
    is_plain = decimals <= 6 and max(-low, high) < 1e7
    return {at * step: f"{at * step:.{decimals}f}" if is_plain else f"{at * step:.{digits}g}" for at in multiples}


def ratio_ticks(low: float, high: float) -> dict[float, str]:
    """Round ratios by their logarithms, within a range of logarithms that includes 0. The ratio 1 comes first."""
    if high - low < math.log(3):
        ratios = [ratio for ratio in linear_ticks(math.exp(low), math.exp(high), 8) if ratio > 0]
    elif high - low < math.log(12):
        ratios = [0.1, 0.2, 0.3, 0.5, 0.7, 1.5, 2, 3, 5, 10]
    else:
        digits = (1, 2, 5) if high - low < math.log(500) else (1,)
        ratios = [digit * 10.0**power for digit in digits for power in sorted(range(-6, 7), key=abs)]
    return {0.0: "1"} | {math.log(ratio): f"{ratio:.10g}" for ratio in ratios if low <= math.log(ratio) <= high}


def spaced(axis: Axis, labels: Mapping[float, str], gap: float = 8) -> dict[float, str]:
    """The centred labels that fit beside each other on a horizontal axis. Earlier ones take precedence."""
    kept: dict[float, str] = {}
    for value, text in labels.items():
        needs = ((other, (text_width(text) + text_width(beside)) / 2 + gap) for other, beside in kept.items())
        if all(abs(axis(value) - axis(other)) >= distance for other, distance in needs):
            kept[value] = text
    return kept


def text_width(text: str, size: float = FONT_SIZE) -> float:
    """The estimated width of one line."""
    return size * sum(map(_character_width, text))


def wrapped(text: str, width: float, size: float = FONT_SIZE) -> list[str]:
    """Lines that fit a width. They break at spaces, or else within a word."""
    lines, line, used = [], "", 0.0
    for character in text.replace(" %", "\N{NO-BREAK SPACE}%"):
        line, used = line + character, used + size * _character_width(character)
        if used > width + 1e-6 and len(line) > 1:
            full, _, rest = line.rpartition(" ")
            full, line = (full, rest) if full else (line[:-1], character)
            lines.append(full)
            used = text_width(line, size)
    return [*lines, line] if line or not lines else lines


def shortened(text: str, width: float) -> str:
    """Text that fits a width, with an ellipsis if it was cut."""
    if text_width(text) <= width + 1e-6:
        return text
    return wrapped(text.replace(" ", "\N{NO-BREAK SPACE}"), width - FONT_SIZE)[0].rstrip() + "…"


@cache
def _character_width(character: str) -> float:
    if unicodedata.combining(character):
        return 0.0
    if unicodedata.east_asian_width(character) in "WF":
        return 1.25 if unicodedata.category(character) == "So" else 1.0
    usual = 0.76 if character.isupper() else 0.58 if character < "\u0250" else 0.66
    return next((width for characters, width in _WIDTHS.items() if character in characters), usual)


def _escaped(text: str) -> str:
    return escape(printable(text))


def _points(points: Iterable[Position]) -> str:
    return " ".join(f"{x:.1f},{y:.1f}" for x, y in points)


def _element(tag: str, content: str, attributes: Mapping[str, str | float]) -> str:
    texts = {
        name: _escaped(value) if isinstance(value, str) else f"{round(value, 2):g}"
        for name, value in attributes.items()
    }
    opening = tag + "".join(f' {name.replace("_", "-")}="{text}"' for name, text in texts.items())
    return f"<{opening}>{content}</{tag}>" if content else f"<{opening}/>"
