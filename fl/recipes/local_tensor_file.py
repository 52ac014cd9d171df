"""An own loop's local tensors as the bytes that a site's model file carries."""

import zipfile
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.model_file import ModelFileError, read_tensors

from .runner.local_tensors import LOCAL_FILE


def packed_tensors(state: Path) -> bytes:
    """An own loop's local tensors in a recipe's state folder, in the safetensors format; empty if it has none.

    Raises:
        DatasetError: their file is damaged, or is a link, by which a sandboxed recipe could name any file.
    """
    from safetensors import SafetensorError
    from safetensors.numpy import save

    path = state / LOCAL_FILE
    if not (path.exists() or path.is_symlink()):
        return b""
    damaged = f"the site's personal layers are damaged: delete {LOCAL_FILE} in the recipe's state, and train again"
    if path.is_symlink() or not path.is_file():
        raise DatasetError(damaged)
    try:
        with path.open("rb") as file, np.load(file) as saved:
            return save({name: np.array(saved[name], order="C") for name in saved})
    except (ValueError, TypeError, EOFError, zipfile.BadZipFile, SafetensorError) as error:
        raise DatasetError(damaged) from error


def unpacked_tensors(packed: bytes) -> dict[str, NDArray[Any]]:
    """The inverse of `packed_tensors`; raises `ModelFileError`."""
    from safetensors import SafetensorError

    try:
        return read_tensors(packed) if packed else {}
    except SafetensorError as error:
        raise ModelFileError(f"has damaged personal layers ({error}): get it again") from error
