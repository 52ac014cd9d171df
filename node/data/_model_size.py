"""Reads a model file, unless its size shows that it is no model."""

from pathlib import Path

from bflnode.consensus.codec.blob import MAX_BLOB_BYTES
from bflnode.fl.models.model_file import ModelFileError

MAX_FILE_BYTES = MAX_BLOB_BYTES + 10**8
"""The largest weights that a network stores, and the largest header that safetensors allows."""


def read_model_file(path: Path) -> bytes:
    """The file's content.

    Raises:
        OSError: it cannot be read.
        ModelFileError: it is too large.
    """
    if (size_bytes := path.stat().st_size) > MAX_FILE_BYTES:
        raise ModelFileError(
            f"has {size_bytes / 2**30:.1f} GiB, but a model has at most {MAX_BLOB_BYTES >> 30} GiB: give a file from "
            "`bflnode model export`"
        )
    return path.read_bytes()
