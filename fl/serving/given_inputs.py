"""Tells apart the inputs that programs give to a loaded model, and words the advice for unfit ones."""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.tables.readers.formats import TABLE_SUFFIXES, format_suffix
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import MAX_NAMED_COLUMNS

from .unlabelled import Unlabelled, takes_text

if TYPE_CHECKING:
    import torch

_LOGGED_ROWS = 10
"""Rows whose notes are logged one by one."""

OWN_MODEL_ADVICE = (
    "this model takes a tensor: prepare the inputs as for training, with the same columns, order and scaling, which "
    "its file does not record"
)


def is_path(value: object) -> bool:
    """Whether a value can name a file."""
    return isinstance(value, str | os.PathLike)


def looks_like_file(text: str) -> bool:
    """Whether a text names an existing file, or ends like a table's file name."""
    exists = os.path.isfile(text)  # noqa: PTH113 - Path's raises for a long text
    return exists or format_suffix(Path(text)) in TABLE_SUFFIXES


def is_text_table(inputs: Any) -> bool:
    """Whether a text model's inputs are a file or a table, instead of the texts themselves."""
    if isinstance(inputs, list | tuple):
        return hasattr(inputs, "_asdict") or any(hasattr(row, "items") or hasattr(row, "_asdict") for row in inputs)
    if getattr(getattr(inputs, "dtype", None), "names", None):
        return True
    return isinstance(inputs, os.PathLike | Mapping) or hasattr(inputs, "columns")


def require_finite(array: NDArray[Any]) -> None:
    """Raise `ValueError` for an array with NaN or infinite values."""
    if array.dtype.kind == "f" and not np.isfinite([array.min(initial=0), array.max(initial=0)]).all():
        raise ValueError("the array has NaN or infinite values: fill them in as for training")


def shared_tensor(array: NDArray[Any]) -> "torch.Tensor":
    """An array as a tensor, without a copy where torch allows that; raises `ValueError` unless it is finite."""
    import torch

    require_finite(array)
    is_usable = array.flags.writeable and min(array.strides, default=0) >= 0
    return torch.from_numpy(array if is_usable else array.copy())


def array_tensor(array: NDArray[Any], input_shape: tuple[int, ...], preprocessing: Preprocessing) -> "torch.Tensor":
    """`array_samples` as a tensor."""
    return shared_tensor(array_samples(array, input_shape, preprocessing))


def array_samples(array: NDArray[Any], input_shape: tuple[int, ...], preprocessing: Preprocessing) -> NDArray[Any]:
    """Images or feature vectors for a built-in model, with the axes that training adds to a notebook's arrays."""
    if preprocessing.encoder is None and (1,) * (4 - array.ndim) + array.shape[1:] == input_shape:
        array = array.reshape(len(array), *input_shape)
    if array.dtype == np.uint8 or preprocessing.intensity is not None:
        return array
    if array.shape[1:3] != (1, 1) and array.dtype.kind != "f":
        raise ValueError(f"the array is {array.dtype}: give pixels from 0 to 255 as uint8, other values as floats")
    return array.astype(np.float32, copy=False)


def input_advice(input_shape: tuple[int, ...], schema: Schema | None, preprocessing: Preprocessing) -> str:
    """The inputs that a built-in model takes. For a table it names no shape: reshaped rows would skip the scaling."""
    if takes_text(preprocessing):
        return "this model classifies text: give `predict` a string, a list of strings, a table or a pathlib.Path"
    if schema is not None:
        names = [repr(column.name) for column in schema.columns]
        listed = ", ".join(names[:MAX_NAMED_COLUMNS]) + ", ..." * (len(names) > MAX_NAMED_COLUMNS)
        return (
            f"this model finds its columns by name ({listed}): give a DataFrame, records or a path. Name an array's "
            "columns with `dict(zip(NAMES, array.T))`"
        )
    if preprocessing.encoder is None and input_shape[:2] == (1, 1):
        return (
            f"this model takes (samples, 1, 1, {input_shape[2]}), and its file has no schema. If it was trained on "
            "arrays or DataFrames, give `predict` a NumPy array with the same columns, order and scaling. If on a "
            "table's file, load the result of `bflnode model export` instead"
        )
    shape = "channels, height, width" if preprocessing.encoder else ", ".join(map(str, input_shape))
    return (
        f"this model takes (samples, {shape}): give `predict` such images as uint8, a list of PIL images or of "
        "arrays, or the paths of images or of their folder"
    )


def sample_warnings(samples: Unlabelled) -> Iterator[str]:
    """The remarks on a whole input, and the notes of its first rows that have any."""
    yield from samples.warnings
    if (rows := samples.rows) is None:
        return
    yield from rows.remarks
    about_rows = rows.table.structure.row_notes
    noted = sorted({*about_rows, *rows.notes})
    for row in noted[:_LOGGED_ROWS]:
        yield f"row {row + 1}: {'; '.join(filter(None, [about_rows.get(row), *rows.notes.get(row, ())]))}"
    if len(noted) > _LOGGED_ROWS:
        yield f"{len(noted) - _LOGGED_ROWS} more rows have notes, which `bflnode model predict` lists"
