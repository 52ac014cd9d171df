"""The files and folders from which a dataset was imported, so that no recipe passes them on."""

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pydantic import BaseModel, ConfigDict, ValidationError

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.folder import MAX_BYTES
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

from .datasets import IMAGES
from .source import DataSource


class SourceFiles(BaseModel):
    """The sources of all imports under one name.

    Attributes:
        paths: absolute, without links.
        sizes: by its SHA-256, the bytes of each file that is small enough for a recipe, which may have a copy of it.
    """

    model_config = ConfigDict(frozen=True)

    paths: tuple[Path, ...] = ()
    sizes: dict[str, int] = {}

    def has_copy(self, file: Path) -> bool:
        """Whether a file has the content of a source; raises `OSError`."""
        return file.stat().st_size in self.sizes.values() and _digest(file) in self.sizes


def source_files(home: Home, name: str) -> SourceFiles:
    """A dataset's record, which is empty if it was imported before version 0.14.0. Raises `DatasetError`."""
    file = _record_file(home, name)
    try:
        return SourceFiles.model_validate_json(file.read_bytes()) if is_present(file) else SourceFiles()
    except (OSError, ValidationError) as error:
        raise DatasetError(f"{file} cannot be read: delete it, and check that no recipe has the data") from error


def record_source_files(homes: Iterable[Home], name: str, sources: Iterable[DataSource]) -> None:
    """Add the sources of an import to the dataset's record in each home."""
    paths, sizes = list[Path](), dict[str, int]()
    for source in sources:
        kind, place = source.data or ("", None)
        given = filter(None, (source.shard, place, source.labels.table))
        # Any other folder is a folder dataset, or a public dataset's, which may be the working directory.
        paths += [path.resolve() for path in given if kind == IMAGES or not path.is_dir()]
    for path in paths:
        with suppress(OSError):  # gone since it was read; the import itself has succeeded
            if path.is_file() and (size := path.stat().st_size) <= MAX_BYTES:
                sizes[_digest(path)] = size
    for home in homes:
        earlier, file = SourceFiles(), _record_file(home, name)
        with suppress(DatasetError):
            earlier = source_files(home, name)
        record = SourceFiles(paths=tuple(dict.fromkeys((*earlier.paths, *paths))), sizes=earlier.sizes | sizes)
        with disk_errors(file, "recording the source of a dataset"):
            make_private_folder(file.parent)
            write_durably(file, record.model_dump_json().encode(), mode=KEY_MODE)


def forget_source_files(home: Home, name: str) -> None:
    """Delete the record of a removed dataset; raises `OSError`."""
    _record_file(home, name).unlink(missing_ok=True)


def _record_file(home: Home, name: str) -> Path:
    return home.data_sets.with_name("sources") / f"{name}.files"


def _digest(file: Path) -> str:
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()
