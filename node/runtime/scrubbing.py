"""Scrubbing: finds the damaged and missing files among those that a node keeps, and has the result fetcher repair them.

Each pass reads the metadata of all kept files, which shows deleted and rewritten ones. It then hashes a limited number
of bytes: first the files that have changed, and then those that were hashed longest ago, which finds bit rot.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from math import inf

import trio

from bflnode.consensus.codec.types import BlobId
from bflnode.node.models.kept_files import KeptFile, KeptFiles, missing_text
from bflnode.node.sync.result_fetcher import ResultFetcher
from bflnode.storage.blob_files import Version
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError, StorageError

from .health.findings import Cause, Finding

_log = logging.getLogger(__name__)

PAUSE_S = 60.0
"""Before each pass. A node that has just started needs its disk for catching up."""

REHASH_S = 7 * 24 * 3600.0
"""An unchanged file is hashed again after this time: bit rot is rare, and peers keep their copies for good."""

BYTES_PER_S = 8 * 2**20
"""The maximum read rate, a tenth of what a slow disk delivers."""

MAX_PASS_BYTES = 512 * 2**20
"""A pass starts no further file after so many bytes, about a minute, so that deleted files are noticed soon."""

MIN_FILE_BYTES = 64 * 2**10
"""The minimum size that a file is charged against the read rate, because it costs a seek."""


class Scrubber:
    """Checks the kept files of one node."""

    def __init__(self, kept: KeptFiles, blobs: BlobStore, fetcher: ResultFetcher) -> None:
        self._kept = kept
        self._blobs = blobs
        self._fetcher = fetcher
        self._hashed: dict[BlobId, tuple[Version, float]] = {}
        self._seen: set[BlobId] = set()
        self._read_bytes = 0
        self._lost: Sequence[KeptFile] = ()
        self._error: StorageError | None = None

    async def run(self) -> None:
        """Make one pass after another until cancelled."""
        while True:
            await trio.sleep(PAUSE_S)
            await self.scrub()

    async def scrub(self) -> None:
        """Make one pass. A failing disk is reported, and does not stop the node."""
        try:
            self._lost, error = await trio.to_thread.run_sync(self._find_lost, trio.current_time())
        except StorageError as failure:
            error = failure
        if error is not None and str(error) != str(self._error):
            _log.warning("a kept result could not be checked: %s", error)
        self._error = error
        neediest_last = sorted(self._lost, key=lambda one: -one.spare_bytes)  # tasks may share a file
        self._fetcher.repair({one.blob: one.spare_bytes for one in neediest_last})

    def findings(self, _is_owner: bool) -> Iterator[Finding]:
        """The warnings about files that the node cannot repair."""
        unavailable = self._fetcher.unavailable
        if lost := [one for one in self._lost if one.blob in unavailable and not self._blobs.has(one.blob)]:
            remedy = (
                "connect a node that published, validated or trained for the task, or copy the missing files from "
                "data/blobs of such a node or of a backup. If no copy is left, publish the task again"
            )
            text = f"{missing_text(lost)}, and no peer has sent it"
            yield Finding(Cause.RESULT_LOST, "this node", text, remedy, "the node keeps asking its peers")
        if self._error is not None:
            text = f"a kept result could not be checked: {self._error.path}: {self._error.cause}"
            remedy = "check the disk and the permissions; if you move a model's file away, the node fetches it again"
            yield Finding(Cause.RESULT_LOST, "this node", text, remedy)

    def _find_lost(self, now_s: float) -> tuple[list[KeptFile], StorageError | None]:
        """The files to fetch, and the last error in reading one. Runs in a thread."""
        files = self._kept.all(trio.from_thread.check_cancelled)
        versions = {one.blob: self._blobs.version(one.blob) for one in files}
        present = {blob: version for blob, version in versions.items() if version is not None}
        self._seen = self._seen.intersection(versions).union(present)
        self._hashed = {blob: known for blob, known in self._hashed.items() if blob in present}
        error, self._read_bytes = None, 0
        for blob in self._due(present, now_s):
            if self._read_bytes >= MAX_PASS_BYTES:
                break
            try:
                self._blobs.scrub(blob, self._pace)
                self._hashed[blob] = present[blob], now_s
            except MissingError as damage:
                if self._blobs.version(blob) is None:  # an empty file stays, and would be logged in every pass
                    _log.warning("%s: %s", damage.path, damage.cause)
                del present[blob]
            except StorageError as failure:
                error = failure
        absent = (one for one in files if one.blob not in present)
        return [one for one in absent if self._is_promised(one)], error

    def _is_promised(self, file: KeptFile) -> bool:
        return file.is_required or file.blob in self._seen or self._blobs.was_damaged(file.blob)

    def _due(self, present: Mapping[BlobId, Version], now_s: float) -> list[BlobId]:
        """The files to hash, the most urgent first."""

        def hashed_s(blob: BlobId) -> float:
            version, time_s = self._hashed.get(blob, (present[blob], now_s - REHASH_S))
            return time_s if version == present[blob] else -inf

        return sorted((blob for blob in present if hashed_s(blob) <= now_s - REHASH_S), key=hashed_s)

    def _pace(self, size_bytes: int) -> None:
        size_bytes = max(size_bytes, MIN_FILE_BYTES)
        self._read_bytes += size_bytes
        trio.from_thread.run(trio.sleep, size_bytes / BYTES_PER_S)
