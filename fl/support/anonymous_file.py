"""Temporary files that have a path but no name on the disk, so that not even a killed process leaves their content."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile


@contextmanager
def anonymous_file(link: Path | None = None) -> Iterator[Path]:
    """The path of an empty file, which this process and its children can open, and other users cannot.

    Args:
        link: a new symbolic link to return instead, for readers that need a file name. The caller removes it.
    """
    with TemporaryFile() as file:
        path = Path("/proc/self/fd").resolve() / str(file.fileno())
        if link is not None:
            link.symlink_to(path)
        yield link or path
