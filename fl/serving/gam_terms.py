"""The terms of a `gam` model in the units of its columns: importances, curves and pairs. No torch.

Everything follows from the model and the schema. Averages use the model's noisy shares, never a site's rows.
"""

from dataclasses import dataclass, replace
from statistics import NormalDist
from typing import Any, TypedDict

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.models.gam import CELLS, EDGES, MIDDLES, Array, Cells, Gam, Pair
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.gam_columns import gam_columns
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

USUAL_REACH, HEAVY_TAIL_REACH = 2.0, 2.5
"""An axis spans the encoded values up to this far from the centre, without and with a transform."""

EMPTY_CELL = 0.2
"""A column's smallest share, in standard deviations of the noise, as the task's first round adds it to every cell."""

EMPTY_SHARE, NEGATIVE_NOISE = 0.45, -0.8
"""In the same unit: the mean amount that this floor and positive noise add to a cell, and the mean negative noise."""

MIN_TOTAL = 0.1
"""The part of the shares that is taken for rows even if noise could explain them all."""

CLEAR_COUNT = 2.0
"""No cell with rows is expected to exceed the noise by more, so that a thin tail still counts as rows."""

CERTAIN_COUNT = 3.5
"""A cell with this count is drawn even beyond a gap. Noise gives it to one cell in 4,000."""

CHANGE_COST, HIDING_COST = 3.0, 10.0
"""The log-likelihood ratio that moves the end of an axis (odds of 20 to 1), and the further ratio that would move it to
the centre. Hiding rows is worse than drawing an empty stretch."""

MIN_SHARE = 1e-30
"""Makes all cells count alike in a model whose shares are 0."""

SHOWN_LEVELS = 20
"""The most frequent levels of a category that a figure has room for."""

GRID_END = 5.0
"""The outer cells are open, and are drawn up to this encoded value."""

MAX_VALUE = 1e300
"""Differences of two such numbers are still finite."""


class Term(TypedDict):
    """A curve or a pair.

    Attributes:
        columns: one or two names.
        spread: the root mean square of its values over the rows, as if the columns were independent.
        importance: its part of all terms' spreads, from 0 to 1.
    """

    columns: list[str]
    spread: float
    importance: float


class Linear(TypedDict):
    """A term that adds `slopes * (z - middles[interval])`, because a curve's `values` hold it at the middles.

    z is `(value - centre) / scale`, after any `transform`, and clipped to plus and minus `clip`.
    """

    centre: float
    scale: float
    transform: str
    clip: float
    middles: list[float]
    slopes: list[float]


class Curve(Term):
    """The term of one column. A number has `borders`, and a category `levels`.

    Attributes:
        unit: of a number; "date" for days since 1970.
        borders: the ends of the intervals, ascending. The outer values also hold beyond them.
        levels: their names.
        values: for each output, a value per interval or level.
        missing: for each output, the value for a missing value.
        expects_missing: whether the schema gives the column an indicator or missing value codes.
        shown: the intervals or levels that figures draw, by their positions.
        missing_codes: the values that count as missing.
        limits: a number outside these two counts as missing; None is no limit.
        linear: a number's linear term in a site's own model; None in a shared model.
    """

    unit: str
    borders: list[float]
    levels: list[str]
    values: list[list[float]]
    missing: list[float]
    expects_missing: bool
    shown: list[int]
    missing_codes: list[float | str]
    limits: list[float | None]
    linear: Linear | None


class Surface(Term):
    """The term of two columns.

    Attributes:
        values: (outputs, `shown` of the first curve, `shown` of the second curve).
        bases: for each column, a vector per interval or level, and lastly one for a missing value.
        core: for each output, a matrix. Any cell's value is `first vector @ matrix @ second vector`. The whole table
            of two large categories would be huge.
    """

    values: list[list[list[float]]]
    bases: list[list[list[float]]]
    core: list[list[list[float]]]


class Curves(TypedDict):
    """A model's terms, the most important first.

    Attributes:
        target: the predicted column.
        scale: "log-odds" of the second of two classes, "logit" with more classes, or "value" for a numeric target.
        unit: of a numeric target.
        outputs: the classes that have values, or the name of a numeric target.
        intercept: for each output, the value to which the terms are added.
    """

    target: str
    scale: str
    unit: str
    outputs: list[str]
    intercept: list[float]
    curves: list[Curve]
    pairs: list[Surface]


@dataclass(frozen=True, slots=True)
class _Grid:
    """The cells that a column's values can reach, their borders, and the positions among them that are drawn."""

    cells: Cells
    borders: list[float]
    shown: Cells


def ranked_terms(model: Tensors, schema: Schema) -> list[Term]:
    """All terms, the most important first. Raises `ValueError` if the model is untrained or has other columns."""
    return sorted(_terms(_on_outputs(model, schema)[0], schema), key=lambda term: -term["spread"])


