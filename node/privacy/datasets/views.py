"""The cache of the files that tasks compute on, and whether a task's schema can be derived from a registered table.

    data/views/NAME/VERSION-FORM.npz

FORM identifies a table's schema, or the class numbers and the size of images. A view is derived again when it is
missing, and all views of a dataset are deleted when it changes.
"""

import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import lru_cache
from pathlib import Path

from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import Shard
from bflnode.fl.tables.schemas.columns import SchemaError
from bflnode.fl.tables.schemas.schema import MAX_BYTES, Schema
from bflnode.fl.tables.views.derivation import Derivation, NotDerivableError, derivation
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import MAX_REMEMBERED, NEEDS_SCHEMA, SUFFIX
from bflnode.node.support.private_files import locked_folder, make_private_folder
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.durable import is_present, matching_paths
from bflnode.storage.errors import MissingError, disk_errors

MAX_VIEWS = 16
"""Cached views per dataset; the least recently used one goes first."""

MAX_CACHE_BYTES = 4 * 2**30
"""Size of a table's cached views: three views of a million rows and 100 columns."""

KEPT_VIEWS = 2
"""Views that stay whatever their size, so that one task does not remove the file that another is about to open."""


class SchemaMissingError(NotDerivableError):
    """The task's schema has not arrived from the node's peers."""


def task_derivation(home: Home, dictionary: bytes, terms: Terms | None) -> Derivation:
    """How a task's view follows from a table with this dictionary. Raises `NotDerivableError`."""
    if terms is None or terms.schema == NO_BLOB:
        raise NotDerivableError(NEEDS_SCHEMA)
    return _derivation(home.blobs, dictionary, terms.schema)


@lru_cache(maxsize=MAX_REMEMBERED)
def _derivation(folder: Path, dictionary: bytes, schema: BlobId) -> Derivation:
    blobs = BlobStore(folder, is_shared=True)
    try:
        wanted = Schema.from_bytes(blobs.get(schema) if blobs.size(schema) <= MAX_BYTES else b"")
    except MissingError as error:
        text = "cannot be compared with the task until its schema has arrived: keep the node running and connected"
        raise SchemaMissingError(text) from error
    except SchemaError as error:
        raise NotDerivableError(f"cannot be used, because the task's schema is invalid ({error})") from error
    return derivation(Schema.from_bytes(dictionary), wanted)


class ViewCache:
    """The cached views of a home."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def locked(self) -> AbstractContextManager[None]:
        """Exclude other writers. The ledger's lock may be held already, but must not be taken meanwhile."""
        with disk_errors(self.folder, "locking the views"):
            return locked_folder(self.folder)

    def path(self, name: str, version: str, form: bytes) -> Path:
        """Where a view is or will be."""
        return self.folder / name / f"{version[:32]}-{form.hex()[:32]}{SUFFIX}"

    def files(self, name: str) -> list[Path]:
        """A dataset's cached views."""
        return matching_paths(self.folder / name, f"*{SUFFIX}")

    def use(self, path: Path) -> bool:
        """Whether a view is cached; marks it as recently used."""
        try:
            os.utime(path, ns=(time.time_ns(), path.stat().st_mtime_ns))
        except FileNotFoundError:
            return False
        except OSError:
            return path.exists()
        return True

    def derive(self, path: Path, make: Callable[[], Shard], write: Callable[[Path, Shard], None]) -> None:
        """Make a view and `write` it to `path`, and evict others to stay within the limits; needs `locked`."""
        with disk_errors(path, "deriving a view of a dataset"):
            make_private_folder(path.parent)
            write(path, make())
            self.use(path)
            version, size_bytes = path.name.partition("-")[0], 0
            newest = sorted(self.files(path.parent.name), key=lambda one: (one != path, -one.stat().st_atime_ns))
            for rank, one in enumerate(newest):
                size_bytes += one.stat().st_size
                is_over = rank >= MAX_VIEWS or (rank >= KEPT_VIEWS and size_bytes > MAX_CACHE_BYTES)
                if is_over or not one.name.startswith(version):
                    one.unlink()

    def clear(self, name: str) -> None:
        """Delete a dataset's views, and anything that an interrupted derivation has left."""
        if not is_present(self.folder):
            return
        with self.locked(), disk_errors(self.folder, "removing the views of a dataset"):
            for path in matching_paths(self.folder / name, "*"):
                path.unlink()
            with suppress(FileNotFoundError):
                (self.folder / name).rmdir()
