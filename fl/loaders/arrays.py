"""A dataset from arrays or tensors in memory."""

import logging
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from bflnode.fl.data.samples import MAX_UNSCALED, DatasetError, LabelledData, numbered_classes
from bflnode.fl.models.architectures import MAX_CLASSES

from .array_labels import read_array_labels

_log = logging.getLogger(__name__)


def labelled_arrays(inputs: ArrayLike, labels: ArrayLike) -> LabelledData:
    """Samples with class numbers or names. Unlike in a file, floats keep their scale and axes their order.

    The caller will give the same arrays to the trained module, so no conversion may be guessed.

    Raises:
        DatasetError: the arrays are not a classification dataset.
    """
    try:
        values, targets = np.asarray(inputs), np.asarray(labels)
    except (ValueError, TypeError, RuntimeError) as error:
        raise DatasetError(f"inputs and labels must be arrays, or tensors on the CPU: {error}") from error
    if not 2 <= values.ndim <= 4 or (values.dtype != np.uint8 and values.dtype.kind != "f"):
        raise DatasetError(
            f"the inputs are {values.dtype} of shape {values.shape}: give floats or uint8 of shape (samples, channels, "
            "height, width); other data needs a `load_data` function"
        )
    if targets.shape != values.shape[:1] or not len(values):
        raise DatasetError(
            f"the labels have the shape {targets.shape}: give one class for each of the {len(values)} samples; other "
            "targets need `load_data` and `loss` functions"
        )
    if values.dtype != np.uint8 and values.min(initial=0) >= 0 and MAX_UNSCALED < values.max(initial=0) <= 255:
        raise DatasetError(
            f"the inputs are floats up to {values.max():g}, which a node that imports them takes for pixel values and "
            "divides by 255: scale them to the range 0 to 1, standardise them, or give uint8"
        )
    if values.ndim < 4:
        values = np.expand_dims(values, tuple(range(1, 5 - values.ndim)))
        _log.warning("models receive these inputs with the shape (samples, %d, %d, %d)", *values.shape[1:])
    (numbers,), (is_labelled,), names = read_array_labels({"labels": targets}, (), ())
    highest = int(numbers.max(initial=0))
    if highest >= MAX_CLASSES:
        raise DatasetError(f"labels go up to {highest}: number the classes from 0 without gaps")
    dtype = np.uint8 if values.dtype == np.uint8 else np.float32
    kept: NDArray[Any] = np.ascontiguousarray(values[is_labelled], dtype=dtype)
    return LabelledData(kept, numbers, names or numbered_classes(highest + 1))
