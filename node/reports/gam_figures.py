"""Draws the curves and the strongest pairs of a `gam` model, as separate panels or as one sheet."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from itertools import groupby, pairwise
from math import copysign, sqrt
from typing import TYPE_CHECKING

from bflnode.fl.tables.schemas.columns import DATE
from bflnode.fl.tables.values.units import split_unit, unit_key

from .drawing import ACCENT, FAINT, MARGIN, MIDDLE, SMALL_SIZE, Axis, Drawing, linear_ticks, shortened, text_width

if TYPE_CHECKING:
    from bflnode.fl.serving.gam_terms import Curve, Curves, Surface, Term

PANEL_WIDTH, PLOT_HEIGHT, ROW_HEIGHT = 320, 150, 15
PANELS_PER_ROW = 3
MAX_LABEL_WIDTH, MISSING_WIDTH = 120, 48

SHOWN_PAIRS = 6
"""Weaker pairs are mostly noise."""

MIN_PAIR_SPREAD = 0.05
"""A pair is negligible if its spread is at most this fraction of the strongest term's."""

CAUTION = (
    "These figures show how a prediction model with privacy noise uses each column. They are not causal effects: "
    "correlated columns share their part, and small wiggles, rare values and rare combinations are mostly noise."
)

RANGE_NOTE = (
    "A number's axis spans the rows as far as the task's noisy counts show them. Where those are unclear, it spans the "
    "schema's centre plus and minus about twice its scale (six times with asinh), within any low and high. It can omit "
    "a thin tail and include impossible values."
)

PAIR_NOTE = (
    "A pair adds to its two curves, and is drawn without missing values. Full colour is the largest value in any "
    "figure; colour follows the square root of the value."
)

_COLOURS = (ACCENT, "#d55e00", "#009e73", "#cc79a7", "#000", "#e69f00", "#56b4e9")
"""After Okabe and Ito (2008). Further classes repeat them, with dashes."""

_DASHES = ("none", "5 2", "1.5 2")
_SHADES = (
    *("#2166ac", "#4393c3", "#7db8d9", "#b0d4e7", "#dbeaf2", "#f7f7f7"),
    *("#fce2d2", "#f9c0a4", "#ee9677", "#d6604d", "#b2182b"),
)
"""From negative to positive, after ColorBrewer's RdBu."""

_GRID = "#bbb"


@dataclass(frozen=True, slots=True)
class _Panel:
    """The figure of one term, whose top left corner is at (`left`, `top`)."""

    drawing: Drawing
    left: float
    top: float

    @property
    def right(self) -> float:
        return self.left + PANEL_WIDTH - MARGIN - 6


