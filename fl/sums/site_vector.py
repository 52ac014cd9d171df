"""A site's vector before it is sent: its private file, and the ring arithmetic of masks."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import BinaryIO

import numpy as np

from .engine import Statistic
from .ring import LIMIT, OutOfRangeError, Vector, Words, encode

PIECE_WORDS = 32_768
"""Masks are generated in pieces of 256 KiB, which stay in the CPU cache."""

MaskStream = Callable[[int, int], bytes]
"""A piece of a mask, given its index and its size in bytes."""

_ONE_ROW = (1).to_bytes(8, "little")


def serialize_statistic(statistic: Statistic) -> bytes:
    """The number of rows (8 bytes), then the values and any sensitivities as rows of little-endian float64.

    Values that will get noise are clamped, which cannot raise their sensitivity. Failing on them would show other
    members, without noise, whether a sum exceeds the limit.

    Raises:
        OutOfRangeError: the values would not fit into the ring.
    """
    if statistic.sensitivity is not None:
        statistic = Statistic(np.clip(statistic.values, -LIMIT / 2, LIMIT / 2), statistic.sensitivity)
    _require_range(statistic.values, 1.0)
    rows = [row for row in (statistic.values, statistic.sensitivity) if row is not None]
    return b"".join([len(rows).to_bytes(8, "little"), *(np.asarray(row, "<f8").tobytes() for row in rows)])


def parse_statistic(data: bytes, weight: float = 1.0) -> Statistic:
    """The inverse of `serialize_statistic`, times a weight; raises `ValueError` for a damaged file."""
    rows = np.frombuffer(data, "<f8", offset=8).reshape(int.from_bytes(data[:8], "little"), -1) * weight
    return Statistic(rows[0], rows[1] if len(rows) > 1 else None)


def serialize_update(pieces: Iterable[Vector], max_weight: float) -> Iterator[bytes]:
    """`serialize_statistic` for a model update, piece by piece; raises `OutOfRangeError`."""
    yield _ONE_ROW
    for values in pieces:
        _require_range(values, max_weight)
        yield np.asarray(values, "<f8").tobytes()


def _require_range(values: Vector, max_weight: float) -> None:
    if not np.abs(values).max(initial=0.0) * max_weight < LIMIT:
        raise OutOfRangeError("a value to be summed is too large or not finite: check input scales and learning rate")


def update_words(file: BinaryIO, weight: float) -> Iterator[Words]:
    """The encoded vector of a file from `serialize_update`, times a weight, in pieces for `with_masks`.

    Raises:
        ValueError: the file is damaged, or a value is out of range.
    """
    if file.read(len(_ONE_ROW)) != _ONE_ROW:
        raise ValueError("its file is damaged")
    while len(values := np.frombuffer(file.read(8 * PIECE_WORDS), "<f8") * weight) == PIECE_WORDS:
        yield encode(values)[:PIECE_WORDS]
    yield encode(values)


def with_masks(
    words: Iterable[Words], added: Sequence[MaskStream], subtracted: Sequence[MaskStream]
) -> Iterator[bytes]:
    """A vector plus some masks and minus others, modulo 2^64.

    The vector may come in several arrays, whose lengths, except for the last, are multiples of `PIECE_WORDS`.
    """
    pieces = (array[start : start + PIECE_WORDS] for array in words for start in range(0, len(array), PIECE_WORDS))
    for index, piece in enumerate(pieces):
        masked = piece.copy()
        for stream in added:
            masked += np.frombuffer(stream(index, piece.nbytes), "<u8")
        for stream in subtracted:
            masked -= np.frombuffer(stream(index, piece.nbytes), "<u8")
        yield masked.tobytes()
