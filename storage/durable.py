"""Small files that must last, and folders whose entries must: written whole or not at all, on disk when it returns.

Models, the chain and the signer's log have their own ways; here are keys, settings and notes.

`Path.exists`, `is_file` and `glob` report an unreadable file as missing. Where a missing file has consequences, use
`is_present`, `is_regular_file` and `matching_paths`, which raise the error.
"""

import errno
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import BinaryIO

from .errors import disk_errors
from .failpoints import Operation, after, before

TEMPORARY_SUFFIX = ".new"


@contextmanager
def atomic_file(
    path: Path,
    *,
    mode: int = 0o666,
    is_private: bool = False,
    suffix: str = ".partial",
    is_durable: bool = True,
    buffering: int = -1,
) -> Iterator[BinaryIO]:
    """A temporary file that replaces `path` when the block ends. After an error or Ctrl-C, `path` is unchanged.

    Args:
        path: the file to write; its folder exists.
        mode: the widest permissions. Within them, a replaced file keeps its own, and a new one follows the umask.
        is_private: whether a new file is for its owner only, because it reveals a site's data.
        suffix: added to the name of the temporary file.
        is_durable: whether to sync the file and its folder, so that the result survives a power failure.
        buffering: as for `open`.

    Raises:
        OSError: the disk fails.
    """
    temporary = path.with_name(path.name + suffix)
    temporary.unlink(missing_ok=True)  # a crash may have left one, with other permissions
    replaced = path.stat() if is_present(path) else None
    if replaced is not None:
        mode &= replaced.st_mode
    elif is_private:
        mode &= 0o600
    try:
        before(Operation.FILE_WRITE)
        with open(temporary, "xb", buffering, opener=lambda name, flags: os.open(name, flags, mode)) as file:
            if replaced is not None:
                with suppress(OSError):  # somebody else's group, or a file system without permissions
                    os.fchown(file.fileno(), -1, replaced.st_gid)
                    os.fchmod(file.fileno(), mode)  # undoes the umask
            yield file
            file.flush()
            after(Operation.FILE_WRITE)
            if is_durable:
                before(Operation.FILE_FSYNC)
                os.fsync(file.fileno())
                after(Operation.FILE_FSYNC)
        before(Operation.FILE_RENAME)
        temporary.replace(path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise
    if is_durable:
        sync_folder(path.parent)
    after(Operation.FILE_RENAME)


def write_durably(path: Path, data: bytes, *, mode: int = 0o644) -> None:
    """Write a file, or replace it: after a crash or power failure there is the old one or the new one, whole.

    Args:
        path: the file; its folder exists.
        data: all of its content.
        mode: as for `atomic_file`.

    Raises:
        OSError: the disk fails.
    """
    with atomic_file(path, mode=mode, suffix=TEMPORARY_SUFFIX) as file:
        file.write(data)


def write_for_now(path: Path, data: bytes) -> None:
    """Write a file, or replace it: others see the old one or the new one, whole; `sync_files` makes it last.

    Until then a power failure may leave anything in its place: whoever needs it must know that it was synced.

    Raises:
        OSError: the disk fails.
    """
    with atomic_file(path, suffix=TEMPORARY_SUFFIX, is_durable=False) as file:
        file.write(data)


def is_present(path: Path) -> bool:
    """Whether a file exists.

    Raises:
        OSError: the disk cannot tell, or the file or one of its folders is a broken link. `Path.exists` says no then.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        for place in (path, *path.parents):
            if os.access(place, os.F_OK):
                break
            if place.is_symlink():
                raise OSError(errno.ENOLINK, f"{place} is a broken link to {place.readlink()}", str(path)) from None
        return False
    return True


def is_regular_file(path: Path) -> bool:
    """Whether a path is a regular file or a link to one. Unlike in `is_present`, a broken link counts as missing.

    Raises:
        OSError: the disk cannot tell.
    """
    try:
        return stat.S_ISREG(path.stat().st_mode)
    except FileNotFoundError, NotADirectoryError, ValueError:  # no name has a null byte
        return False


def matching_paths(folder: Path, pattern: str) -> list[Path]:
    """The sorted paths that match a relative glob pattern without `**`. A missing folder has none.

    Raises:
        StorageError: a folder cannot be listed.
    """
    first, _, rest = pattern.partition("/")
    with disk_errors(folder, "listing the folder"):
        try:
            names = os.listdir(folder)  # noqa: PTH208 - a `Path` for each entry is slow in a large folder
        except FileNotFoundError, NotADirectoryError:
            return []
    found = [folder / name for name in sorted(names) if fnmatchcase(name, first)]
    return [path for parent in found for path in matching_paths(parent, rest)] if rest else found


def sync_files(paths: Iterable[Path]) -> None:
    """Make files and their folders survive a power failure: many at once cost little more than one.

    Raises:
        OSError: the disk fails.
    """
    folders = set()
    for path in paths:
        folders.add(path.parent)
        with path.open("rb") as file:
            before(Operation.FILE_FSYNC)
            os.fsync(file.fileno())
            after(Operation.FILE_FSYNC)
    for folder in sorted(folders):
        sync_folder(folder)


def sync_tree(folder: Path) -> None:
    """Make everything in a folder, at any depth, survive a power failure.

    Raises:
        OSError: the disk fails.
    """
    for path in folder.rglob("*"):
        if not os.access(path, os.R_OK):  # another user's, such as a volume's lost+found
            continue
        if path.is_dir():
            sync_folder(path)
        elif path.is_file():
            with path.open("rb") as file:
                os.fsync(file.fileno())
    sync_folder(folder)


def sync_folder(folder: Path) -> None:
    """Make what was created, renamed or removed in a folder survive a power failure.

    Raises:
        OSError: the disk fails.
    """
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