class Figures:
    """The figures of a model. All curves and pairs have the same scale, and negligible pairs are left out.

    Args:
        found: the model's terms.
        columns: the columns whose curves and pairs are drawn; by default all.
    """

    def __init__(self, found: "Curves", columns: Sequence[str] = ()) -> None:
        self._found = found
        self._by_name = {curve["columns"][0]: curve for curve in found["curves"]}
        self.curves = [self._by_name[name] for name in dict.fromkeys(columns)] or found["curves"]
        pairs = [pair for pair in found["pairs"] if not columns or {*pair["columns"]} & {*columns}]
        notable = [pair for pair in pairs if not is_negligible(pair, [*found["curves"], *found["pairs"]])]
        self.pairs = notable[:SHOWN_PAIRS]
        self._left_out = {"negligible": len(pairs) - len(notable), "weaker": len(notable) - len(self.pairs)}
        values = [value for curve in self.curves for line in _lines(curve) for value in line]
        values += [value for pair in self.pairs for row in pair["values"][_strongest(pair)] for value in row]
        low, high = min(0.0, *values), max(0.0, *values)
        padding = 0.04 * (high - low) if high - low > 1e-200 else 1.0
        self._range = low - padding, high + padding
        self._reach = max(-low, high) or 1.0

    @property
    def notes(self) -> list[str]:
        """How to read the figures."""
        found = self._found
        meaning = {
            "value": f"the predicted {found['target']}" + f" ({found['unit']})" * bool(found["unit"]),
            "log-odds": f"the log-odds that {found['target']} is {found['outputs'][0]}",
            "logit": f"the logit of each class of {found['target']}",
        }[found["scale"]]
        notes = [
            f"A curve is a column's contribution to {meaning}, relative to the average row. Percentages are shares of "
            "the importance.",
            RANGE_NOTE,
        ]
        if self.pairs:
            notes.append(PAIR_NOTE)
        if counts := [f"{count} {kind}" for kind, count in self._left_out.items() if count]:
            notes.append(f"Pairs that are not drawn: {' and '.join(counts)}.")
        return notes

    def panel(self, term: "Curve | Surface") -> str:
        """The SVG document of one term."""
        drawing = Drawing(PANEL_WIDTH)
        self._draw(_Panel(drawing, 0, 0), term)
        return drawing.document(_heading(term), [])

    def sheet(self, title: str, notes: Sequence[str] = ()) -> str:
        """One SVG document with all panels, which further `notes` follow."""
        drawing, top = Drawing(PANELS_PER_ROW * PANEL_WIDTH), 8.0
        groups: tuple[Sequence[Curve | Surface], ...] = (self.curves, self.pairs)
        for terms in groups:
            for start in range(0, len(terms), PANELS_PER_ROW):
                bottoms = []
                for index, term in enumerate(terms[start : start + PANELS_PER_ROW]):
                    drawing.text(index * PANEL_WIDTH + MARGIN, top, _heading(term), font_weight="bold")
                    bottoms.append(self._draw(_Panel(drawing, index * PANEL_WIDTH, top + 12), term))
                top = max(bottoms) + 34
        drawing.text(0, top - 24, "")  # leaves room above the notes
        return drawing.document(title, [CAUTION, *self.notes, *notes])

    def _draw(self, panel: _Panel, term: "Curve | Surface") -> float:
        """Returns the lower end."""
        if len(term["columns"]) == 2:
            return self._draw_pair(panel, next(pair for pair in self.pairs if pair is term))
        curve = self._by_name[term["columns"][0]]
        bottom = self._draw_levels(panel, curve) if curve["levels"] else self._draw_steps(panel, curve)
        return self._draw_legend(panel, bottom) if len(self._found["outputs"]) > 1 else bottom

    @property
    def _value_title(self) -> str:
        found = self._found
        return shortened(found["unit"] or found["target"], 140) if found["scale"] == "value" else found["scale"]

    def _draw_steps(self, panel: _Panel, curve: "Curve") -> float:
        drawing, borders = panel.drawing, _borders(curve)
        down = Axis(*self._range, panel.top + PLOT_HEIGHT, panel.top, linear_ticks(*self._range))
        left = panel.left + MARGIN + 28 + max(map(text_width, down.ticks.values()))
        across = _number_axis(curve, left, panel.right - (MISSING_WIDTH + 10 if curve["expects_missing"] else 10))
        apart = panel.right - MISSING_WIDTH / 2 + 6
        drawing.line([(left, down(0)), (panel.right, down(0))], _GRID)
        for output, values in enumerate(_lines(curve)):
            steps = zip(pairwise(borders), values, strict=False)
            points = [(across(end), down(value)) for ends, value in steps for end in ends]
            drawing.line(points, _colour(output), stroke_width=1.6, stroke_dasharray=_dashes(output))
            if curve["expects_missing"]:
                _draw_dot(drawing, apart, down(values[-1]), output)
        drawing.y_axis(down, left, self._value_title)
        if curve["expects_missing"]:
            drawing.text(apart, down.start + 17, "missing", "middle", fill=FAINT, font_size=SMALL_SIZE)
        return _draw_x_axis(drawing, across, down.start, _with_unit(curve))

    def _draw_levels(self, panel: _Panel, curve: "Curve") -> float:
        drawing, labels, lines = panel.drawing, _labels(curve), _lines(curve)
        left = panel.left + MARGIN + max(map(text_width, [*labels, "missing"])) + 8
        rows = len(lines[0])
        height = max(ROW_HEIGHT, min(2 * ROW_HEIGHT, PLOT_HEIGHT / rows))
        across = Axis(*self._range, left, panel.right, linear_ticks(*self._range, 5))
        bottom = panel.top + max(PLOT_HEIGHT, height * rows)
        drawing.line([(across(0), panel.top), (across(0), bottom)], _GRID)
        for index, values in enumerate(zip(*lines, strict=True)):
            y = (panel.top + bottom) / 2 + height * (index - (rows - 1) / 2)
            if index < len(labels):
                drawing.text(left - 8, y + MIDDLE, labels[index], "end")
            else:
                drawing.text(left - 8, y + MIDDLE, "missing", "end", fill=FAINT, font_size=SMALL_SIZE)
            ends = [(across(min(0, *values)), y), (across(max(0, *values)), y)]
            drawing.line(ends, ACCENT if len(values) == 1 else _GRID, stroke_width=1.6)
            for output, value in enumerate(values):
                _draw_dot(drawing, across(value), y, output)
        bottom = _draw_x_axis(drawing, across, bottom, self._value_title)
        if rest := len(curve["levels"]) - len(labels):
            text = f"Rarer levels that are not drawn: {rest}"
            drawing.text(panel.left + MARGIN, bottom := bottom + ROW_HEIGHT, text, fill=FAINT, font_size=SMALL_SIZE)
        return bottom

    def _draw_legend(self, panel: _Panel, y: float) -> float:
        x, y = panel.left + MARGIN, y + ROW_HEIGHT
        for output, name in enumerate(self._found["outputs"]):
            label = shortened(name, 2 * MAX_LABEL_WIDTH)
            width = 30 + text_width(label, SMALL_SIZE)
            if x + width > panel.right + MARGIN:
                x, y = panel.left + MARGIN, y + ROW_HEIGHT - 2
            sample = [(x, y - 3), (x + 18, y - 3)]
            panel.drawing.line(sample, _colour(output), stroke_width=1.6, stroke_dasharray=_dashes(output))
            _draw_dot(panel.drawing, x + 9, y - 3, output)
            panel.drawing.text(x + 22, y, label, font_size=SMALL_SIZE)
            x += width
        return y

    def _draw_pair(self, panel: _Panel, pair: "Surface") -> float:
        """A heat map. The column with more levels is vertical, where their names have room."""
        drawing, output = panel.drawing, _strongest(pair)
        rows: Sequence[Sequence[float]] = pair["values"][output]
        vertical, horizontal = (self._by_name[name] for name in pair["columns"])
        if len(horizontal["levels"]) > len(vertical["levels"]):
            vertical, horizontal, rows = horizontal, vertical, list(zip(*rows, strict=True))
        bottom = panel.top + max(PLOT_HEIGHT + 20, 13 * len(_labels(vertical)))
        down = _axis(vertical, *((panel.top, bottom) if vertical["levels"] else (bottom, panel.top)))
        left = panel.left + MARGIN + 28 + max(map(text_width, down.ticks.values()))
        across = _axis(horizontal, left, panel.right)
        xs, ys = list(map(across, _borders(horizontal))), list(map(down, _borders(vertical)))
        roots = [[copysign(sqrt(abs(value) / self._reach), value) for value in row] for row in rows]
        _draw_cells(drawing, xs, ys, roots)  # on a linear scale, one steep curve would leave all pairs blank
        title = shortened(_with_unit(vertical), bottom - panel.top)
        drawing.y_axis(down, left, "")
        turned = f"translate({panel.left + MARGIN + 11:.1f} {(panel.top + bottom) / 2:.1f}) rotate(-90)"
        drawing.text(0, 0, title, "middle", transform=turned)
        draw_axis = _draw_level_axis if horizontal["levels"] else _draw_x_axis
        return self._draw_shades(panel, draw_axis(drawing, across, bottom, _with_unit(horizontal)) + 10, output)

    def _draw_shades(self, panel: _Panel, y: float, output: int) -> float:
        drawing, middle, outputs = panel.drawing, panel.left + PANEL_WIDTH / 2, self._found["outputs"]
        left, right = middle - 6 * len(_SHADES), middle + 6 * len(_SHADES)
        for index, shade in enumerate(_SHADES):
            drawing.add("rect", x=left + 12 * index, y=y, width=12, height=9, fill=shade)
        reach = f"{float(f'{self._reach:.2g}'):g}"
        drawing.text(left - 5, y + 8, f"-{reach}", "end", font_size=SMALL_SIZE)
        drawing.text(right + 5, y + 8, f"+{reach}", font_size=SMALL_SIZE)
        title = self._value_title + f" of {outputs[output]}, where this pair is strongest" * (len(outputs) > 1)
        drawing.text(middle, y + 22, shortened(title, PANEL_WIDTH), "middle", font_size=SMALL_SIZE)
        drawing.text(middle, y + 34, "square-root colour scale", "middle", fill=FAINT, font_size=SMALL_SIZE)
        return y + 34


