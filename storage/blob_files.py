"""The files of blobs on their way into a store: hashing, downloading by chunks, syncing and renaming."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from errno import EIO, ENOENT
from itertools import chain
from pathlib import Path
from threading import Lock
from typing import TypeAlias

from bflnode.consensus.codec.blob import CHUNK_BYTES, MAX_BLOB_BYTES, BlobManifest
from bflnode.consensus.codec.merkle import leaf_hash
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import BlobId, Hash

from .durable import sync_files, sync_folder
from .errors import disk_errors
from .failpoints import Operation, after, before

Version: TypeAlias = tuple[int, int, int] | None
"""Inode, size and modification time of a file; None if it is missing."""

COPY_BYTES = 1024 * 1024
"""Piece in which files are hashed and copied: large enough that calls cost nothing."""

MapPieces: TypeAlias = Callable[[Callable[[int], list[Hash]], Sequence[int]], Iterable[list[Hash]]]
"""`map`, or a parallel one that keeps the order."""


@dataclass(frozen=True, slots=True)
class StagedBlob:
    """A finished file outside the store, with its hash. It must not change until it is adopted."""

    id: BlobId
    manifest: BlobManifest
    path: Path


@dataclass(slots=True, weakref_slot=True)
class PartialFile:
    """State shared by all downloads that write to one partial file; a later file of the same name gets its own.

    Attributes:
        lock: held while the partial file is created, removed or renamed.
        is_gone: set after the partial file has been removed or renamed.
    """

    lock: Lock = field(default_factory=Lock)
    is_gone: bool = False


@dataclass(slots=True)
class Download:
    """A blob on its way. It keeps no file open: dropping one loses nothing, `begin_download` resumes it.

    Attributes:
        blob: what is fetched.
        manifest: its checked manifest.
        is_superseded: the blob was stored by other means meanwhile, so no more chunks are needed.
    """

    blob: BlobId
    manifest: BlobManifest
    _partial: Path
    _target: Path
    _present: set[int] = field(repr=False)
    _on_finished: Callable[[BlobId, BlobManifest], None] = field(default=lambda _blob, _manifest: None, repr=False)
    _file: PartialFile = field(default_factory=PartialFile, repr=False)
    is_superseded: bool = field(default=False, init=False)

    def missing(self) -> tuple[int, ...]:
        """Indexes of the chunks that are still to be written, ascending."""
        return tuple(index for index in range(len(self.manifest.chunks)) if index not in self._present)

    def write_chunk(self, index: int, data: bytes | memoryview) -> None:
        """Check one chunk and keep it; any order, and again is harmless.

        Raises:
            Rejection: LIMIT, WRONG_SIZE or WRONG_HASH: it isn't that chunk. Nothing was written.
            StorageError: the disk is full or at fault.
        """
        self.manifest.verify_chunk(index, data)
        with self._using_partial("writing a chunk"):
            self._require_file()
            descriptor = os.open(self._partial, os.O_WRONLY | os.O_CLOEXEC)
            try:
                before(Operation.CHUNK_WRITE)
                _write_all(descriptor, data, index * CHUNK_BYTES)
                after(Operation.CHUNK_WRITE)
            finally:
                os.close(descriptor)
        self._present.add(index)

    def read_chunks(self, index: int, count: int) -> bytes | None:
        """Consecutive chunks for a peer, verified again; None if one is missing or damaged, or the file has moved."""
        wanted = range(index, min(index + count, len(self.manifest.chunks)))
        if not wanted or not self._present.issuperset(wanted):
            return None
        with suppress(OSError, Rejection), self._partial.open("rb", buffering=0) as file:
            data = os.pread(file.fileno(), count * CHUNK_BYTES, index * CHUNK_BYTES)
            for position, chunk in enumerate(chunks_in(data), index):
                self.manifest.verify_chunk(position, chunk)
            return data
        return None

    def finish(self, *, is_durable: bool = True) -> None:
        """Move the blob, of which nothing may be missing, into the store; `is_durable` is as in `BlobStore.put`.

        A superseded download leaves the stored blob as it is.

        Raises:
            StorageError: the disk is full or at fault.
        """
        assert not self.missing(), f"chunks {self.missing()} of {self.blob.hex()} are missing"
        with self._using_partial("finishing a download"):
            if is_durable:
                sync_blob(self._partial)
            with self._file.lock:
                self._require_file()
                try:
                    publish(self._partial, self._target, is_durable=is_durable)
                finally:  # syncing the folder may fail after the rename
                    self._file.is_gone = not self._partial.exists()
            self._on_finished(self.blob, self.manifest)
        if self.is_superseded and is_durable:
            with disk_errors(self._target, "finishing a download"):
                sync_published(self._target)

    def _require_file(self) -> None:
        if self._file.is_gone:
            raise FileNotFoundError(ENOENT, os.strerror(ENOENT))

    @contextmanager
    def _using_partial(self, doing: str) -> Iterator[None]:
        """Translate disk errors. A missing partial file is not an error if the blob was stored meanwhile."""
        with disk_errors(self._partial, doing):
            try:
                yield
            except FileNotFoundError:
                if self._target.stat().st_size != self.manifest.size:
                    raise
                self.is_superseded = True
                self._present.update(range(len(self.manifest.chunks)))


@dataclass(frozen=True, slots=True)
class FileBytes:
    """An open file that can be sliced. Unlike with a memory map, a failing disk raises instead of killing."""

    _descriptor: int
    _size_bytes: int

    def __len__(self) -> int:
        return self._size_bytes

    def __getitem__(self, span: slice, /) -> bytes:
        start, end, _ = span.indices(self._size_bytes)
        return os.pread(self._descriptor, max(0, end - start), start)


def stage(paths: Iterable[Path], map_pieces: MapPieces = map) -> tuple[StagedBlob, ...]:
    """Hash finished files for `BlobStore.adopt`; hard links to one file are read once.

    Raises:
        Rejection: TOO_LARGE.
        StorageError: a file can't be read.
    """
    manifests: dict[Version, BlobManifest] = {}
    staged = []
    for path in paths:
        version = version_of(path)
        if version not in manifests:
            manifests[version] = _manifest_of_file(path, map_pieces)
        staged.append(StagedBlob(manifests[version].id, manifests[version], path))
    return tuple(staged)


def _manifest_of_file(path: Path, map_pieces: MapPieces) -> BlobManifest:
    with disk_errors(path, "reading a file for the blob store"), path.open("rb", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        if size > MAX_BLOB_BYTES:
            raise Rejection(Reason.TOO_LARGE, size=size, limit=MAX_BLOB_BYTES)

        def hashes(start: int) -> list[Hash]:
            offsets = range(start, min(size, start + COPY_BYTES), CHUNK_BYTES)
            return [leaf_hash(_read_all(file.fileno(), min(CHUNK_BYTES, size - at), at)) for at in offsets]

        return BlobManifest(size, tuple(chain.from_iterable(map_pieces(hashes, range(0, size, COPY_BYTES)))))


def _read_all(descriptor: int, size: int, offset: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (piece := os.pread(descriptor, size - len(data), offset + len(data))):
            raise OSError(EIO, "the file has shrunk while it was read")
        data += piece
    return data


def sync_published(target: Path) -> None:
    """Make a stored blob durable that `publish` may have renamed without waiting for the disk."""
    sync_files([target])
    sync_folder(target.parent.parent)


def version_of(path: Path) -> Version:
    """Identifies a file's content without reading it."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns


