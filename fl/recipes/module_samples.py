"""The probe set and validation set of a recipe whose model bflnode trains.

Both have the format of `validation`, with the model's inputs in `x_test` and the labels or targets in `y_test`. They
never pass through the recipe's `load_data`, so a validator can check them without the code.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import LabelledData, as_float

from .installation import RecipeError
from .validation import pack_arrays, validation_arrays

Samples = tuple[NDArray[Any], NDArray[Any]]
"""Inputs, and as many labels or targets; each float32 or int64."""


def pack_samples(inputs: NDArray[Any], targets: NDArray[Any]) -> bytes:
    """The file for these samples; raises `RecipeError`. Inputs of uint8 are pixels, as in an imported dataset."""
    inputs = as_float(inputs) if inputs.dtype == np.uint8 else inputs
    return pack_arrays({"x": _widened(inputs), "y": _widened(targets)})


def pack_subset(data: LabelledData, max_samples: int, seed: int) -> bytes:
    """`pack_samples` for a random subset, which is all that is read of a lazy dataset."""
    chosen = np.random.default_rng(seed).permutation(len(data))[:max_samples]
    return pack_samples(*data.batch(np.sort(chosen)))


def paired_arrays(arrays: Mapping[str, NDArray[Any]]) -> Samples:
    """The inputs and targets among the arrays of a validation set; raises `RecipeError`."""
    if arrays.keys() - {"targets_test"} != {"x_test", "y_test"}:
        raise RecipeError(f"it has the arrays {', '.join(arrays)}: save only the inputs as x and the labels as y")
    inputs, targets = arrays["x_test"], arrays.get("targets_test", arrays["y_test"])
    if not inputs.ndim or inputs.shape[:1] != targets.shape[:1]:
        raise RecipeError(f"x has the shape {inputs.shape} and y {targets.shape}: give one label for each input")
    return inputs, targets


def module_samples(content: bytes, module: ModuleSpec) -> Samples:
    """The samples in untrusted bytes; raises `RecipeError` unless they fit the module's description."""
    inputs, targets = paired_arrays(validation_arrays(content))
    if not {inputs.dtype.name, targets.dtype.name} <= {"float32", "int64"}:
        raise RecipeError("its arrays are neither float32 nor int64: publish the task with bflnode")
    if module.classes and module.input_shape not in ((), inputs.shape[1:]):
        raise RecipeError(f"its inputs have the shape {inputs.shape[1:]}: give the model's, {module.input_shape}")
    shapes = (module.input_shape, module.sample_shape)
    if module.scores and module.input_shape and inputs.ndim - 1 not in map(len, shapes):
        raise RecipeError(
            f"its inputs have the shape {inputs.shape[1:]}: give an .npz whose x has {module.input_shape}"
        )
    are_labels = targets.dtype == np.int64 and targets.ndim == 1
    if module.classes and not (are_labels and 0 <= targets.min() <= targets.max() < module.classes):
        raise RecipeError(f"its labels do not fit the model: give one integer from 0 to {module.classes - 1} per input")
    return inputs, targets


def _widened(array: NDArray[Any]) -> NDArray[Any]:
    return array.astype(np.float32 if array.dtype.kind == "f" else np.int64, copy=False)
