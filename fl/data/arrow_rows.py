"""Stores each row of an Arrow table as one record, so that rows can be split, compared and deleted like other samples.

A record is a sequence of pieces, each after its size as a little-endian u32. Every column contributes, recursively:

    any type     the positions of its nulls within the row, and then for the other values:
    struct       the pieces of each field
    list         the lengths, and the pieces of the items
    text, bytes  the lengths, and the bytes
    other        the values

Equal rows give equal records. Arrow's own format for a slice does not: it is padded with the next rows' values, which
would keep parts of a withdrawn person. All steps work on whole columns.
"""

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

Bounds = NDArray[np.int64]
"""(rows + 1,) the index of each row's first value in an array, and the array's length."""

_SIZE = np.dtype("<u4")

_BYTES_TYPES = (pa.string(), pa.large_string(), pa.string_view(), pa.binary(), pa.large_binary(), pa.binary_view())


def is_storable(kind: Any) -> bool:
    """Whether columns of this Arrow type have records."""
    if isinstance(kind, pa.BaseExtensionType):
        return is_storable(kind.storage_type)
    if pa.types.is_struct(kind) or _is_list(kind):
        return all(is_storable(kind.field(index).type) for index in range(kind.num_fields))
    return not pa.types.is_nested(kind) and not pa.types.is_dictionary(kind)


def encode_rows(columns: Sequence[Any]) -> NDArray[np.object_]:
    """The records of one or more Arrow arrays of equal length. Records of further columns can be appended to them."""
    rows = np.arange(len(columns[0]) + 1)
    parts = []
    for values, bounds in chain.from_iterable(_pieces(column, rows) for column in columns):
        sizes = (np.diff(bounds) * values.itemsize).astype(_SIZE)
        parts += [_as_binary(sizes, rows), _as_binary(values, bounds)]
    joined = pc.binary_join_element_wise(*parts, pa.scalar(b"", pa.large_binary()))
    return np.asarray(joined.to_numpy(zero_copy_only=False))


def decode_rows(records: Sequence[bytes], kinds: Sequence[Any]) -> list[Any]:
    """The columns of these Arrow types; raises `ValueError` for records that do not have them."""
    reader = _Reader(records)
    try:
        columns = [_column(kind, reader, np.arange(len(records) + 1)) for kind in kinds]
        for column in columns:
            column.validate(full=True)
    except (IndexError, pa.ArrowException) as error:
        raise ValueError("a record is malformed") from error
    if not reader.is_done:
        raise ValueError("a record is longer than its columns")
    return columns


def _pieces(array: Any, bounds: Bounds) -> Iterator[tuple[NDArray[Any], Bounds]]:
    if isinstance(array.type, pa.BaseExtensionType):
        array = array.storage
    nulls = np.flatnonzero(array.is_null().to_numpy(zero_copy_only=False) if array.null_count else [])
    null_bounds = np.searchsorted(nulls, bounds)
    yield (nulls - np.repeat(bounds[:-1], np.diff(null_bounds))).astype(_SIZE), null_bounds
    if array.type in _BYTES_TYPES:
        array = array.cast(pa.large_binary())
    kind, array, bounds = array.type, array.drop_null(), bounds - null_bounds
    if pa.types.is_struct(kind):
        for field in array.flatten():
            yield from _pieces(field, bounds)
    elif _is_list(kind):
        lengths = pc.list_value_length(array).to_numpy().astype(_SIZE)
        yield lengths, bounds
        yield from _pieces(array.flatten(), _running(lengths)[bounds])
    elif kind in _BYTES_TYPES:
        yield (lengths := pc.binary_length(array).to_numpy().astype(_SIZE)), bounds
        yield _content(array), _running(lengths)[bounds]
    elif pa.types.is_boolean(kind):
        yield array.to_numpy(zero_copy_only=False), bounds
    elif not pa.types.is_null(kind):
        width = kind.byte_width
        values = np.frombuffer(array.buffers()[1] or b"", np.uint8)
        yield values[array.offset * width :][: len(array) * width], bounds * width