def is_negligible(term: "Term", terms: Sequence["Term"]) -> bool:
    """Whether `term` is a pair that hardly changes predictions, compared with the model's `terms`."""
    return len(term["columns"]) == 2 and term["spread"] <= MIN_PAIR_SPREAD * max(one["spread"] for one in terms)


def term_name(term: "Term") -> str:
    """A column's name, or those of a pair."""
    return " \N{MULTIPLICATION SIGN} ".join(term["columns"])


def _heading(term: "Term") -> str:
    room = (0.8 * PANEL_WIDTH - 65) / len(term["columns"])
    names = term["columns"] if text_width(term_name(term)) < 0.8 * PANEL_WIDTH - 55 else None
    fitted: Term = {**term, "columns": names or [shortened(name, room) for name in term["columns"]]}
    return f"{term_name(fitted)} ({term['importance']:.1%})"


def _lines(curve: "Curve") -> list[list[float]]:
    """For each output, the drawn values, and lastly that for a missing value if the schema expects any."""
    each = zip(curve["values"], curve["missing"], strict=True)
    return [
        [*(values[index] for index in curve["shown"]), *[missing] * curve["expects_missing"]]
        for values, missing in each
    ]


def _labels(curve: "Curve") -> list[str]:
    return [shortened(curve["levels"][index], MAX_LABEL_WIDTH) for index in curve["shown"] if curve["levels"]]


