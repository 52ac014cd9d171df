"""Replaces equal blobs in several stores by hard links to one file, while their nodes run.

A store never writes into a published blob: it renames and unlinks, which affects only its own link. Only a file with
holes is completed in place, with verified chunks. A store that sees a new inode hashes the blob again.
"""

import os
import stat
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory

from .blob_files import read_pieces, sync_blob
from .blob_store import TEMPORARY
from .errors import StorageError
from .system_calls import exchange_files

MAX_AGE_DIFFERENCE_S = 3600
"""Links share their modification time. Pruning reads it with a tolerance of a day, so an hour does no harm."""


def can_link(folder: Path) -> bool:
    """Whether a folder's file system has hard links and atomic exchanges; FAT and NFS do not have both."""
    with suppress(OSError), TemporaryDirectory(dir=folder) as scratch:
        source, target, link = (Path(scratch, name) for name in ("source", "target", "link"))
        source.touch()
        target.touch()
        link.hardlink_to(source)
        exchange_files(link, target)
        return True
    return False


def link_equal_blobs(roots: Sequence[Path], since_s: float = 0.0) -> None:
    """Link the copies of each blob in the stores at `roots`. A copy that cannot be linked stays as it is.

    Only the subfolders are listed that have changed in any store from the Unix time `since_s` on.
    """
    copies = defaultdict[str, list[os.DirEntry[str]]](list)
    changed = {name for root in roots for name in _changed_folders(root, since_s)}
    for root in roots:
        for entry in _blob_files(root, changed):
            copies[entry.name].append(entry)
    for entries in copies.values():
        inodes = [entry.inode() for entry in entries]
        source = entries[inodes.index(max(inodes, key=inodes.count))]
        for entry in entries:
            if entry.inode() != source.inode():
                with suppress(OSError, StorageError):  # such as a file that its node has just removed
                    _link(Path(source), Path(entry))


def _changed_folders(root: Path, since_s: float) -> Iterator[str]:
    for folder in root.glob("[0-9a-f][0-9a-f]"):
        with suppress(OSError):
            if folder.stat().st_mtime >= since_s:
                yield folder.name


def _blob_files(root: Path, folders: set[str]) -> Iterator[os.DirEntry[str]]:
    for folder in folders:
        with suppress(OSError), os.scandir(root / folder) as entries:
            yield from (entry for entry in entries if entry.is_file(follow_symlinks=False))


def _link(source: Path, target: Path) -> None:
    link = target.parent.parent / TEMPORARY / "link"  # the store removes it after a crash
    try:
        link.hardlink_to(source)
        new, old = link.stat(), target.stat()
        if os.path.samestat(new, old) or abs(new.st_mtime - old.st_mtime) > MAX_AGE_DIFFERENCE_S:
            return
        if any(ours != theirs for ours, theirs in zip_longest(read_pieces(link), read_pieces(target))):
            return  # one is damaged, and its node will fetch it again
        if new.st_mode & ~old.st_mode:
            link.chmod(stat.S_IMODE(new.st_mode & old.st_mode))
        sync_blob(link)  # the target may be durable, and the source not yet
        exchange_files(link, target)  # a rename would bring back a blob that was deleted meanwhile
    finally:
        link.unlink(missing_ok=True)
