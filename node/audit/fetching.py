"""The files of an audit on a node that does not have them all: a site that does not validate downloads no updates."""

from collections.abc import Callable
from pathlib import Path

from bflnode.consensus.codec.types import BlobId
from bflnode.storage.blob_store import BlobStore


class FetchingStore(BlobStore):
    """A read-only view of a node's blobs that fetches missing ones into a temporary store.

    The node's own store stays as it is, so an audit takes no room from a running task, and pruning removes none of the
    fetched files. `has` does not fetch.

    Args:
        own: the node's blobs.
        temporary: an empty store.
        fetch: asks peers for a blob, and puts it into `temporary` if one has it.
    """

    def __init__(self, own: BlobStore, temporary: BlobStore, fetch: Callable[[BlobId], object]) -> None:
        super().__init__(temporary.root, is_shared=True)
        self._own = own
        self._temporary = temporary
        self._fetch = fetch
        self._requested: set[BlobId] = set()

    def has(self, blob: BlobId) -> bool:
        """Whether the blob is available without a request."""
        return self._own.has(blob) or self._temporary.has(blob)

    def size(self, blob: BlobId) -> int:
        """As `BlobStore.size`."""
        return self._holder(blob).size(blob)

    def get(self, blob: BlobId) -> bytes:
        """As `BlobStore.get`."""
        return self._holder(blob).get(blob)

    def path(self, blob: BlobId) -> Path:
        """As `BlobStore.path`."""
        return self._holder(blob).path(blob)

    def release(self) -> None:
        """Delete the fetched files. Called after each block, this bounds the disk use of an audit."""
        while self._requested:
            blob = self._requested.pop()
            self._temporary.delete(blob)
            self._temporary.discard_download(blob)

    def _holder(self, blob: BlobId) -> BlobStore:
        if self._own.has(blob):
            return self._own
        if blob not in self._requested:
            self._requested.add(blob)
            self._fetch(blob)
        return self._temporary