class _Reader:
    """Reads the next piece of all records at once."""

    def __init__(self, records: Sequence[bytes]) -> None:
        self._content = np.frombuffer(b"".join(records), np.uint8)
        bounds = _running(np.fromiter(map(len, records), np.int64, len(records)))
        self._places, self._ends = bounds[:-1], bounds[1:]

    @property
    def is_done(self) -> bool:
        return np.array_equal(self._places, self._ends)

    def piece(self, dtype: np.dtype[Any], expected: Bounds | None = None) -> tuple[NDArray[Any], Bounds]:
        sizes = self._content[self._places[:, None] + np.arange(_SIZE.itemsize)].view(_SIZE).ravel()
        starts = self._places + _SIZE.itemsize
        self._places, bounds = starts + sizes, _running(sizes // dtype.itemsize)
        if (self._places > self._ends).any() or (expected is not None and not np.array_equal(bounds, expected)):
            raise ValueError("a piece of a record has the wrong size")
        pieces_and_gaps = _as_binary(self._content, np.stack([starts, self._places], axis=1).ravel())
        return _content(pieces_and_gaps.take(np.arange(0, 2 * len(starts), 2))).view(dtype), bounds


def _column(kind: Any, reader: _Reader, bounds: Bounds) -> Any:
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, _column(kind.storage_type, reader, bounds))
    nulls, null_bounds = reader.piece(_SIZE)
    if pa.types.is_null(kind):
        return pa.nulls(int(bounds[-1]))
    array = _without_nulls(kind, reader, bounds - null_bounds)
    if len(nulls):
        is_null = np.zeros(bounds[-1], np.bool_)
        is_null[nulls + np.repeat(bounds[:-1], np.diff(null_bounds))] = True
        array = array.take(pa.array(np.cumsum(~is_null) - 1, mask=is_null))
    return array.cast(kind) if kind in _BYTES_TYPES else array


def _without_nulls(kind: Any, reader: _Reader, bounds: Bounds) -> Any:
    count = int(bounds[-1])
    if pa.types.is_struct(kind):
        fields = [_column(field.type, reader, bounds) for field in kind]
        return pa.Array.from_buffers(kind, count, [None], children=fields)
    if pa.types.is_boolean(kind):
        return pa.array(reader.piece(np.dtype(np.bool_), bounds)[0])
    if not _is_list(kind) and kind not in _BYTES_TYPES:
        values, _ = reader.piece(np.dtype(np.uint8), bounds * kind.byte_width)
        return pa.Array.from_buffers(kind, count, [None, pa.py_buffer(values)])
    offsets = _running(reader.piece(_SIZE, bounds)[0])
    if kind in _BYTES_TYPES:
        return _as_binary(reader.piece(np.dtype(np.uint8), offsets[bounds])[0], offsets)
    buffers: list[Any] = [None]
    if not pa.types.is_fixed_size_list(kind):
        buffers.append(pa.py_buffer(offsets.astype(np.int32) if pa.types.is_list(kind) else offsets))
    return pa.Array.from_buffers(kind, count, buffers, children=[_column(kind.value_type, reader, offsets[bounds])])


def _is_list(kind: Any) -> bool:
    return bool(pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind))


def _running(lengths: NDArray[Any]) -> Bounds:
    bounds = np.zeros(len(lengths) + 1, np.int64)
    np.cumsum(lengths, dtype=np.int64, out=bounds[1:])
    return bounds


def _as_binary(values: NDArray[Any], bounds: Bounds) -> Any:
    """The bytes between each two bounds, without a copy."""
    buffers = [None, pa.py_buffer(bounds * values.itemsize), pa.py_buffer(values)]
    return pa.Array.from_buffers(pa.large_binary(), len(bounds) - 1, buffers)


def _content(binary: Any) -> NDArray[np.uint8]:
    """The bytes of all values of a `large_binary` array, without a copy."""
    if not len(binary):
        return np.empty(0, np.uint8)
    _, offsets, content = binary.buffers()
    start, end = np.frombuffer(offsets, np.int64)[[binary.offset, binary.offset + len(binary)]]
    return np.frombuffer(content or b"", np.uint8)[start:end]
