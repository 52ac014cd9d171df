"""The user's cache of embeddings, by which encoding happens once and resumes after an interruption.

Each encoder has one SQLite file, keyed by the digests of raw records. Embeddings reveal much of their records, so only
the owner can read the files. A cache that fails costs time, never the result.
"""

import hashlib
import logging
import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import EncoderSpec

CACHE_VARIABLE = "BFLNODE_EMBEDDINGS"

VERSION = 1
"""Part of the file names. Raise it when the same record and spec give another embedding."""

LOCK_TIMEOUT_S = 60
"""Another process holds the lock only while it writes one batch."""

_log = logging.getLogger(__name__)


def cache_folder() -> Path:
    """The folder of the cache; it need not exist."""
    default = Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache", "bflnode", "embeddings")
    return Path(os.environ.get(CACHE_VARIABLE) or default).expanduser()


def cache_size_bytes() -> int:
    """The size of all cached embeddings."""
    return sum(file.stat().st_size for file in _files())


def clear_cache() -> int:
    """Delete all cached embeddings, and return their size in bytes. Other files in the folder stay."""
    size_bytes = cache_size_bytes()
    for file in _files():
        file.unlink(missing_ok=True)
    return size_bytes


def _files() -> list[Path]:
    return list(cache_folder().glob(f"embeddings-{'[0-9a-f]' * 32}.sqlite*"))


class EmbeddingCache:
    """The cached embeddings of one encoder. Several processes may use it at once."""

    def __init__(self, spec: EncoderSpec) -> None:
        identity = f"{VERSION} {spec.digest} {spec.size} {spec.pooling} {spec.norm}"
        self._path = cache_folder() / f"embeddings-{hashlib.sha256(identity.encode()).hexdigest()[:32]}.sqlite"
        self._spec = spec
        self._database: sqlite3.Connection | None = None
        with self._disabled_on_failure():
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path.touch(mode=0o600)  # SQLite gives its journal the same permissions
            self._database = sqlite3.connect(self._path, timeout=LOCK_TIMEOUT_S)
            self._database.execute("CREATE TABLE IF NOT EXISTS embeddings (digest BLOB PRIMARY KEY, value BLOB)")

    def get(self, digest: bytes) -> NDArray[np.float32] | None:
        """A record's embedding as (dimension,); None if it is not cached or has the wrong size or length."""
        row = None
        if self._database is not None:
            with self._disabled_on_failure():
                row = self._database.execute("SELECT value FROM embeddings WHERE digest = ?", (digest,)).fetchone()
        if row is None or len(row[0]) != 4 * self._spec.dimension:
            return None
        embedding = np.frombuffer(row[0], dtype="<f4")
        return embedding if abs(np.linalg.norm(embedding) - self._spec.norm) < 1e-3 else None

    def put(self, digests: Sequence[bytes], embeddings: NDArray[np.float32]) -> None:
        """Store a batch in one transaction."""
        if self._database is not None:
            rows = zip(digests, (row.astype("<f4").tobytes() for row in embeddings), strict=True)
            with self._disabled_on_failure(), self._database:
                self._database.executemany("INSERT OR REPLACE INTO embeddings VALUES (?, ?)", rows)

    def close(self) -> None:
        """Close the file; later calls find and store nothing."""
        if self._database is not None:
            self._database.close()
            self._database = None

    @contextmanager
    def _disabled_on_failure(self) -> Iterator[None]:
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            self.close()
            _log.warning(
                "the embedding cache in %s cannot be used (%s), so encoding cannot resume: run `bflnode encoder "
                "clear-cache`, or set %s to a writable folder",
                *(self._path.parent, error, CACHE_VARIABLE),
            )
