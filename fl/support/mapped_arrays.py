"""Large arrays of an .npz as memory-mapped files, so that training reads its batches from disk.

A stored dataset is compressed, so an array is first unpacked into a temporary file without a name. The kernel caches
as much of it as there is room for, and deletes it with the last reference, also after a crash.
"""

import shutil
from math import prod
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any
from zipfile import ZipFile

import numpy as np
from numpy.typing import NDArray

MIN_MAPPED_BYTES = 32 * 2**20
"""Smaller arrays stay in memory: they are little beside PyTorch itself."""


def mapped_array(archive: ZipFile, name: str, folder: Path) -> NDArray[Any] | None:
    """A member of an .npz, copy-on-write; None if the caller should read it into memory.

    That is the case for a small or unusual array, and where the folder is read-only or full.
    """
    if name not in archive.namelist() or archive.getinfo(name).file_size < MIN_MAPPED_BYTES:
        return None
    try:
        with archive.open(name) as member, TemporaryFile(dir=folder) as file:
            # A full disk would stop the node's chain too.
            is_tight = shutil.disk_usage(folder).free < 2 * archive.getinfo(name).file_size
            if is_tight or np.lib.format.read_magic(member) != (1, 0):
                return None
            shape, is_fortran, dtype = np.lib.format.read_array_header_1_0(member)
            if is_fortran or dtype.kind not in "uf":
                return None
            shutil.copyfileobj(member, file)
            file.flush()
            if file.tell() != prod(shape) * dtype.itemsize:
                return None
            return np.asarray(np.memmap(file, dtype, mode="c", shape=shape))
    except (OSError, SystemError):  # SystemError: Python's parser before 3.11.8, when two threads use it
        return None
