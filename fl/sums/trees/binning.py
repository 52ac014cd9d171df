"""Step 0: sites count each column's values on a fixed grid, and validators derive the bins and the base score.

Bin 0 holds a column's missing values. A number without a missing-value indicator in the schema has none: the encoding
has replaced them with its centre.
"""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.forest import BINS, BLOCK_ROWS, column_values
from bflnode.fl.sums.linalg import Array
from bflnode.fl.sums.ring import SpoiltSumError, Vector
from bflnode.fl.tables.encoding import PRESENT
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensor

from .grid import CELLS_PER_SCALE, GRID_OFFSET, cell_edges, logarithm
from .layout import CELLS, Layout, cell_count
from .splits import MIN_LEAF_ROWS, whole_counts

MISSING = -(2.0**100)
"""The value of a missing number, which is below every encoded one."""

_UNREACHED = np.finfo(np.float32).max


def count_values(layout: Layout, data: LabelledData) -> Vector:
    """A site's vector in step 0."""
    schema, vector = layout.schema, np.zeros(layout.length)
    *spans, last = layout.counts()
    owners = _input_columns(schema)
    weights = np.concatenate([_weights(column, np.arange(cell_count(column))) for column in schema.columns])
    grids = [_grid(layout, column) for column in schema.columns]
    for start in range(0, len(data), BLOCK_ROWS):
        values = column_values(data.inputs[start : start + BLOCK_ROWS], owners, weights)
        for column, span, row, grid in zip(schema.columns, spans, values, grids, strict=True):
            if grid is None:
                vector[span] += np.bincount(_cells(column, row), minlength=cell_count(column))
            else:
                vector[span] += _grid_counts(row, grid)
    vector[last.start : last.start + layout.classes] = data.histogram()
    if (target := schema.numeric_target) is not None and data.targets is not None:
        vector[last.stop - 1] = ((data.targets.astype(np.float64) - target.centre) / target.scale).sum()
    return vector


def binning_tensors(layout: Layout, total: Vector) -> dict[str, Tensor]:
    """The model's tensors that follow from the sum of step 0; raises `SpoiltSumError`."""
    schema, weights = layout.schema, []
    *spans, last = layout.counts()
    edges = np.full((schema.features, BINS - 1), _UNREACHED, np.float32)
    class_rows = whole_counts(total[last][: layout.classes])
    for position, (column, span) in enumerate(zip(schema.columns, spans, strict=True)):
        counts = whole_counts(total[span])
        if counts.sum() != class_rows.sum():
            raise SpoiltSumError("the columns have different numbers of rows")
        if isinstance(column, NumberColumn):
            found = [MISSING / 2, *_number_edges(counts[1:], _grid(layout, column))]
        else:
            found = [-0.5, 0.5] if len(column.levels) == 2 else [bin_ + 0.5 for bin_ in range(len(counts) - 1)]
        edges[position, : len(found)] = found[: BINS - 1]
        weights.append(_weights(column, _level_bins(counts) if isinstance(column, CategoryColumn) else counts))
    weight, bias = _decision(layout, class_rows, float(total[last.stop - 1]))
    return {
        "inputs.column": _input_columns(schema),
        "inputs.weight": np.concatenate(weights),
        "columns.edges": edges,
        "decision.weight": np.array(weight, np.float32),
        "decision.bias": np.array(bias, np.float32),
    }


def _input_columns(schema: Schema) -> NDArray[np.int64]:
    return np.repeat(np.arange(len(schema.columns), dtype=np.int64), [len(one.features) for one in schema.columns])


def _weights(column: SchemaColumn, codes: NDArray[np.int64]) -> NDArray[np.float32]:
    """The weights of a column's inputs, where a category's cell i gets the value `codes[i]`.

    Two levels are one input of -1 or 1. Their missing values are 0, and so lie in the middle bin instead of in bin 0.
    """
    if isinstance(column, NumberColumn):
        return np.array([1.0, *[MISSING / PRESENT] * column.has_indicator], np.float32)
    levels = [1.0] if len(column.levels) == 2 else codes[1:] / PRESENT
    return np.array([*levels, *[0.0] * column.has_indicator], np.float32)


def _grid(layout: Layout, column: SchemaColumn) -> Array | None:
    """The edges of a number's cells; None for the equal cells of version 1, and for a category."""
    return cell_edges(column) if layout.version > 1 and isinstance(column, NumberColumn) else None


def _grid_counts(values: NDArray[np.float32], grid: Array) -> NDArray[np.intp]:
    """Sorting the values is much faster than a bisection for each."""
    below = np.sort(values).searchsorted(np.append(MISSING / 2, grid))
    return np.diff(below, prepend=0, append=len(values))


def _cells(column: SchemaColumn, values: NDArray[np.float32]) -> NDArray[np.intp]:
    if isinstance(column, CategoryColumn):
        return np.clip(values + (len(column.levels) == 2), 0, len(column.levels)).astype(np.intp)
    cells = np.floor(values.astype(np.float64) * CELLS_PER_SCALE - GRID_OFFSET) + CELLS // 2
    return np.where(values < MISSING / 2, 0, 1 + np.clip(cells, 0, CELLS - 1)).astype(np.intp)


def _level_bins(counts: NDArray[np.int64]) -> NDArray[np.int64]:
    """The bin of each cell of a category. With too many levels, the rarest share the last bin."""
    ranks = np.argsort(np.argsort(-counts[1:], kind="stable"), kind="stable")
    return np.concatenate([[0], np.minimum(ranks + 1, BINS - 1)]).astype(np.int64)


def _number_edges(counts: NDArray[np.int64], grid: Array | None) -> list[float]:
    """Edges halfway between occupied cells, for bins with equal sums of the cells' square roots.

    Compared with quantiles, the root keeps bins for the tails, and gives frequent values a bin of their own.
    """
    occupied = np.flatnonzero(counts)
    bins = np.arange(len(occupied))
    if len(occupied) >= BINS:
        mass = np.floor(16 * np.sqrt(counts[occupied].astype(np.float64))).astype(np.int64)
        bins = (2 * np.cumsum(mass) - mass) * (BINS - 1) // (2 * mass.sum())
    ends = np.flatnonzero(np.diff(bins))
    if grid is not None:
        middles = (grid[occupied[ends]] + grid[occupied[ends + 1] - 1]) / 2
        return [float(edge) for edge in grid[grid.searchsorted(middles)]]
    firsts = (occupied[ends] + occupied[ends + 1] + 1) // 2
    return [(first - CELLS // 2 + GRID_OFFSET) / CELLS_PER_SCALE for first in firsts.tolist()]


def _decision(layout: Layout, class_rows: NDArray[np.int64], summed: float) -> tuple[list[list[float]], list[float]]:
    """The decision layer. Its bias predicts the class frequencies, or the target's mean."""
    rows, target = int(class_rows.sum()), layout.schema.numeric_target
    if rows < MIN_LEAF_ROWS:  # the base score is a leaf too
        class_rows, summed = np.zeros_like(class_rows), 0.0
    if target is not None:
        return [[target.scale]], [target.centre + target.scale * (summed / max(rows, 1))]
    bias = [logarithm((count + 0.5) / (int(class_rows.sum()) + 0.5 * layout.classes)) for count in class_rows.tolist()]
    return ([[0.0], [1.0]] if layout.classes == 2 else np.eye(layout.classes).tolist()), bias