def _borders(curve: "Curve") -> list[float]:
    """The ends of the drawn intervals. Each level takes an interval of length 1."""
    shown = curve["shown"]
    return list(map(float, range(len(shown) + 1))) if curve["levels"] else curve["borders"][shown[0] : shown[-1] + 2]


def _strongest(pair: "Surface") -> int:
    sizes = [sum(abs(value) for row in rows for value in row) for rows in pair["values"]]
    return sizes.index(max(sizes))


def _with_unit(curve: "Curve") -> str:
    (name,), unit = curve["columns"], curve["unit"]
    is_named = unit_key(split_unit(name)[1]) == unit_key(unit)
    return name if unit in ("", DATE) or is_named else f"{name} ({unit})"


def _axis(curve: "Curve", start: float, end: float) -> Axis:
    if not (labels := _labels(curve)):
        return _number_axis(curve, start, end)
    return Axis(0, len(labels), start, end, {index + 0.5: label for index, label in enumerate(labels)})


def _number_axis(curve: "Curve", start: float, end: float) -> Axis:
    low, *_, high = _borders(curve)
    high = max(high, low + 1e-9 * abs(low), low + 1e-200)
    epoch = date(1970, 1, 1)
    if curve["unit"] != DATE or not (date.min - epoch).days < low < high < (date.max - epoch).days - 366:
        return Axis(low, high, start, end, linear_ticks(low, high, 5))
    first, last = ((epoch + timedelta(days)).year for days in (low, high))
    if last - first < 3:
        ticks = {days: str(epoch + timedelta(days)) for days in linear_ticks(low, high, 3)}
    else:
        years = [int(year) for year in linear_ticks(first + 1, last, 4) if year.is_integer()]
        ticks = {(date(year, 1, 1) - epoch).days: str(year) for year in years}
    return Axis(low, high, start, end, ticks)


def _draw_x_axis(drawing: Drawing, axis: Axis, y: float, title: str) -> float:
    drawing.x_axis(axis, y, "")
    middle = (axis.start + axis.end) / 2
    drawing.text(middle, y + 33, shortened(title, axis.end - axis.start + 2 * MARGIN), "middle")
    return y + 35


def _draw_level_axis(drawing: Drawing, axis: Axis, y: float, title: str) -> float:
    """Names that do not fit beside each other are turned, so that none is left out."""
    room, widest = (axis.end - axis.start) / len(axis.ticks), max(map(text_width, axis.ticks.values()))
    if widest + 8 <= room:
        return _draw_x_axis(drawing, axis, y, title)
    size = min(SMALL_SIZE, room)
    for value, label in axis.ticks.items():
        turned = f"translate({axis(value) + size / 3:.1f} {y + 5:.1f}) rotate(-90)"
        drawing.text(0, 0, label, "end", transform=turned, font_size=size)
    y += max(text_width(label, size) for label in axis.ticks.values()) + 26
    drawing.text((axis.start + axis.end) / 2, y, shortened(title, axis.end - axis.start), "middle")
    return y


def _draw_cells(drawing: Drawing, xs: Sequence[float], ys: Sequence[float], rows: Sequence[Sequence[float]]) -> None:
    """Shade cells by values from -1 to 1. One path per shade keeps the document small."""
    paths = dict.fromkeys(_SHADES, "")
    for (top, bottom), row in zip(pairwise(ys), rows, strict=True):
        start = 0
        for index, run in groupby(min(int((value + 1) / 2 * len(_SHADES)), len(_SHADES) - 1) for value in row):
            end = start + len(list(run))
            paths[_SHADES[index]] += f"M{xs[start]:.1f} {top:.1f}H{xs[end]:.1f}V{bottom:.1f}H{xs[start]:.1f}Z"
            start = end
    for shade, path in paths.items():
        if path:
            drawing.add("path", d=path, fill=shade, shape_rendering="crispEdges")


def _draw_dot(drawing: Drawing, x: float, y: float, output: int) -> None:
    fill = (_colour(output), "#fff", _GRID)[output // len(_COLOURS)]
    drawing.add("circle", cx=x, cy=y, r=2.8, fill=fill, stroke=_colour(output))


def _colour(output: int) -> str:
    return _COLOURS[output % len(_COLOURS)]


def _dashes(output: int) -> str:
    return _DASHES[output // len(_COLOURS)]
