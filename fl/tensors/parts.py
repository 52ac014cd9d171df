"""Works on a model one small part at a time, so that memory does not grow with the size or the number of models.

A part also fits into the processor's cache, which makes a chain of elementwise operations several times faster.
"""

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from .arithmetic import CHUNK_ELEMENTS
from .weights import DType, InvalidWeights, Tensor, Tensors, TensorTable, WeightsFault

Part: TypeAlias = Mapping[str, slice | None]
"""By tensor name, a range of the flattened tensor, or None for the whole tensor in its shape."""


class LazyTensors(Mapping[str, Tensor]):
    """Tensors that are computed whenever they are read."""

    def __init__(self, table: TensorTable) -> None:
        self.table = table
        self.specs = {spec.name: spec for spec in table.tensors}

    @abstractmethod
    def elements(self, name: str, span: slice) -> Tensor:
        """A range of a flattened tensor, without computing the rest."""

    def __getitem__(self, name: str) -> Tensor:
        return self.elements(name, slice(None)).reshape(self.specs[name].shape)

    def __contains__(self, name: object) -> bool:
        return name in self.specs

    def __iter__(self) -> Iterator[str]:
        return iter(self.specs)

    def __len__(self) -> int:
        return len(self.specs)


class ComputedModel(LazyTensors):
    """A model whose parts a function computes."""

    def __init__(self, table: TensorTable, compute: Callable[[Part], Tensors]) -> None:
        super().__init__(table)
        self._compute = compute

    def elements(self, name: str, span: slice) -> Tensor:
        """Compute a range of a flattened tensor."""
        return self._compute({name: span})[name]


def elements(model: Tensors, name: str, span: slice) -> Tensor:
    """A range of a flattened tensor."""
    return model.elements(name, span) if isinstance(model, LazyTensors) else model[name].reshape(-1)[span]


def wide_elements(models: Sequence[Tensors], name: str, span: slice) -> list[NDArray[np.float64]]:
    """A range of each model's flattened tensor as float64. A model that is listed several times is read once."""
    distinct = {id(model): model for model in models}
    ranges = {key: elements(model, name, span).astype(np.float64) for key, model in distinct.items()}
    return [ranges[id(model)] for model in models]


def sizes(model: Tensors, *, floats_only: bool = False) -> dict[str, int]:
    """The number of elements of a model's tensors, or of its float32 ones, in its order and without computing any."""
    if isinstance(model, LazyTensors):
        return {spec.name: spec.elements for spec in model.table.tensors if spec.dtype is DType.F32 or not floats_only}
    return {name: tensor.size for name, tensor in model.items() if tensor.dtype == np.float32 or not floats_only}


def shape_of(model: Tensors, name: str) -> tuple[int, ...]:
    """The shape of a tensor, without computing it."""
    return model.specs[name].shape if isinstance(model, LazyTensors) else model[name].shape


def spans(size: int) -> Iterator[slice]:
    """The chunks of a flattened tensor with `size` elements."""
    return (slice(start, min(size, start + CHUNK_ELEMENTS)) for start in range(0, size, CHUNK_ELEMENTS))


def parts(table: TensorTable) -> Iterator[Part]:
    """Parts that cover a table once. Small tensors share a part."""
    small: dict[str, None] = {}
    size = 0
    for spec in table.tensors:
        if spec.elements > CHUNK_ELEMENTS:
            yield from ({spec.name: span} for span in spans(spec.elements))
            continue
        if size + spec.elements > CHUNK_ELEMENTS:
            yield small
            small, size = {}, 0
        small[spec.name] = None
        size += spec.elements
    if small:
        yield small


def row_of(model: Tensors, names: Collection[str], row: int) -> Tensors:
    """One index of the first dimension of some tensors, without computing it."""
    if not isinstance(model, LazyTensors):
        return {name: np.asarray(tensor[row]) for name, tensor in model.items() if name in names}
    specs = {name: replace(model.specs[name], shape=model.specs[name].shape[1:]) for name in sorted(names)}

    def within(name: str, span: slice | None) -> Tensor:
        width = specs[name].elements
        start, stop, _ = (span or slice(None)).indices(width)
        return model.elements(name, slice(row * width + start, row * width + stop))

    table = TensorTable(tuple(specs.values()))
    return ComputedModel(table, lambda part: {name: within(name, span) for name, span in part.items()})


def rows_in(span: slice, width: int) -> Iterator[tuple[int, slice, slice]]:
    """The rows that a range of a flattened tensor touches, each with the overlap in the range and in the row."""
    for row in range(span.start // width, -(-span.stop // width)):
        start, stop = max(span.start, row * width), min(span.stop, (row + 1) * width)
        yield row, slice(start - span.start, stop - span.start), slice(start - row * width, stop - row * width)


def part_of(model: Tensors, part: Part) -> dict[str, Tensor]:
    """The tensors of a part; views where possible."""
    return {name: model[name] if span is None else elements(model, name, span) for name, span in part.items()}


def placed(table: TensorTable, part: Part, tensors: Tensors) -> Iterator[tuple[int, memoryview]]:
    """The canonical bytes of a part's tensors, each with its offset in the model file.

    Raises:
        InvalidWeights: a NaN or an infinity.
    """
    for name, span in part.items():
        dtype, _, offset = table.layout.places[table.positions[name]]
        values = np.ascontiguousarray(tensors[name], dtype).reshape(-1)
        if not np.isfinite(values).all():
            raise InvalidWeights(WeightsFault.NOT_FINITE, f"tensor {name} has a NaN or an infinity")
        yield offset + (0 if span is None else span.start * dtype.itemsize), values.view(np.uint8).data


def assemble(table: TensorTable, compute: Callable[[Part], Tensors]) -> memoryview:
    """The canonical bytes of a model that is computed part by part; raises as `placed`."""
    data = np.empty(table.layout.size_bytes, np.uint8).data  # unlike a bytearray, it gets huge pages
    data[: len(table.layout.prefix)] = table.layout.prefix
    for part in parts(table):
        for offset, piece in placed(table, part, compute(part)):
            data[offset : offset + len(piece)] = piece
    return data.toreadonly()
