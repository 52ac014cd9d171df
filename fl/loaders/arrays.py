"""Arrays, tensors and pandas objects in memory, and the classification datasets among them."""

import logging
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from bflnode.fl.data.sample_trees import NUMBER_KINDS, ArrayForm, is_tensor, tensor_values
from bflnode.fl.data.samples import MAX_UNSCALED, DatasetError, LabelledData, Labels, numbered_classes, printable
from bflnode.fl.models.architectures import MAX_CLASSES

from .array_labels import read_array_labels

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Classes:
    """The class numbers of the samples that have a label, the mask of those samples, and the class names."""

    labels: Labels
    is_labelled: NDArray[np.bool_]
    names: tuple[str, ...]


def labelled_arrays(inputs: ArrayLike, labels: ArrayLike) -> LabelledData:
    """Samples with class numbers or names. Unlike in a file, floats keep their scale and axes their order.

    The caller will give the same arrays to the trained module, so no conversion may be guessed.

    Raises:
        DatasetError: the arrays are not a classification dataset.
    """
    values, targets = input_array(inputs), as_array(labels)
    if not fits_built_in(values):
        raise DatasetError(
            f"the inputs are {values.dtype} of shape {values.shape}: give floats or uint8 with two to four axes, or "
            "the path of an .npz file"
        )
    if targets.shape[:1] != values.shape[:1] or (classes := read_classes(targets)) is None:
        raise DatasetError(
            f"the labels are {targets.dtype} of shape {targets.shape}: give one class for each of the {len(values)} "
            f"samples, as a name or a number from 0 to {MAX_CLASSES - 1}"
        )
    return classification_data(values, targets, classes)


def fits_built_in(inputs: NDArray[Any]) -> bool:
    """Whether built-in networks can take these inputs, once they have four axes."""
    return 2 <= inputs.ndim <= 4 and (inputs.dtype == np.uint8 or inputs.dtype.kind == "f")


def classification_data(inputs: NDArray[Any], targets: NDArray[Any], classes: Classes) -> LabelledData:
    """Inputs for which `fits_built_in` holds, with four axes and a record of their own form."""
    form = ArrayForm(inputs.shape[1:] if inputs.ndim < 4 else (), targets.dtype.kind == "f", targets.ndim == 2)
    expanded = np.expand_dims(inputs, tuple(range(1, 5 - inputs.ndim)))
    dtype = np.uint8 if inputs.dtype == np.uint8 else np.float32
    kept: NDArray[Any] = np.ascontiguousarray(expanded[classes.is_labelled], dtype=dtype)
    if inputs.ndim > 2 and dtype != np.uint8 and kept.min(initial=0) >= 0 and MAX_UNSCALED < kept.max(initial=0) <= 255:
        _log.warning(
            "these floats up to %g keep their scale, but those in a file are divided by 255 as pixels: predict from "
            "tensors, or give images as uint8",
            kept.max(),
        )
    return LabelledData(kept, classes.labels, classes.names, form=form)


def read_classes(targets: NDArray[Any]) -> Classes | None:
    """None unless each target is one class: a name, a boolean, or a whole number below `MAX_CLASSES`."""
    if not targets.size or targets.shape[1:] not in ((), (1,)):
        return None
    flat, names = targets.reshape(-1), tuple[str, ...]()
    if flat.dtype.kind not in "iuf":
        cells = [None if is_missing(cell) else cell for cell in flat.tolist()]
        present = [cell for cell in cells if cell is not None]
        if all(isinstance(cell, bool | np.bool_) for cell in present):
            flat, names = np.array(cells, np.float64), ("False", "True")
        elif all(isinstance(cell, str | int | float) for cell in present) and len(set(present)) <= MAX_CLASSES:
            flat = np.array(["" if cell is None else str(cell) for cell in cells])
        else:
            return None
    elif not np.isin(flat[~np.isnan(flat)], np.arange(MAX_CLASSES)).all():
        return None
    (labels,), (is_labelled,), names = read_array_labels({"labels": flat}, names, ())
    return Classes(labels, is_labelled, names or numbered_classes(int(labels.max(initial=0)) + 1))


def is_pandas(value: object, kind: str) -> bool:
    """Whether this is a "DataFrame" or a "Series"; does not import pandas."""
    return "pandas" in sys.modules and isinstance(value, getattr(sys.modules["pandas"], kind))


def is_missing(cell: object) -> bool:
    """Whether this is None, NaN or pandas' NA."""
    return cell is None or type(cell).__name__ == "NAType" or (isinstance(cell, float) and bool(np.isnan(cell)))


def input_array(values: Any) -> NDArray[Any]:
    """As `as_array`, but the columns of a DataFrame are features, and become floats."""
    if not is_pandas(values, "DataFrame"):
        return as_array(values)
    columns = [(str(name), as_array(column)) for name, column in values.items()]
    if others := [name for name, column in columns if column.dtype.kind not in "biuf" or column.ndim != 1]:
        raise DatasetError(
            f"the columns {printable(', '.join(others))} are not numeric: drop them, or use pandas.get_dummies"
        )
    if incomplete := [name for name, column in columns if np.isnan(column).any()]:
        raise DatasetError(f"the columns {printable(', '.join(incomplete))} have missing values: use fillna or dropna")
    if not columns:
        raise DatasetError("the DataFrame has no input columns: give at least one")
    table = np.stack([column for _, column in columns], axis=1)
    if table.dtype != np.uint8:
        return table.astype(np.float32)
    _log.warning("all columns are uint8, so they are divided by 255 as pixels: use astype(float) to keep the values")
    return table


def as_array(values: Any) -> NDArray[Any]:
    """One entry per sample. Texts, and rows of varying lengths, give an array of objects."""
    if is_tensor(values):
        try:
            return tensor_values(values)
        except ValueError as error:
            raise DatasetError(str(error)) from error
    if hasattr(values, "toarray"):
        raise DatasetError("a sparse matrix cannot be stored: convert it with toarray()")
    if isinstance(values, list | tuple):
        return _from_cells(list(values))
    array = np.asarray(values)
    return _from_cells(array.tolist()) if array.dtype == object and array.ndim else array


def _from_cells(cells: list[Any]) -> NDArray[Any]:
    if set(map(type, cells)) <= {int, float}:
        return np.array(cells)
    rows = [as_array(cell) if isinstance(cell, list | tuple) or is_tensor(cell) else cell for cell in cells]
    objects = np.fromiter(rows, dtype=object, count=len(rows))
    if any(isinstance(row, str | Mapping) for row in rows):
        return objects
    is_absent = [is_missing(row) for row in rows]
    if any(is_absent) and any(isinstance(row, bool | np.bool_) for row in rows):
        return objects
    try:
        stacked = np.array([np.nan if absent else row for row, absent in zip(rows, is_absent, strict=True)])
    except ValueError:  # the lengths vary
        return objects
    return stacked if stacked.dtype.kind in NUMBER_KINDS or stacked.ndim > 1 else objects
