"""The bytes of a table file, decompressed on the fly and within the size limits."""

import bz2
import gzip
import io
import lzma
import re
import shutil
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np

from bflnode.fl.support.anonymous_file import anonymous_file
from bflnode.fl.tables.values.table import UnreadableTable

from . import limits
from .formats import archive_files
from .records import shown

BLOCK_BYTES = 2**20
"""Bytes that are read at a time."""

_DAMAGE = (OSError, EOFError, ValueError, RuntimeError, zlib.error, lzma.LZMAError, zipfile.BadZipFile)
_WORKBOOK_MEMBER = re.compile(r"\[Content_Types\]\.xml|content\.xml|xl[/\\]workbook\.(?:xml|bin)", re.IGNORECASE)
_DECOMPRESSORS: dict[bytes, Callable[[Path], Any]] = {
    rb"\x1f\x8b": gzip.open,
    rb"BZh[1-9](?:1AY&SY|\x17rE8P)": bz2.open,
    rb"\xfd7zXZ\x00": lzma.open,
}


@dataclass(frozen=True, slots=True)
class Source:
    """A file's uncompressed content.

    Attributes:
        path: the file on disk.
        size_bytes: the uncompressed size.
        decompress: opens the content of a compressed file; None for other files.
    """

    path: Path
    size_bytes: int
    decompress: Callable[[], BinaryIO] | None = None

    def open(self) -> BinaryIO:
        """Open the content as a seekable stream."""
        return self.path.open("rb") if self.decompress is None else self.decompress()

    @contextmanager
    def on_disk(self) -> Iterator[Path]:
        """Provide an uncompressed file for random access; a temporary copy ends with the process."""
        if self.decompress is None:
            yield self.path
            return
        with anonymous_file() as path:
            with self.open() as file, path.open("wb") as copy:
                shutil.copyfileobj(file, copy)
            yield path

    def count_lines(self) -> int:
        """Count line ends; raise `UnreadableTable` as soon as there are too many, or a line is too long."""
        feeds = returns = length = 0
        with self.open() as file:
            while block := file.read(BLOCK_BYTES):
                feeds, returns = feeds + count_byte(block, b"\n"), returns + count_byte(block, b"\r")
                limits.check_shape(max(feeds, returns), 1, 1)
                ends = [end for mark in b"\n\r" for end in (block.find(mark), block.rfind(mark)) if end >= 0]
                if length + min(ends, default=len(block)) > limits.MAX_LINE_BYTES:
                    limit = f"{limits.MAX_LINE_BYTES >> 20} MiB"
                    raise UnreadableTable(f"has a line of more than {limit}, the limit: is this the right file?")
                length = len(block) - max(ends) - 1 if ends else length + len(block)
        return max(feeds, returns)


def count_byte(block: bytes, byte: bytes) -> int:
    """As `block.count(byte)`, but several times as fast."""
    return int(np.count_nonzero(np.frombuffer(block, np.uint8) == ord(byte)))


def open_source(path: Path) -> Source:
    """Detect compression by content, and verify a compressed file's size and checksum.

    Raises:
        OSError: the file cannot be opened.
        UnreadableTable: it is damaged, too large, or an archive that does not hold exactly one file.
    """
    stored = path.stat().st_size
    if not path.is_file():
        raise UnreadableTable("is not a regular file: save the table to a file first")
    with path.open("rb") as file:
        start = file.read(10)
    try:
        decompress = _decompressor(path, start)
        if decompress is None:
            limits.check_size(stored, stored)
            return Source(path, stored)
        size = 0
        with decompress() as content:
            while block := content.read(BLOCK_BYTES):
                size += len(block)
                limits.check_size(size, stored)
    except UnreadableTable:
        raise
    except _DAMAGE as error:
        raise UnreadableTable(f"cannot be decompressed ({error}): copy it again, or unpack it yourself") from error
    return Source(path, size, decompress)


def _decompressor(path: Path, start: bytes) -> Callable[[], BinaryIO] | None:
    for signature, decompress in _DECOMPRESSORS.items():
        if re.match(signature, start):
            return partial(decompress, path)
    if not start.startswith((b"PK\x03\x04", b"PK\x05\x06")):
        return None
    if path.suffix.lower() != ".zip" and not zipfile.is_zipfile(path):
        return None  # probably a truncated workbook
    with zipfile.ZipFile(path) as archive:
        if any(map(_WORKBOOK_MEMBER.fullmatch, archive.namelist())):
            return None
        names = archive_files(archive)
        if len(names) != 1:
            raise UnreadableTable(
                f"is a zip archive of {len(names)} files ({shown(names)}): unpack it and name one table"
            )
        if archive.getinfo(names[0]).flag_bits & 1:
            raise UnreadableTable("is a zip archive with a password: unpack it first")
        # zipfile decompresses other methods without a bound on memory.
        if archive.getinfo(names[0]).compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
            raise UnreadableTable("is a zip archive with a compression method other than Deflate: unpack it first")
    return partial(_open_member, path, names[0])


def _open_member(path: Path, name: str) -> BinaryIO:
    with zipfile.ZipFile(path) as archive:
        member: Any = archive.open(name)  # keeps the file open until it is closed itself
    return io.BufferedReader(member)
