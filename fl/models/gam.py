"""The tensors of a `gam` model, and its predictions without torch.

A row's encoded inputs are first turned into one cell per schema column: a number's place on a public grid, or a level.
Each column's last cell is for missing values. A row's scores add one value per column, and one per pair of columns.
The decision layer reads the encoded inputs, followed by the scores. A global model only passes the scores on; a site
personalises the model by fine-tuning that layer.

    tensor            shape                                    meaning
    columns.levels    (inputs,)                                each column's levels; 0 for a number
    columns.inputs    (inputs,)                                its encoded inputs; 0 after the last column
    curves            (64 inputs, scores)                      the values of all cells, column after column
    shares            (64 inputs,)                             each cell's share of the rows, from noisy counts
    pairs.columns     (PAIRS, 2)                               the columns of each pair
    pairs.start       (PAIRS, 2)                               the row of `pairs.bases` for each one's first cell
    pairs.bases       (rows, FUNCTIONS)                        functions of the paired columns' cells
    pairs.cores       (PAIRS, FUNCTIONS, FUNCTIONS, scores)    the weights of their products; 0 for an unused pair
    decision.weight   (classes, inputs + scores)               with `decision.bias`, gives logits or the target

Any finite tensors give a prediction: the columns end before the first that does not fit, and positions are clipped.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, as_float
from bflnode.fl.tensors.weights import DType, Tensors, TensorSpec

from .forest import BLOCK_ROWS, score_count

GAM = "gam"
"""The name of the architecture, and of its method."""

CELLS = 63
"""The number of cells in a numeric column, without the cell for missing values."""

PAIRS, FUNCTIONS = 20, 12
"""The most pairs, and the most functions of each paired column."""

MAX_CLASSES = 20
"""As many as a drafted schema can have."""

Array: TypeAlias = NDArray[np.float64]
Cells: TypeAlias = NDArray[np.intp]


def _on_grid(positions: Array) -> Array:
    """The encoded values at positions from 0 to `CELLS`. They span -5 to 5, and lie closest together around 0."""
    squeezed = (positions / CELLS * 2 - 1) / 1.4
    values: Array = 2 * squeezed / (1 - np.abs(squeezed))
    return values


MIDDLES = _on_grid(np.arange(0.5, CELLS, dtype=np.float64))
"""The encoded value in the middle of each cell."""

EDGES = _on_grid(np.arange(1, CELLS, dtype=np.float64)).astype(np.float32)
"""A number's cell is the count of edges that it reaches. Comparisons give the same cell in every runtime."""


@dataclass(frozen=True, slots=True)
class Column:
    """The encoding of a schema column.

    Attributes:
        levels: of a category; 0 for a number.
        has_indicator: whether its last input marks missing values. A missing number without one counts as the centre.
    """

    levels: int
    has_indicator: bool

    @property
    def inputs(self) -> int:
        """The number of its encoded inputs."""
        return (self.levels if self.levels > 2 else 1) + self.has_indicator

    @property
    def size(self) -> int:
        """The number of its cells, with the last for missing values."""
        return (self.levels or CELLS) + 1


@dataclass(frozen=True, slots=True)
class Pair:
    """The interaction of two columns.

    Attributes:
        columns: their positions.
        bases: for each of them (cells, functions), with at most `FUNCTIONS` functions.
        core: (functions of the first, functions of the second, scores).
    """

    columns: tuple[int, int]
    bases: tuple[Array, Array]
    core: Array

    def at(self, first: Cells, second: Cells) -> Array:
        """The scores (..., scores) of cells, which are broadcast. No result depends on the other cells."""
        halves = np.zeros((self.core.shape[1], len(self.bases[0]), self.core.shape[2]))
        for function, weights in zip(self.bases[0].T, self.core, strict=True):
            halves += function[None, :, None] * weights[:, None, :]
        total = np.zeros((*np.broadcast_shapes(first.shape, second.shape), self.core.shape[2]))
        for half, function in zip(halves, self.bases[1].T, strict=True):
            total += half[first] * function[second][..., None]
        return total

    def table(self) -> Array:
        """(cells of the first, cells of the second, scores)."""
        return self.at(np.arange(len(self.bases[0]))[:, None], np.arange(len(self.bases[1])))

    def of_rows(self, cells: Cells) -> Array:
        """(rows, scores) for the cells (columns, rows). A table gives the same bits, and is faster for many rows."""
        (first, second), width = (cells[column] for column in self.columns), len(self.bases[1])
        if len(first) < len(self.bases[0]) * width:
            return self.at(first, second)
        scores: Array = self.table().reshape(-1, self.core.shape[2]).take(first * width + second, axis=0)
        return scores


