"""Retired names of `bflnode.fl.images.file_tree`."""

from collections.abc import Iterator
from pathlib import Path

from bflnode.fl.images.file_tree import File, _is_image, _members, _read
from bflnode.fl.support.progress import Progress


def files_of(path: Path, progress: Progress) -> Iterator[File]:
    """The files of a folder, or of a .zip, .tar, .tar.gz, .tar.bz2 or .tar.xz, but hidden ones and the system's.

    Links are followed, in archives they are refused.

    Raises:
        DatasetError: the folder can't be listed, or the archive is damaged, too large or leads out of itself.
    """
    for name, member in _members(path, progress):
        yield _read(name, member) if _is_image(name) else File(name)