def column_importances(model: Tensors, schema: Schema) -> dict[str, float]:
    """Each column's importance with half of each of its pairs', the largest first. Raises as `ranked_terms`."""
    found = dict.fromkeys((column.name for column in schema.columns), 0.0)
    for term in ranked_terms(model, schema):
        for name in term["columns"]:
            found[name] += term["importance"] / len(term["columns"])
    return dict(sorted(found.items(), key=lambda item: -item[1]))


def model_curves(model: Tensors, schema: Schema) -> Curves:
    """The values of all terms. Raises as `ranked_terms`."""
    gam, intercept = _on_outputs(model, schema)
    weight = _on_scale(model["decision.weight"])
    terms = _terms(gam, schema)
    grids = [_grid(column, shares, schema.clip) for column, shares in zip(schema.columns, gam.shares, strict=True)]
    curves: list[Curve] = []
    for term, column, part, grid, values in zip(terms, schema.columns, schema.parts, grids, gam.curves, strict=False):
        curves.append(
            {
                **term,
                "unit": column.unit if isinstance(column, NumberColumn) else "",
                "borders": grid.borders,
                "levels": [] if isinstance(column, NumberColumn) else list(column.levels),
                "values": values[grid.cells].T.tolist(),
                "missing": values[_missing_cell(column)].tolist(),
                "expects_missing": column.has_indicator or bool(column.missing),
                "shown": grid.shown.tolist(),
                "missing_codes": list(column.missing),
                "limits": [column.low, column.high] if isinstance(column, NumberColumn) else [],
                "linear": _linear(column, weight[:, part.start], grid.cells, schema.clip),
            }
        )
    pairs: list[Surface] = []
    for term, pair in zip(terms[len(curves) :], gam.pairs, strict=True):
        first, second = (grids[column].cells[grids[column].shown] for column in pair.columns)
        listed = ([*grids[column].cells, _missing_cell(schema.columns[column])] for column in pair.columns)
        pairs.append(
            {
                **term,
                "values": pair.at(first[:, None], second).transpose(2, 0, 1).tolist(),
                "bases": [basis[cells].tolist() for basis, cells in zip(pair.bases, listed, strict=True)],
                "core": pair.core.transpose(2, 0, 1).tolist(),
            }
        )
    names = schema.class_names
    return {
        "target": schema.target,
        "scale": {1: "value", 2: "log-odds"}.get(len(names), "logit"),
        "unit": schema.numeric_target.unit if schema.numeric_target else "",
        "outputs": list(names[1:] if len(names) == 2 else names),
        "intercept": intercept.tolist(),
        "curves": sorted(curves, key=lambda term: -term["spread"]),
        "pairs": sorted(pairs, key=lambda term: -term["spread"]),
    }


def _on_outputs(model: Tensors, schema: Schema) -> tuple[Gam, Array]:
    """The terms and the intercept after the decision layer, so also with a site's fine-tuning. Curves have mean 0."""
    gam = Gam.of(model)
    if not gam.columns:
        raise ValueError("it has no terms yet: wait for the task's first rounds")
    if tuple(gam.columns) != gam_columns(schema) or len(model["decision.weight"]) != len(schema.class_names):
        raise ValueError("its columns are not those of its schema: get the model again")
    weight, intercept = _on_scale(model["decision.weight"]), _on_scale(model["decision.bias"])
    mixing = weight[:, schema.features :].T
    counts = [np.maximum(one, MIN_SHARE) for one in gam.shares]
    shares: list[Array] = [one / one.sum() for one in counts]
    curves = []
    for column, part, curve, share in zip(schema.columns, schema.parts, gam.curves, shares, strict=True):
        values = curve @ mixing + _cell_inputs(column, schema.clip) @ weight[:, part].T
        curves.append(values - share @ values)
        intercept = intercept + share @ values
    return Gam(gam.columns, curves, [replace(pair, core=pair.core @ mixing) for pair in gam.pairs], shares), intercept


def _on_scale(by_class: NDArray[Any]) -> Array:
    """Weights of the decision layer for `Curves.scale`."""
    found: Array = by_class.astype(np.float64)
    if len(found) > 1:
        found = found[1:] - found[:1] if len(found) == 2 else found - found.mean(axis=0)
    return found


def _missing_cell(column: SchemaColumn) -> int:
    return CELLS // 2 if isinstance(column, NumberColumn) and not column.has_indicator else -1


def _linear(column: SchemaColumn, slopes: Array, cells: Cells, clip: float) -> Linear | None:
    if not isinstance(column, NumberColumn) or not slopes.any():
        return None
    return Linear(
        centre=column.centre,
        scale=column.scale,
        transform=column.transform,
        clip=clip,
        middles=_cell_inputs(column, clip)[cells, 0].tolist(),
        slopes=slopes.tolist(),
    )


def _cell_inputs(column: SchemaColumn, clip: float) -> Array:
    """(cells, the column's inputs), for a value in each cell."""
    values = _in_units(column, MIDDLES) if isinstance(column, NumberColumn) else np.arange(len(column.levels))
    inputs = np.zeros((len(values) + 1, len(column.features)), np.float32)
    fill_inputs(inputs, column, np.append(values, np.nan), clip)
    return inputs.astype(np.float64)


