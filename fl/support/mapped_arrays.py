"""Large arrays of an .npz as memory-mapped files, so that training reads its batches from disk.

A stored dataset is compressed, so an array is first unpacked into a temporary file without a name. The kernel caches
as much of it as there is room for, and deletes it with the last reference, also after a crash. The arrays of
`save_mappable` are mapped where they are.
"""

import io
import os
import shutil
import struct
import zlib
from collections import deque
from collections.abc import Mapping
from math import prod
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any
from zipfile import BadZipFile, ZipFile, ZipInfo

import numpy as np
from numpy.typing import NDArray

MIN_MAPPED_BYTES = 32 * 2**20
"""Smaller arrays stay in memory: they are little beside PyTorch itself."""

_ALIGNMENT = 64
"""Bytes; the header of an .npy has a multiple of this size too."""

_PADDING = b"\x35\xd9"
"""The id of the zip extra field that aligns a member (0xD935, as in Android's zipalign)."""

_LOCAL_HEADER = struct.Struct("<26xHH")
"""A member's local header, which ends with the sizes of its name and its extra fields."""

_ZIP64_FIELD_BYTES = 20

_verified = deque[tuple[int, ...]](maxlen=256)
"""The members whose checksum this process has verified: a gigabyte takes half a second."""

_PIECE_BYTES = 2**20
"""Written at once: a piece is still in the CPU cache after its checksum."""


def save_mappable(file: IO[bytes], arrays: Mapping[str, NDArray[Any]]) -> None:
    """Write an uncompressed .npz with aligned members. Equal arrays give equal bytes. Never change it in place."""
    with ZipFile(file, "w") as archive:
        for key, array in arrays.items():
            info = ZipInfo(f"{key}.npy")
            start = file.tell() + _LOCAL_HEADER.size + len(info.filename) + _ZIP64_FIELD_BYTES + 4
            info.extra = _PADDING + struct.pack("<H", -start % _ALIGNMENT) + bytes(-start % _ALIGNMENT)
            with archive.open(info, "w", force_zip64=True) as member:
                whole = np.asarray(array, order="C")
                np.lib.format.write_array_header_1_0(member, np.lib.format.header_data_from_array_1_0(whole))
                content = whole.reshape(-1).view(np.uint8)
                for start in range(0, len(content), _PIECE_BYTES):
                    member.write(content[start : start + _PIECE_BYTES].data)


class Spool:
    """An array that is written in blocks of rows. A large one is in a temporary file without a name, not in memory."""

    def __init__(self, shape: tuple[int, ...], dtype: Any, folder: Path | None = None) -> None:
        """Without a folder, the array is in memory whatever its size."""
        self._shape, self._dtype = shape, dtype
        self._is_large = folder is not None and prod(shape) * np.dtype(dtype).itemsize >= MIN_MAPPED_BYTES
        self._file: IO[bytes] = TemporaryFile(dir=folder) if self._is_large else io.BytesIO()  # noqa: SIM115 - `array` closes it

    def append(self, rows: NDArray[Any]) -> None:
        """Write the next rows."""
        self._file.write(np.ascontiguousarray(rows, self._dtype).reshape(-1).data)

    def array(self) -> NDArray[Any]:
        """All rows, once they are written."""
        with self._file as file:
            file.seek(0)
            if self._is_large:
                return np.asarray(np.memmap(file, self._dtype, mode="c", shape=self._shape))
            return np.frombuffer(bytearray(file.read()), self._dtype).reshape(self._shape)


def _mapped_in_place(archive: ZipFile, info: ZipInfo) -> NDArray[Any] | None:
    with archive.open(info) as member:
        if np.lib.format.read_magic(member) != (1, 0):
            return None
        shape, is_fortran, dtype = np.lib.format.read_array_header_1_0(member)
        header_bytes = member.tell()
    if is_fortran or dtype.kind not in "uf" or archive.fp is None:
        return None
    archive.fp.seek(info.header_offset)
    start = info.header_offset + _LOCAL_HEADER.size + sum(_LOCAL_HEADER.unpack(archive.fp.read(_LOCAL_HEADER.size)))
    content = np.asarray(np.memmap(archive.fp, np.uint8, mode="c", offset=start, shape=(info.file_size,)))
    status = os.fstat(archive.fp.fileno())
    if (identity := (status.st_dev, status.st_ino, status.st_ctime_ns, start, info.CRC)) not in _verified:
        if _checksum(archive.fp, start, info.file_size) != info.CRC:
            raise BadZipFile(f"Bad CRC-32 for file {info.filename!r}")
        _verified.append(identity)
    return content[header_bytes:].view(dtype).reshape(shape)


def _checksum(file: IO[bytes], start: int, size_bytes: int) -> int:
    """The CRC-32 of a part of a file, read in pieces: through the mapping, all of it would become resident."""
    checksum, end = 0, start + size_bytes
    for offset in range(start, end, _PIECE_BYTES):
        checksum = zlib.crc32(os.pread(file.fileno(), min(_PIECE_BYTES, end - offset), offset), checksum)
    return checksum


def mapped_array(archive: ZipFile, name: str, folder: Path) -> NDArray[Any] | None:
    """A member of an .npz, copy-on-write; None if the caller should read it into memory.

    That is the case for a small or unusual array, and where the folder is read-only or full.
    """
    if name not in archive.namelist() or archive.getinfo(name).file_size < MIN_MAPPED_BYTES:
        return None
    try:
        if (info := archive.getinfo(name)).extra.count(_PADDING) and not info.compress_type:
            return _mapped_in_place(archive, info)
        with archive.open(name) as member, TemporaryFile(dir=folder) as file:
            # A full disk would stop the node's chain too.
            usage = shutil.disk_usage(folder)  # all 0 on a disk without a size limit
            is_tight = usage.free < 2 * archive.getinfo(name).file_size and usage.total > 0
            if is_tight or np.lib.format.read_magic(member) != (1, 0):
                return None
            shape, is_fortran, dtype = np.lib.format.read_array_header_1_0(member)
            if is_fortran or dtype.kind not in "uf":
                return None
            shutil.copyfileobj(member, file)
            file.flush()
            if file.tell() != prod(shape) * dtype.itemsize:
                return None
            return np.asarray(np.memmap(file, dtype, mode="c", shape=shape))
    except (OSError, SystemError):  # SystemError: Python's parser before 3.11.8, when two threads use it
        return None
