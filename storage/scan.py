"""Range scans of a LevelDB that raise when a record cannot be read. All iteration over the database goes through here.

LevelDB skips an unreadable block, and records the failure in the iterator's status. plyvel's `iterator` does not look
at that status when no further record follows, so its result can be silently incomplete. `raw_iterator` checks the
status after every step. Checksums are always verified, since the block cache would serve an unverified block to later
reads. Callers translate the errors with `leveldb_errors`.
"""

from collections.abc import Iterator
from typing import TypeAlias

import plyvel

Source: TypeAlias = "plyvel.DB | plyvel.Snapshot"


def scan_range(
    source: Source, start: bytes = b"", stop: bytes | None = None, *, fill_cache: bool = True
) -> Iterator[tuple[bytes, bytes]]:
    """The records with `start <= key < stop`, in ascending order."""
    with source.raw_iterator(verify_checksums=True, fill_cache=fill_cache) as cursor:
        cursor.seek(start)
        while cursor.valid():
            key = cursor.key()
            if stop is not None and key >= stop:
                return
            yield key, cursor.value()
            cursor.next()


def scan_prefix(source: Source, prefix: bytes, *, fill_cache: bool = True) -> Iterator[tuple[bytes, bytes]]:
    """The records whose key starts with the prefix, in ascending order."""
    stem = prefix.rstrip(b"\xff")
    stop = stem[:-1] + bytes([stem[-1] + 1]) if stem else None
    return scan_range(source, prefix, stop, fill_cache=fill_cache)


def scan_backwards(source: Source, first: bytes, last: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The records with `first <= key <= last`, in descending order."""
    with source.raw_iterator(verify_checksums=True) as cursor:
        cursor.seek(last)
        if not cursor.valid():
            cursor.seek_to_last()
        while cursor.valid() and (key := cursor.key()) >= first:
            if key <= last:
                yield key, cursor.value()
            cursor.prev()