def _terms(gam: Gam, schema: Schema) -> list[Term]:
    """The columns in the schema's order, and then the pairs."""
    squares = [share @ (curve**2).mean(axis=1) for curve, share in zip(gam.curves, gam.shares, strict=True)]
    spreads = np.sqrt(np.maximum([*squares, *(_mean_square(pair, gam) for pair in gam.pairs)], 0)).tolist()
    members = [*((index,) for index in range(len(squares))), *(pair.columns for pair in gam.pairs)]
    total = sum(spreads) or 1.0
    return [
        Term(columns=[schema.columns[index].name for index in own], spread=spread, importance=spread / total)
        for own, spread in zip(members, spreads, strict=True)
    ]


def _mean_square(pair: Pair, gam: Gam) -> float:
    """Computed without the pair's table, which two large categories make huge."""
    left, right = (basis.T * gam.shares[column] @ basis for basis, column in zip(pair.bases, pair.columns, strict=True))
    cores = pair.core.transpose(2, 0, 1)
    return float((left @ cores @ right * cores).sum()) / len(cores)


def _grid(column: SchemaColumn, shares: Array, clip: float) -> _Grid:
    if not isinstance(column, NumberColumn):
        frequent = np.argsort(-shares[:-1], kind="stable")[:SHOWN_LEVELS]
        return _Grid(np.arange(len(column.levels)), [], np.sort(frequent))
    ends = _in_units(column, np.array([-1, 1]) * min(clip, GRID_END)).clip(*column.limits)
    inputs = np.zeros((2, len(column.features)), np.float32)
    fill_inputs(inputs, column, ends, clip)
    first, last = EDGES.searchsorted(inputs[:, 0], side="right")
    # The model rounds an encoded value to float32, so a value reaches an edge from halfway below it.
    reaching = (EDGES.astype(np.float64) + np.nextafter(EDGES, -np.inf)) / 2
    inner = _in_units(column, reaching[first:last]).clip(*ends)
    reached = np.arange(first, last + 1)
    low, high = np.clip(_axis_cells(column, shares[:CELLS]), first, last)
    return _Grid(reached, [float(ends[0]), *inner.tolist(), float(ends[1])], np.arange(low, high + 1) - first)


def _axis_cells(column: NumberColumn, shares: Array) -> tuple[int, int]:
    """The first and the last cell of a number's axis, from the noisy shares, which the privacy guarantee covers."""
    noise = shares.min() / EMPTY_CELL
    counts = shares - shares.min()
    # The shares were normalised together with the floor and the positive noise of all cells.
    total = max(shares.sum() - CELLS * EMPTY_SHARE * noise, MIN_TOTAL * shares.sum())
    normal = total * np.diff([0, *(NormalDist().cdf(edge) for edge in EDGES.tolist()), 1])
    reach = int(EDGES.searchsorted(HEAVY_TAIL_REACH if column.transform else USUAL_REACH))
    zero = int(_in_units(column, EDGES.astype(np.float64)).searchsorted(0, side="right"))
    middle = CELLS // 2
    ends = [
        _axis_end(counts[middle::step] / noise, normal[middle::step] / noise, reach - middle, likely)
        for step, likely in ((-1, middle - zero if column.low is None else -1), (1, -1))
    ]
    return middle - ends[0], middle + ends[1]


def _axis_end(counts: Array, normal: Array, reach: int, likely: int) -> int:
    """The last drawn cell on one side of the centre, which is cell 0.

    Args:
        counts: each cell's noisy count in standard deviations of the noise; negative ones are 0.
        normal: the counts that a normal distribution with the schema's centre and scale would have.
        reach: the result unless the counts are evidence against it.
        likely: the cell with the value 0, where many columns end; negative if it is not on this side.
    """
    counts = np.where(counts > 0, counts, NEGATIVE_NOISE)
    cells = np.arange(len(counts))
    # The log-likelihood ratio of a cell with rows against an empty one (Page 1954, cumulative sums).
    expected = np.where(cells <= reach, np.minimum(normal, CLEAR_COUNT), CLEAR_COUNT)
    scores = np.cumsum(expected * (counts - expected / 2))
    costs = np.where((cells == reach) | ((cells == likely) & (cells < reach)), 0, CHANGE_COST)
    costs[:reach] += HIDING_COST * (1 - np.cumsum(normal[:reach]) / normal.sum())
    # Gaps between whole numbers look empty too, so the omitted cells must also be empty in sum.
    omitted = counts[: reach + 1].sum() - np.cumsum(counts[:reach])
    costs[:reach][omitted > 2 * np.sqrt(reach - cells[:reach])] = np.inf
    has_rows = counts > np.where(cells == likely, CLEAR_COUNT, CERTAIN_COUNT)
    return int(max([(scores - costs).argmax(), *np.flatnonzero(has_rows)]))


def _in_units(column: NumberColumn, encoded: Array) -> Array:
    with np.errstate(over="ignore"):
        values: Array = column.centre + column.scale * (np.sinh(encoded) if column.transform else encoded)
    return values.clip(-MAX_VALUE, MAX_VALUE)
