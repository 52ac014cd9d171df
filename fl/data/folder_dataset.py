"""A dataset that is a folder in any format, which only a recipe reads.

It is stored as an .npz that holds just the folder's path, so it has a name, a policy and a backup like any other
dataset. The node never opens the folder, and may lack the permission to.
"""

import os
import stat
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from .samples import FOLDER_KEY, DatasetError, read_npz


@dataclass(frozen=True, slots=True)
class FolderDataset:
    """The absolute path of a recipe's data."""

    path: Path


def folder_dataset(path: Path) -> FolderDataset:
    """The dataset for a folder; raises `DatasetError` if there is certainly no such folder."""
    absolute = Path(os.path.realpath(path))
    if fault := folder_fault(absolute):
        raise DatasetError(f"{fault}: give the folder that the recipe reads")
    return FolderDataset(absolute)


def folder_fault(path: Path) -> str:
    """Why a path is not a folder; empty if it is one, or if this user may not look."""
    try:
        return "" if stat.S_ISDIR(path.stat().st_mode) else f"{path} is not a folder"
    except PermissionError:
        return ""
    except OSError as error:
        return f"{path}: {error.strerror}"


def save_folder_dataset(file: Path, dataset: FolderDataset) -> None:
    """Write the dataset's file at exactly this path."""
    arrays: dict[str, Any] = {FOLDER_KEY: np.frombuffer(os.fsencode(dataset.path), dtype=np.uint8)}
    with file.open("wb") as opened:
        np.savez(opened, **arrays)


def stored_folder(file: Path) -> Path | None:
    """The folder that a dataset's file refers to; None if the file holds samples. Raises `DatasetError`."""
    arrays = read_npz(file, (FOLDER_KEY,))
    return Path(os.fsdecode(arrays[FOLDER_KEY].tobytes())) if arrays else None