def sync_blob(path: Path) -> None:
    """Wait until a file's content is on the disk."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        before(Operation.BLOB_FSYNC)
        os.fsync(descriptor)
        after(Operation.BLOB_FSYNC)
    finally:
        os.close(descriptor)


def read_pieces(path: Path) -> Iterator[bytes]:
    """The content of somebody's file; its errors name that file, not the store."""
    with disk_errors(path, "reading a file for the blob store"), path.open("rb") as file:
        while piece := file.read(COPY_BYTES):
            yield piece


def chunks_in(data: bytes) -> list[memoryview]:
    """Views of the consecutive chunks in `data`. Empty data gives one empty chunk, which no manifest accepts."""
    return [memoryview(data)[start : start + CHUNK_BYTES] for start in range(0, max(1, len(data)), CHUNK_BYTES)]


def good_chunks(descriptor: int, manifest: BlobManifest) -> set[int]:
    """Indexes of the chunks in a partial file that are what the manifest says."""
    size = os.fstat(descriptor).st_size
    present = set()
    for index in range(-(-size // CHUNK_BYTES)):
        try:
            manifest.verify_chunk(index, os.pread(descriptor, CHUNK_BYTES, index * CHUNK_BYTES))
        except Rejection:
            continue
        present.add(index)
    return present


def _write_all(descriptor: int, data: bytes | memoryview, offset: int) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(descriptor, view, offset)
        view, offset = view[written:], offset + written


def publish(temporary: Path, target: Path, *, is_durable: bool = True) -> None:
    """Rename a complete file to its name; if it is synced and `is_durable`, both survive a power failure."""
    target.parent.mkdir(exist_ok=True)
    before(Operation.BLOB_RENAME)
    temporary.replace(target)
    if is_durable:
        sync_folder(target.parent)
        sync_folder(target.parent.parent)  # whoever made that folder may not have waited for the disk
    after(Operation.BLOB_RENAME)
