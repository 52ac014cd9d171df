"""A chain store that is only read: nothing is written where it lies, which may be a full disk.

LevelDB writes whenever it opens a database: a lock, a manifest, a table out of its log. Here it does so in a folder
elsewhere, where the files of the database are links to the real ones, which it never changes. Who reads sees to it that
nobody writes meanwhile.
"""

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from .chain_store import ChainStore
from .errors import CorruptStore, MissingError, StorageError, disk_errors

MADE_ANEW = frozenset({"LOCK", "LOG", "LOG.old"})
"""Files of LevelDB that it opens for writing, whatever is in them."""

MEMORY = Path("/dev/shm")
"""Linux' folder in memory: on a machine with one disk the only place left when that is full."""


@contextmanager
def open_view(path: Path, *, replaced: Mapping[str, bytes] | None = None) -> Iterator[ChainStore]:
    """Open the chain store at `path` for reading, for the time of the context.

    Args:
        path: the store's folder.
        replaced: by file name, contents that the view has in place of the stored ones.

    Raises:
        MissingError: there is no store.
        CorruptStore: it contradicts itself or its checksums.
        StorageError: it can't be read, or no other disk has room for what LevelDB writes.
    """
    with disk_errors(path, "reading the chain store"):
        files = [file.absolute() for file in path.iterdir() if file.name not in MADE_ANEW] if path.is_dir() else []
    if not files:
        raise MissingError(path, "there is no chain here", "Check the home")
    failure: Exception | None = None
    for place in _places():
        try:
            folder = tempfile.TemporaryDirectory(prefix="bflnode-", dir=place)
        except OSError as error:
            failure = error
            continue
        with folder:
            try:
                for file in files:
                    if replaced and file.name in replaced:
                        (Path(folder.name) / file.name).write_bytes(replaced[file.name])
                    else:
                        (Path(folder.name) / file.name).symlink_to(file)
                store = ChainStore.open(Path(folder.name))
            except CorruptStore as error:
                raise CorruptStore(path, error.cause, error.remedy) from error
            except (OSError, StorageError) as error:
                failure = error
                continue
            with store:
                yield store
            return
    cause = (
        f"reading the chain needs a few megabytes of temporary space on another disk, and none is available: {failure}"
    )
    raise StorageError(path, cause, "Set TMPDIR to a folder on a disk with free space")


def _places() -> Iterator[Path]:
    with suppress(FileNotFoundError):  # no folder for temporary files can be written to
        yield Path(tempfile.gettempdir())
    yield MEMORY
