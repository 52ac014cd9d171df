"""The terms of a `gam` model in the units of its columns: importances, curves and pairs. No torch.

Everything follows from the model and the schema. Averages use the model's noisy shares, never a site's rows.
"""

from dataclasses import dataclass, replace
from typing import TypedDict

import numpy as np

from bflnode.fl.models._gam import CELLS, EDGES, MIDDLES, Array, Cells, Gam, Pair
from bflnode.fl.tables._gam_columns import gam_columns
from bflnode.fl.tables.encoding import fill_inputs
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors

USUAL_REACH, HEAVY_TAIL_REACH = 2.0, 2.5
"""An axis spans the encoded values up to this far from the centre, without and with a transform."""

TAIL = 0.01
"""An axis is not extended for a smaller share of the rows."""

EMPTY_SHARE, CLEAR_EXCESS = 3.0, 15.0
"""In multiples of a column's smallest share, which is a fifth of the noise's standard deviation: the mean share of an
empty cell, and five standard deviations of that share."""

ZERO_CENTRE_EXCESS = 0.1
"""A column whose centre is 0 may well be half negative, so this estimated share of negative values is enough."""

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
    """

    unit: str
    borders: list[float]
    levels: list[str]
    values: list[list[float]]
    missing: list[float]
    expects_missing: bool
    shown: list[int]


class Surface(Term):
    """The term of two columns. `values` is (outputs, `shown` of the first curve, `shown` of the second curve)."""

    values: list[list[list[float]]]


class Curves(TypedDict):
    """A model's terms, the most important first.

    Attributes:
        target: the predicted column.
        scale: "log-odds" of the second of two classes, "logit" with more classes, or "value" for a numeric target.
        unit: of a numeric target.
        outputs: the classes that have values, or the name of a numeric target.
    """

    target: str
    scale: str
    unit: str
    outputs: list[str]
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
    return sorted(_terms(_on_outputs(model, schema), schema), key=lambda term: -term["spread"])


def column_importances(model: Tensors, schema: Schema) -> dict[str, float]:
    """Each column's importance with half of each of its pairs', the largest first. Raises as `ranked_terms`."""
    found = dict.fromkeys((column.name for column in schema.columns), 0.0)
    for term in ranked_terms(model, schema):
        for name in term["columns"]:
            found[name] += term["importance"] / len(term["columns"])
    return dict(sorted(found.items(), key=lambda item: -item[1]))


def model_curves(model: Tensors, schema: Schema) -> Curves:
    """The values of all terms. Raises as `ranked_terms`."""
    gam = _on_outputs(model, schema)
    terms = _terms(gam, schema)
    grids = [_grid(column, shares, schema.clip) for column, shares in zip(schema.columns, gam.shares, strict=True)]
    curves: list[Curve] = []
    for term, column, grid, values in zip(terms, schema.columns, grids, gam.curves, strict=False):
        is_number = isinstance(column, NumberColumn)
        curves.append(
            {
                **term,
                "unit": column.unit if isinstance(column, NumberColumn) else "",
                "borders": grid.borders,
                "levels": [] if isinstance(column, NumberColumn) else list(column.levels),
                "values": values[grid.cells].T.tolist(),
                "missing": values[CELLS // 2 if is_number and not column.has_indicator else -1].tolist(),
                "expects_missing": column.has_indicator or bool(column.missing),
                "shown": grid.shown.tolist(),
            }
        )
    pairs: list[Surface] = []
    for term, pair in zip(terms[len(curves) :], gam.pairs, strict=True):
        first, second = (grids[column].cells[grids[column].shown] for column in pair.columns)
        pairs.append({**term, "values": pair.at(first[:, None], second).transpose(2, 0, 1).tolist()})
    names = schema.class_names
    return {
        "target": schema.target,
        "scale": {1: "value", 2: "log-odds"}.get(len(names), "logit"),
        "unit": schema.numeric_target.unit if schema.numeric_target else "",
        "outputs": list(names[1:] if len(names) == 2 else names),
        "curves": sorted(curves, key=lambda term: -term["spread"]),
        "pairs": sorted(pairs, key=lambda term: -term["spread"]),
    }


def _on_outputs(model: Tensors, schema: Schema) -> Gam:
    """The terms after the decision layer, so also with a site's fine-tuning. Each curve has the mean 0."""
    gam, weight = Gam.of(model), model["decision.weight"].astype(np.float64)
    if not gam.columns:
        raise ValueError("it has no terms yet: wait for the task's first rounds")
    if tuple(gam.columns) != gam_columns(schema) or len(weight) != len(schema.class_names):
        raise ValueError("its columns are not those of its schema: get the model again")
    if len(weight) > 1:
        weight = weight[1:] - weight[:1] if len(weight) == 2 else weight - weight.mean(axis=0)
    mixing = weight[:, schema.features :].T
    counts = [np.maximum(one, MIN_SHARE) for one in gam.shares]
    shares: list[Array] = [one / one.sum() for one in counts]
    curves = []
    for column, part, curve, share in zip(schema.columns, schema.parts, gam.curves, shares, strict=True):
        values = curve @ mixing + _cell_inputs(column, schema.clip) @ weight[:, part].T
        curves.append(values - share @ values)
    return Gam(gam.columns, curves, [replace(pair, core=pair.core @ mixing) for pair in gam.pairs], shares)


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
    inner = _in_units(column, EDGES[first:last].astype(np.float64)).clip(*ends)
    reached = np.arange(first, last + 1)
    low, high = np.clip(_axis_cells(column, shares[:CELLS]), first, last)
    return _Grid(reached, [float(ends[0]), *inner.tolist(), float(ends[1])], np.arange(low, high + 1) - first)


def _axis_cells(column: NumberColumn, shares: Array) -> tuple[int, int]:
    """The first and the last cell of a number's axis. Only tails that clearly exceed their noise extend it."""
    floor = shares.min()
    excess = shares - EMPTY_SHARE * floor
    margins = TAIL + CLEAR_EXCESS * floor * np.sqrt(np.arange(1, CELLS + 1))
    below, above = np.cumsum(excess), np.cumsum(excess[::-1])
    reach = HEAVY_TAIL_REACH if column.transform else USUAL_REACH
    low, high = EDGES.searchsorted([-reach, reach]).tolist()
    low = min([low, *np.flatnonzero(below > margins).tolist()])
    high = max([high, *(CELLS - 1 - np.flatnonzero(above > margins)).tolist()])
    negative = int(_in_units(column, EDGES.astype(np.float64)).searchsorted(0, side="right"))
    if column.centre >= 0 and negative > low and (column.low is None or column.low >= 0):
        needed = margins if column.centre else np.minimum(margins, ZERO_CENTRE_EXCESS)
        if (below <= needed)[:negative].all():
            low = negative
    return low, high


def _in_units(column: NumberColumn, encoded: Array) -> Array:
    with np.errstate(over="ignore"):
        values: Array = column.centre + column.scale * (np.sinh(encoded) if column.transform else encoded)
    return values.clip(-MAX_VALUE, MAX_VALUE)