@dataclass(frozen=True, slots=True)
class Gam:
    """The terms of a model, without its decision layer.

    Attributes:
        columns: in the order of the inputs.
        curves: for each column (cells, scores).
        pairs: at most `PAIRS`. A column has the same basis in all of its pairs.
        shares: for each column (cells,), the noisy share of the rows. Only importances and figures use them.
    """

    columns: Sequence[Column]
    curves: Sequence[Array]
    pairs: Sequence[Pair] = ()
    shares: Sequence[Array] = ()

    @classmethod
    def of(cls, model: Tensors) -> "Gam":
        """Unpack the tensors of a `gam` model."""
        columns = tuple(_columns(model))
        places = spans([column.size for column in columns])
        curves, shares = ([model[name][span].astype(np.float64) for span in places] for name in ("curves", "shares"))
        pairs, bases = [], model["pairs.bases"].astype(np.float64)
        for index in np.flatnonzero(model["pairs.cores"].any(axis=(1, 2, 3))) if columns else ():
            first, second = np.clip(model["pairs.columns"][index], 0, len(columns) - 1).tolist()
            starts = np.clip(model["pairs.start"][index], 0, len(bases))
            left, right = (
                bases.take(start + np.arange(columns[column].size), axis=0, mode="clip")
                for start, column in zip(starts, (first, second), strict=True)
            )
            pairs.append(Pair((first, second), (left, right), model["pairs.cores"][index].astype(np.float64)))
        return cls(columns, curves, pairs, shares)

    def tensors(self, classes: int, intercept: Array, centre: float = 0.0, scale: float = 1.0) -> Tensors:
        """The global model that predicts `centre + scale * (intercept + scores)`, by elementwise operations only.

        Args:
            classes: 1 for a numeric target. With 2, the only score is the log-odds of the second class.
            intercept: (scores,).
            centre: of a numeric target, whose scores are standardised.
            scale: of a numeric target.
        """
        inputs, scores = sum(column.inputs for column in self.columns), score_count(classes)
        model = {spec.name: np.zeros(spec.shape, spec.dtype.numpy) for spec in gam_tensors(inputs, classes)}
        model["columns.levels"][: len(self.columns)] = [column.levels for column in self.columns]
        model["columns.inputs"][: len(self.columns)] = [column.inputs for column in self.columns]
        for name, parts in (("curves", self.curves), ("shares", self.shares)):
            for span, part in zip(spans([len(part) for part in parts]), parts, strict=True):
                model[name][span] = _rounded(part)
        bases = {column: basis for pair in self.pairs for column, basis in zip(pair.columns, pair.bases, strict=True)}
        places = dict(zip(bases, spans([len(basis) for basis in bases.values()]), strict=True))
        for column, basis in bases.items():
            model["pairs.bases"][places[column], : basis.shape[1]] = _rounded(basis)
        for index, pair in enumerate(self.pairs):
            model["pairs.columns"][index] = pair.columns
            model["pairs.start"][index] = [places[column].start for column in pair.columns]
            model["pairs.cores"][index, : pair.core.shape[0], : pair.core.shape[1]] = _rounded(pair.core)
        weight, bias = np.zeros((classes, inputs + scores)), centre + scale * intercept
        weight[:, inputs:] = [[-0.5], [0.5]] if classes == 2 else scale * np.eye(scores)
        bias = np.concatenate([-bias / 2, bias / 2]) if classes == 2 else bias
        return model | {"decision.weight": _rounded(weight), "decision.bias": _rounded(bias)}

    def terms(self, cells: Cells) -> Iterator[tuple[tuple[int, ...], Array]]:
        """Each term's one or two columns, and its part (rows, scores) of the scores."""
        for column, curve in enumerate(self.curves):
            yield (column,), curve.take(cells[column], axis=0)
        for pair in self.pairs:
            yield pair.columns, pair.of_rows(cells)


