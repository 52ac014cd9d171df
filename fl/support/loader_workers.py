"""Reads batches in forked worker processes, with the results of reading them here. Importing this imports torch.

A plain `DataLoader` differs in two ways. Its workers share the files that a dataset has opened, and so move each
other's read positions. And each tensor that they return holds a file descriptor for as long as it lives.
"""

import io
import logging
import pickle
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any

import torch
from torch.utils.data import DataLoader, Dataset

from .descriptors import readable_descriptors, unshare
from .devices import current_batching

_ALIGNMENT_BYTES = 16
"""The size of the widest element, complex128."""

_log = logging.getLogger(__name__)


def read_by_workers(read: Callable[[Any], Any], order: Iterable[Any], workers: int, *, pins: bool) -> Iterator[Any]:
    """`map(read, order)`, read ahead. Workers are forked, so the user's dataset need not be picklable.

    This process reads each batch on which a worker fails, for example for lack of the dataset's database connection.
    """
    try:
        inherited = readable_descriptors()
    except OSError as error:
        _warn_of_failure(type(error).__name__)
        yield from map(read, order)
        return
    start_worker = current_batching().start_worker

    def start(number: int) -> None:
        unshare(inherited)
        if start_worker is not None:
            start_worker(number)

    loader = DataLoader(
        _PackingReader(read),
        batch_size=None,
        sampler=order,
        num_workers=workers,
        collate_fn=lambda packed: packed,
        pin_memory=pins,
        worker_init_fn=start,
        multiprocessing_context="fork",
    )
    for received in loader:
        if isinstance(received, _Failure):
            batch = read(received.indices)
            _warn_of_failure(received.kind)
            yield batch
        else:
            yield received.unpacked() if isinstance(received, _PackedBatch) else received


@cache
def _warn_of_failure(kind: str) -> None:
    _log.warning(
        "loader workers fail on this dataset with %s, so the training process reads it: let each worker open its own "
        "connections, or set training.loader_workers = 0",
        kind,
    )


@dataclass(frozen=True, slots=True)
class _Failure:
    indices: Any
    kind: str


class _PackingReader(Dataset[Any]):
    def __init__(self, read: Callable[[Any], Any]) -> None:
        self._read = read

    def __getitem__(self, indices: Any) -> "_PackedBatch | _Failure":
        try:
            return _PackedBatch(self._read(indices))
        except Exception as error:  # noqa: BLE001 - the parent repeats the read, and raises the user's error itself
            return _Failure(indices, type(error).__name__)


class _PackedBatch:
    """A batch on its way to the parent, with all dense tensors in one block of shared memory."""

    def __init__(self, batch: Any) -> None:
        structure = io.BytesIO()
        pickler = _TensorCollector(structure)
        pickler.dump(batch)
        self._structure, self._layouts, size_bytes = structure.getvalue(), [], 0
        for tensor in pickler.tensors:
            strides = torch.empty_like(tensor, device="meta").stride()  # without the gaps of a view
            self._layouts.append(_Layout(size_bytes, tensor.dtype, tensor.shape, strides, tensor.requires_grad))
            size_bytes += -(-tensor.nbytes // _ALIGNMENT_BYTES) * _ALIGNMENT_BYTES
        self._block = torch.empty(size_bytes, dtype=torch.uint8, device="cpu")
        self._block.untyped_storage().share_memory_()
        for layout, tensor in zip(self._layouts, pickler.tensors, strict=True):
            layout.view(self._block).copy_(tensor.detach())

    def unpacked(self, *, pins: bool = False) -> Any:
        """The batch with copies of its tensors, which do not keep the block open."""
        tensors = []
        for layout in self._layouts:
            view = layout.view(self._block)
            tensors.append((view.pin_memory() if pins else view.clone()).requires_grad_(layout.requires_grad))
        return _TensorPlacer(self._structure, tensors).load()

    def pin_memory(self) -> Any:
        """A `DataLoader` calls this in a thread of its own."""
        return self.unpacked(pins=True)


@dataclass(frozen=True, slots=True)
class _Layout:
    offset_bytes: int
    dtype: torch.dtype
    shape: tuple[int, ...]
    strides: tuple[int, ...]
    requires_grad: bool

    def view(self, block: torch.Tensor) -> torch.Tensor:
        return block.view(self.dtype).as_strided(self.shape, self.strides, self.offset_bytes // self.dtype.itemsize)


class _TensorCollector(pickle.Pickler):
    """Writes a number in place of each dense tensor, in whatever object it is."""

    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL)
        self.tensors: list[torch.Tensor] = []

    def persistent_id(self, value: Any) -> int | None:
        if type(value) is not torch.Tensor or not _is_dense(value):
            return None
        self.tensors.append(value)
        return len(self.tensors) - 1

    def reducer_override(self, value: Any) -> Any:
        """Torch would write the whole storage of a subclass, such as MONAI's or torchvision's."""
        if not isinstance(value, torch.Tensor) or not _is_dense(value):
            return NotImplemented
        return _as_subclass, (value.as_subclass(torch.Tensor), type(value), vars(value))


class _TensorPlacer(pickle.Unpickler):
    """Reads only the output of this process's own workers."""

    def __init__(self, structure: bytes, tensors: list[torch.Tensor]) -> None:
        super().__init__(io.BytesIO(structure))
        self._tensors = tensors

    def persistent_load(self, number: int) -> torch.Tensor:
        return self._tensors[number]


def _is_dense(tensor: torch.Tensor) -> bool:
    is_strided = tensor.layout == torch.strided and not (tensor.is_nested or tensor.is_quantized)
    return is_strided and tensor.is_cpu and tensor.numel() > 0


def _as_subclass(tensor: torch.Tensor, kind: type[torch.Tensor], attributes: dict[str, Any]) -> torch.Tensor:
    result = tensor.as_subclass(kind)
    vars(result).update(attributes)
    return result
