"""Compressed updates: a client's model as 8-bit differences from its base model.

    magic (8 bytes) | int64 tensors | statistics, float32 | scales, float32 | codes, int8

Each section is little endian and in the order of the tensor table. Integers and statistics are sent as they are: a
rounded difference could make a variance negative. Every other tensor is flattened and cut into blocks of
`BLOCK_ELEMENTS`, of which the last may be shorter. A block has one scale, and an element decodes to

    float32(base + float32(scale * code))

Both operations round to nearest even and are not fused, so all machines decode the same bits. Only decoding is part of
the protocol. `encode` rounds to the nearest code. No torch.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from .parts import LazyTensors, Part, elements, spans
from .weights import DType, InvalidWeights, Sliceable, Tensor, Tensors, TensorTable, WeightsFault, floats_between

MAGIC = b"bflint8\n"
"""As the header size of a model file this is far too large, so neither format can be read as the other."""

BLOCK_ELEMENTS = 256
"""Elements with a common scale. An outlier coarsens only its own block, and the scales add 1.6 % to the codes."""

LARGEST_CODE = 127

MAX_SCALE = 2.0**64
"""A difference stays below 2^71, which is less than half a unit in the last place of the largest float32 (2^103). So
a valid update decodes to finite values on every base model."""

MIN_SCALE = 2.0**-126
"""A subnormal scale would be imprecise, and would decode differently where a library flushes it to zero."""

_FLOAT = DType.F32.numpy

_MAX_DIFFERENCE = np.float32(LARGEST_CODE * MAX_SCALE)


@dataclass(frozen=True, slots=True)
class UpdateFormat:
    """The layout of the compressed updates of one model.

    Attributes:
        table: the model's tensors.
        exact: the offset of each tensor that is sent as it is.
        quantised: for each other tensor, the offsets of its scales and of its codes.
        sections: the offsets of the statistics, the scales and the codes.
        size_bytes: the size of an update.
    """

    table: TensorTable
    exact: dict[str, int]
    quantised: dict[str, tuple[int, int]]
    sections: tuple[int, int, int]
    size_bytes: int

    def check(self, data: Sliceable) -> None:
        """Check an update, which may be malicious. This needs no base model.

        Raises:
            InvalidWeights: with the rule that is broken.
        """
        if len(data) != self.size_bytes:
            fault = f"{len(data)} bytes, a compressed update of this model has {self.size_bytes}"
            raise InvalidWeights(WeightsFault.WRONG_SIZE, fault)
        if not is_compressed(data):
            raise InvalidWeights(WeightsFault.MALFORMED_HEADER, "it does not begin as a compressed update does")
        statistics, scales, codes = self.sections
        if not all(np.isfinite(piece).all() for piece in floats_between(data, statistics, scales)):
            raise InvalidWeights(WeightsFault.NOT_FINITE, "a statistic is a NaN or an infinity")
        if not all(map(_are_scales, floats_between(data, scales, codes))):
            raise InvalidWeights(WeightsFault.NOT_FINITE, "a scale is neither 0 nor between 2^-126 and 2^64")

    def is_zero(self, data: Sliceable) -> bool:
        """Whether a valid update has no difference to any weight, which amounts to a copy of the base model."""
        weights = [spec for spec in self.table.tensors if spec.name in self.quantised]
        pieces = (self.differences(data, spec.name, span) for spec in weights for span in spans(spec.elements))
        return bool(weights) and not any(piece.any() for piece in pieces)

    def differences(self, data: Sliceable, name: str, span: slice) -> NDArray[np.float32]:
        """`float32(scale * code)` for a range of a quantised tensor that has explicit bounds."""
        (scales_at, codes_at), first = self.quantised[name], span.start // BLOCK_ELEMENTS
        start, end = (scales_at + block * _FLOAT.itemsize for block in (first, _blocks(span.stop)))
        scales = np.frombuffer(data[start:end], _FLOAT)
        skipped, size = span.start - first * BLOCK_ELEMENTS, span.stop - span.start
        values = np.repeat(scales, BLOCK_ELEMENTS)[skipped : skipped + size]
        values *= np.frombuffer(data[codes_at + span.start : codes_at + span.stop], np.int8)
        return values


class DecodedModel(LazyTensors):
    """The model that an update stands for. Raises as `UpdateFormat.check`."""

    def __init__(self, layout: UpdateFormat, data: bytes | memoryview, base: Tensors) -> None:
        super().__init__(layout.table)
        self._layout, self._data, self._base = layout, memoryview(data), base
        layout.check(self._data)

    def elements(self, name: str, span: slice) -> Tensor:
        """Decode a range of a flattened tensor."""
        spec = self.specs[name]
        span = slice(*span.indices(spec.elements)[:2])
        if name in self._layout.exact:
            return np.frombuffer(self._data, spec.dtype.numpy, spec.elements, self._layout.exact[name])[span]
        values = self._layout.differences(self._data, name, span)
        values += elements(self._base, name, span)
        return values


def is_compressed(data: Sliceable) -> bool:
    """Whether a file claims to be a compressed update."""
    return data[: len(MAGIC)] == MAGIC


@lru_cache(maxsize=64)
def update_format(table: TensorTable, statistics: frozenset[str]) -> UpdateFormat:
    """The layout for a model with these tensors, of which `statistics` are not quantised."""
    floats = [spec for spec in table.tensors if spec.dtype is DType.F32]
    weights = [spec for spec in floats if spec.name not in statistics]
    starts, offsets, end = [], [], len(MAGIC)
    for sizes in (
        {spec.name: spec.size_bytes for spec in table.tensors if spec.dtype is DType.I64},
        {spec.name: spec.size_bytes for spec in floats if spec.name in statistics},
        {spec.name: _blocks(spec.elements) * _FLOAT.itemsize for spec in weights},
        {spec.name: spec.elements for spec in weights},
    ):
        starts.append(end)
        section = {}
        for name, size in sizes.items():
            section[name], end = end, end + size
        offsets.append(section)
    integers, measured, scales, codes = offsets
    quantised = {name: (scales[name], codes[name]) for name in codes}
    return UpdateFormat(table, integers | measured, quantised, (starts[1], starts[2], starts[3]), end)


def encode(layout: UpdateFormat, part: Part, trained: Tensors, base: Tensors) -> Iterator[tuple[int, memoryview]]:
    """The bytes of an update for one part of a trained model, each with its offset. `MAGIC` is in no part.

    Args:
        layout: the format of the task's updates.
        part: its ranges begin at the start of a block.
        trained: the part's tensors, after any privacy noise has been added.
        base: the whole model that the client received.

    Raises:
        InvalidWeights: `trained` has a NaN or an infinity.
    """
    for name, span in part.items():
        dtype = layout.table.tensors[layout.table.positions[name]].dtype.numpy
        values, first = np.ascontiguousarray(trained[name], dtype).reshape(-1), 0 if span is None else span.start
        if not np.isfinite(values).all():
            raise InvalidWeights(WeightsFault.NOT_FINITE, f"tensor {name} has a NaN or an infinity")
        if name in layout.exact:
            yield layout.exact[name] + first * dtype.itemsize, values.view(np.uint8).data
            continue
        assert first % BLOCK_ELEMENTS == 0, "a scale depends on its whole block"
        scales_at, codes_at = layout.quantised[name]
        for chunk in spans(len(values)):
            start, stop = first + chunk.start, first + chunk.stop
            scales, codes = _quantised(_difference(values[chunk], elements(base, name, slice(start, stop))))
            yield scales_at + _blocks(start) * _FLOAT.itemsize, scales.astype(_FLOAT).view(np.uint8).data
            yield codes_at + start, codes.view(np.uint8).data


def encoded(layout: UpdateFormat, trained: Tensors, base: Tensors) -> bytes:
    """The whole update of a trained model; raises as `encode`."""
    data = bytearray(layout.size_bytes)
    data[: len(MAGIC)] = MAGIC
    for offset, piece in encode(layout, dict.fromkeys(layout.table.positions), trained, base):
        data[offset : offset + len(piece)] = piece
    return bytes(data)


def _difference(trained: Tensor, base: Tensor) -> NDArray[np.float32]:
    with np.errstate(over="ignore"):  # from an absurd base model; `_quantised` clips
        return np.subtract(trained, base, dtype=np.float32)


def _quantised(values: NDArray[np.float32]) -> tuple[NDArray[np.float32], NDArray[np.int8]]:
    """The scales and codes of values that begin at the start of a block."""
    size, missing = len(values), -len(values) % BLOCK_ELEMENTS
    blocks = (np.pad(values, (0, missing)) if missing else values).reshape(-1, BLOCK_ELEMENTS)
    work = np.abs(blocks)
    largest = work.view(np.int32).max(axis=1).view(np.float32)  # magnitudes are ordered as their bits, which is faster
    if largest.max() > _MAX_DIFFERENCE:
        return _quantised(values.clip(-_MAX_DIFFERENCE, _MAX_DIFFERENCE))
    scales = largest / np.float32(LARGEST_CODE)
    is_used = scales >= MIN_SCALE
    np.divide(blocks, np.where(is_used, scales, np.float32(np.inf))[:, None], out=work)
    return scales * is_used, np.rint(work, out=work).reshape(-1)[:size].astype(np.int8)


def _are_scales(values: NDArray[np.float32]) -> bool:
    return bool(((values.view("<u4") == 0) | ((values >= MIN_SCALE) & (values <= MAX_SCALE))).all())


def _blocks(size: int) -> int:
    return -(-size // BLOCK_ELEMENTS)
