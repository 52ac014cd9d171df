"""The members of zip and tar archives, decompressed in bounded memory whatever their headers claim."""

import bz2
import copy
import gzip
import io
import lzma
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import IO, Any, cast

MAX_TAR_HEADER_SIZE = 2**20
"""Bytes of one member's headers: long names and extended attributes take a few thousand."""

_DECOMPRESSORS: dict[int, Callable[[], Any]] = {
    zipfile.ZIP_BZIP2: bz2.BZ2Decompressor,
    zipfile.ZIP_LZMA: partial(lzma.LZMADecompressor, lzma.FORMAT_ALONE),
}
"""For the compression methods whose output zipfile does not limit."""

_ZstdError: type[Exception] = zlib.error
with suppress(ImportError):  # a recipe's Python may be older than 3.14
    from compression import zstd

    _ZstdError = zstd.ZstdError
    _DECOMPRESSORS[zipfile.ZIP_ZSTANDARD] = zstd.ZstdDecompressor

ARCHIVE_FAILURES = (tarfile.TarError, zipfile.BadZipFile, zlib.error, lzma.LZMAError, _ZstdError)

_PIECE_SIZE = 2**16


@dataclass(frozen=True, slots=True)
class Member:
    """An entry of a folder or an archive.

    Attributes:
        name: its relative path; a folder's ends with a slash.
        size_bytes: once unpacked.
        read: returns up to so many bytes from the start, until the next member is taken; None unless a regular file.
    """

    name: str
    size_bytes: int
    read: Callable[[int], bytes] | None


class _MeteredStream:
    """A stream that reads only an allowed number of bytes, because tarfile loads extended headers of any size."""

    def __init__(self, stream: io.BufferedIOBase) -> None:
        self._stream = stream
        self.seek, self.tell, self.seekable = stream.seek, stream.tell, stream.seekable
        self.allowance = MAX_TAR_HEADER_SIZE

    def read(self, size: int) -> bytes:
        if not 0 <= size <= self.allowance:
            raise tarfile.ReadError(f"a header has more than {MAX_TAR_HEADER_SIZE} bytes")
        self.allowance -= size
        return self._stream.read(size)


def tar_members(file: io.BufferedReader) -> Iterator[Member]:
    """Iterate over a tar archive, plain or compressed. tarfile's own stream mode inflates each block without limit."""
    with _decompressed(file) as unpacked:
        stream = _MeteredStream(unpacked)
        with tarfile.open(fileobj=cast(IO[bytes], stream), mode="r:") as archive:
            while (member := archive.next()) is not None:
                if member.size < 0:
                    raise tarfile.ReadError("a member has a negative size")
                stream.allowance = member.size
                read = partial(_read_tar, archive, member) if member.isreg() else None
                yield Member(member.name + "/" * member.isdir(), member.size, read)
                stream.allowance = MAX_TAR_HEADER_SIZE
                archive.members.clear()  # type: ignore[attr-defined]  # tarfile's cache of all headers


def _decompressed(file: io.BufferedReader) -> io.BufferedIOBase:
    start = file.peek(10)
    if start.startswith(b"\x1f\x8b"):
        return gzip.GzipFile(fileobj=file)
    if start.startswith(b"BZh") and start[4:10] == b"1AY&SY":
        return bz2.BZ2File(file)
    return lzma.LZMAFile(file) if start.startswith((b"\xfd7zXZ", b"\x5d\0\0\x80")) else file


def _read_tar(archive: tarfile.TarFile, member: tarfile.TarInfo, size: int) -> bytes:
    reader = archive.extractfile(member)
    assert reader is not None, "extractfile gives a reader for every regular file"
    return reader.read(size)


def zip_members(archive: zipfile.ZipFile) -> Iterator[Member]:
    """Iterate over a zip archive. Old programs for Windows write backslashes, which become slashes."""
    for member in archive.infolist():
        yield Member(member.filename.replace("\\", "/"), member.file_size, partial(_read_zip, archive, member))


def _read_zip(archive: zipfile.ZipFile, member: zipfile.ZipInfo, size: int) -> bytes:
    if member.compress_type not in _DECOMPRESSORS:
        with archive.open(member) as file:
            return file.read(size)
    # Take the compressed bytes from zipfile, and limit the output here.
    stored = copy.copy(member)
    stored.compress_type, stored.file_size = zipfile.ZIP_STORED, member.compress_size
    del stored.CRC
    content = bytearray()
    with archive.open(stored) as file:
        decompressor = _DECOMPRESSORS[member.compress_type]()
        if member.compress_type == zipfile.ZIP_LZMA:
            # Zip has 4 bytes before the 5 of LZMA's properties; an .lzma file has the size, here unknown, after them.
            decompressor.decompress(file.read(9)[4:] + b"\xff" * 8)
        while len(content) < size and not decompressor.eof and (piece := file.read(_PIECE_SIZE)):
            content += decompressor.decompress(piece, size - len(content))
    if size == member.file_size and zlib.crc32(content) != member.CRC:
        raise zipfile.BadZipFile("Bad CRC-32")
    return bytes(content)
