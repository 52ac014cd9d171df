"""The validation set of a recipe task: numeric arrays only, published as safetensors.

The receiver writes the .npz that its recipe reads, so a requester cannot hand a recipe a pickle or any other file.
"""

import re
import zipfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from safetensors import SafetensorError
from safetensors.numpy import load, save

from bflnode.fl.data.samples import DatasetError, read_npz

from .installation import RecipeError

MAX_ARRAYS = 64
"""A sample has a few parts: inputs, masks, targets."""

MAX_HEADER_BYTES = 64 * 2**10
"""Bounds the JSON that is parsed for a stranger."""

_UNPUBLISHED = frozenset(
    {
        "class_names",
        "text_flags_test",
        "changes_test",
        "mapped_cells_test",
        "units_test",
        "digests_test",
        "person_keys_test",
        "row_keys_test",
    }
)
"""Arrays of a stored dataset that are not samples. The last four identify people, files and rows."""

_TEST = "_test"
_NAME = re.compile(rf"\w{{1,64}}{_TEST}", re.ASCII)


def pack_validation(path: Path) -> bytes:
    """Pack the arrays `*_test` of an .npz, or all its arrays if it has no split; raises `RecipeError`."""
    try:
        with zipfile.ZipFile(path) as archive:
            names = {name.removesuffix(".npy") for name in archive.namelist()} - _UNPUBLISHED
        tests = {name for name in names if name.endswith(_TEST)}
        return pack_arrays(read_npz(path, tests or {name for name in names if not name.endswith("_train")}))
    except (OSError, zipfile.BadZipFile) as error:
        raise RecipeError(
            f"{path} is not a readable .npz: save a recipe's validation set with numpy.savez(x_test=…, y_test=…)"
        ) from error
    except DatasetError as error:
        raise RecipeError(str(error)) from error


def pack_arrays(arrays: Mapping[str, NDArray[Any]]) -> bytes:
    """Pack arrays, such as `x` and `y`, as a test split; raises `RecipeError`."""
    named = {name.removesuffix(_TEST) + _TEST: np.ascontiguousarray(array) for name, array in arrays.items()}
    return save(_checked(named))


def validation_arrays(content: bytes) -> dict[str, NDArray[Any]]:
    """The arrays in untrusted bytes; raises `RecipeError`."""
    try:
        arrays = load(content) if int.from_bytes(content[:8], "little") <= MAX_HEADER_BYTES else {}
    except (SafetensorError, KeyError, ValueError, TypeError) as error:
        raise RecipeError("the validation set is not a file of numeric arrays") from error
    return _checked(dict(sorted(arrays.items())))


def unpack_validation(content: bytes, folder: Path) -> Path:
    """Write a validation set as an .npz in the folder; raises `RecipeError` or `OSError`.

    The arrays appear as both splits, because many Flower clients load both before they evaluate.
    """
    arrays: dict[str, Any] = validation_arrays(content)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    path = folder / "validation.npz"
    path.unlink(missing_ok=True)  # a sandboxed recipe can write here: never follow its link
    with path.open("xb") as file:
        np.savez(file, **arrays, **{name.removesuffix(_TEST) + "_train": array for name, array in arrays.items()})
    return path


def _checked(arrays: dict[str, NDArray[Any]]) -> dict[str, NDArray[Any]]:
    if not 0 < len(arrays) <= MAX_ARRAYS or not all(map(_NAME.fullmatch, arrays)):
        raise RecipeError(f"a validation set needs 1 to {MAX_ARRAYS} arrays with names such as x_test and y_test")
    for name, array in arrays.items():
        if array.dtype.kind not in "biuf" or array.itemsize > 8 or not array.size or not np.isfinite(array).all():
            raise RecipeError(f"{name} in the validation set must hold finite numbers: store text as token ids")
    return arrays