def gam_tensors(inputs: int, classes: int) -> tuple[TensorSpec, ...]:
    """The tensors of a model, without those of the decision layer."""
    scores, paired_cells = score_count(classes), CELLS * min(inputs, 2 * PAIRS) + inputs
    return (
        TensorSpec("columns.levels", DType.I64, (inputs,)),
        TensorSpec("columns.inputs", DType.I64, (inputs,)),
        TensorSpec("curves", DType.F32, ((CELLS + 1) * inputs, scores)),
        TensorSpec("shares", DType.F32, ((CELLS + 1) * inputs,)),
        TensorSpec("pairs.columns", DType.I64, (PAIRS, 2)),
        TensorSpec("pairs.start", DType.I64, (PAIRS, 2)),
        TensorSpec("pairs.bases", DType.F32, (paired_cells, FUNCTIONS)),
        TensorSpec("pairs.cores", DType.F32, (PAIRS, FUNCTIONS, FUNCTIONS, scores)),
    )


def spans(lengths: Sequence[int]) -> list[slice]:
    """Consecutive slices of these lengths."""
    return [slice(end - length, end) for end, length in zip(accumulate(lengths), lengths, strict=True)]


def cells(columns: Sequence[Column], inputs: Inputs) -> Cells:
    """(columns, rows), for encoded rows. Every cell is below its column's `size`, whatever the inputs are."""
    found = np.empty((len(columns), len(inputs)), np.intp)
    parts = spans([column.inputs for column in columns])
    for start in range(0, len(inputs), BLOCK_ROWS):
        block = _rows(inputs[start : start + BLOCK_ROWS])
        for index, (column, part) in enumerate(zip(columns, parts, strict=True)):
            found[index, start : start + BLOCK_ROWS] = _column_cells(column, block[:, part])
    return found


def gam_code(model: Tensors, inputs: Inputs) -> Array:
    """The inputs of the decision layer: (rows, inputs + scores)."""
    gam, scores = Gam.of(model), np.zeros((len(inputs), model["curves"].shape[1]))
    for _, values in gam.terms(cells(gam.columns, inputs)):
        scores += values
    return np.concatenate([_rows(inputs), scores], axis=1)


def gam_outputs(model: Tensors, inputs: Inputs) -> Array:
    """The logits (rows, classes), or the predicted values (rows, 1). No row's result depends on another row."""
    weight = model["decision.weight"].astype(np.float64)
    outputs = np.tile(model["decision.bias"].astype(np.float64), (len(inputs), 1))
    for start in range(0, len(inputs), BLOCK_ROWS):
        code = gam_code(model, inputs[start : start + BLOCK_ROWS])
        for index in np.flatnonzero(weight.any(axis=0)):
            outputs[start : start + BLOCK_ROWS] += code[:, index, None] * weight[:, index]
    return outputs


def _columns(model: Tensors) -> Iterator[Column]:
    room = len(model["columns.inputs"])
    for levels, inputs in zip(model["columns.levels"].tolist(), model["columns.inputs"].tolist(), strict=True):
        column = Column(levels, inputs > Column(levels, has_indicator=False).inputs)
        if levels < 0 or not column.inputs == inputs <= room:
            return
        room -= inputs
        yield column


def _column_cells(column: Column, inputs: NDArray[np.float32]) -> NDArray[Any]:
    if not column.levels:
        found = EDGES.searchsorted(inputs[:, 0], side="right")
        return np.where(inputs[:, 1] > 0, CELLS, found) if column.has_indicator else found
    is_set = np.hstack([inputs[:, :1] < 0, inputs[:, :1] > 0]) if column.levels == 2 else inputs[:, : column.levels] > 0
    cells: NDArray[np.intp] = np.where(is_set.any(axis=1), is_set.argmax(axis=1), column.levels)
    return cells


def _rows(inputs: Inputs) -> NDArray[np.float32]:
    return as_float(inputs).reshape(len(inputs), inputs.shape[-1])


def _rounded(values: Array) -> NDArray[np.float32]:
    """Finite, and without subnormal numbers or a negative zero, which processors may treat differently."""
    limits = np.finfo(np.float32)
    return np.where(np.abs(values) < limits.tiny, 0.0, np.clip(values, -limits.max, limits.max)).astype(np.float32)
