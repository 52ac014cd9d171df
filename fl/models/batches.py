"""The one path from samples to a device: batching, loader workers, pinned memory and mixed precision.

A batch is a tree: a tensor, an object with a `to` method, or mappings, sequences and dataclasses of trees. The site's
settings come from `devices.current_batching`. Importing this imports torch.
"""

import copy
import dataclasses
from collections import UserDict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, MutableMapping, Sequence, Sized
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, TypeAlias, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.utils.rnn import PackedSequence

from bflnode.fl.data.sample_trees import is_graph
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.support.devices import current_batching
from bflnode.fl.support.loader_workers import read_by_workers

Tree: TypeAlias = Any

Indices: TypeAlias = NDArray[np.int64] | slice
"""The samples of one batch."""

MAX_KEPT_BYTES = 2**28
"""The decoded batches of a `RepeatedPass`: 445 colour images of 224 x 224 pixels."""

MAX_RESIDENT_SHARE = 1 / 8
"""The share of a GPU's free memory that training samples may take. The rest is left for activations."""


def load_batches(
    samples: Any, order: Iterable[Indices], device: torch.device, on_read: Callable[[Tree], Tree] | None = None
) -> Iterator[Tree]:
    """The batches of a pass, on the device.

    Args:
        samples: `LabelledData`, whose `batch` gives (inputs, targets), or inputs alone, which are indexed. Inputs that
            are one NumPy array go through `as_tensor`; all others keep their types. Loader workers read all but arrays.
        order: the indices of each batch. Workers start once per call and read ahead, so give all epochs at once.
        device: of the model.
        on_read: gets each batch of a user's `Dataset` on the CPU, in this process and in order, and returns it.
    """
    if not is_lazy(samples):
        arrays = _arrays(samples)
        for indices in order:
            batch = _streamed(arrays, device, indices)
            yield batch if isinstance(samples, LabelledData) else batch[0]
        return
    read, workers = partial(read_batch, samples), current_batching().loader_workers
    is_indexed = getattr(getattr(samples, "inputs", samples), "columns", None) is not None
    uses_workers = workers and not is_indexed and not (isinstance(order, Sized) and len(order) < 2)
    batches = read_by_workers(read, order, workers, pins=_pins(device)) if uses_workers else map(read, order)
    for batch in batches if on_read is None else map(on_read, batches):
        yield to_device(map_tensors(_pinned, batch) if _pins(device) else batch, device)


def training_batches(
    data: LabelledData, order: Iterable[NDArray[np.int64]], device: torch.device
) -> Generator[Tree, None, None]:
    """`load_batches` for several epochs, which selects samples on the device if they are arrays that fit there."""
    if not is_lazy(data):
        yield from map(sample_selector(_arrays(data), device), order)
    elif device.type != "cpu" and (arrays := _dataset_arrays(data, device)):
        yield from map(sample_selector(arrays, device), order)
    else:
        yield from load_batches(data, order, device)


def sample_selector(
    arrays: Sequence[NDArray[Any]], device: torch.device
) -> Callable[[NDArray[np.int64]], tuple[torch.Tensor, ...]]:
    """Make a function that takes indices of any shape, and gives those samples of (inputs, targets) on the device.

    The arrays go to a GPU once, with pixels as bytes. If they are too large for it, each batch is uploaded instead.
    """
    if device.type == "cpu" or not _fits(arrays, device):
        return partial(_streamed, arrays, device)
    resident = [torch.tensor(np.ascontiguousarray(array), device=device) for array in arrays]

    def select(indices: NDArray[np.int64]) -> tuple[torch.Tensor, ...]:
        chosen = upload(indices.ravel(), device)
        inputs, *targets = (one.index_select(0, chosen).view(indices.shape + one.shape[1:]) for one in resident)
        return _scaled(inputs), *targets

    return select


def upload(array: NDArray[Any], device: torch.device) -> torch.Tensor:
    """A writable array as a tensor on the device, without waiting for the device. On the CPU, they share memory."""
    tensor = torch.from_numpy(array)
    return _pinned(tensor).to(device, non_blocking=True) if _pins(device) else tensor.to(device)


def _arrays(samples: Any) -> tuple[NDArray[Any], ...]:
    """The inputs of samples that are not lazy, followed by their targets if they have any."""
    if not isinstance(samples, LabelledData):
        return (samples,)
    return samples.inputs, samples.labels if samples.targets is None else samples.targets


def _dataset_arrays(data: LabelledData, device: torch.device) -> tuple[NDArray[Any], ...] | None:
    """`_arrays` for a user's `TensorDataset` of inputs and targets that fits on the GPU; None for other datasets."""
    inputs: Any = data.inputs
    if not (getattr(inputs, "columns", None) and _fits(inputs.columns.arrays, device) and (pair := inputs.arrays())):
        return None
    return pair[0], data.labels if data.classes > 1 else pair[1]


def _fits(arrays: Sequence[NDArray[Any]], device: torch.device) -> bool:
    return sum(array.nbytes for array in arrays) <= MAX_RESIDENT_SHARE * torch.cuda.mem_get_info(device)[0]


def _streamed(arrays: Sequence[NDArray[Any]], device: torch.device, indices: Indices) -> tuple[torch.Tensor, ...]:
    """Copy a batch of `_arrays` to the device. Pixels travel as bytes, which are a quarter of their floats."""
    is_view = isinstance(indices, slice)  # a model may change its inputs in place
    inputs, *targets = (upload(np.array(array[indices], order="C", copy=is_view or None), device) for array in arrays)
    return _scaled(inputs), *targets


def _scaled(inputs: torch.Tensor) -> torch.Tensor:
    """`as_tensor` for inputs on any device."""
    if inputs.dtype == torch.uint8:
        return inputs.float().div_(255)
    return inputs if inputs.dtype == torch.int64 else inputs.float()


def _pins(device: torch.device) -> bool:
    return device.type == "cuda" and torch.cuda.device_count() > 0


def read_batch(samples: Any, indices: Indices) -> Tree:
    """One batch of `load_batches`, on the CPU."""
    if not isinstance(samples, LabelledData):
        return _as_inputs(samples[indices])
    inputs, targets = samples.batch(cast(NDArray[np.int64], indices))
    return _as_inputs(inputs), _as_targets(targets)


def is_lazy(samples: Any) -> bool:
    """Whether reading the samples runs a user's `Dataset`, which may decode files."""
    return not isinstance(samples.inputs if isinstance(samples, LabelledData) else samples, np.ndarray)


class RepeatedPass:
    """Batches that several passes need. The first ones are read only once, and keep their augmentation."""

    def __init__(self, samples: Any, order: Sequence[Indices], device: torch.device) -> None:
        self._samples, self._order, self._device = samples, order, device
        self._kept: list[Tree] = []
        self._room_bytes = MAX_KEPT_BYTES if is_lazy(samples) else 0

    def batches(self, count: int | None = None) -> Iterator[Tree]:
        """All batches or the first `count`, on the device. They are copies, because a model may change its inputs."""
        for batch in self._kept[:count]:
            yield to_device(cloned(batch), self._device)
        yield from load_batches(self._samples, self._order[len(self._kept) : count], self._device, self._keep)

    def _keep(self, batch: Tree) -> Tree:
        self._room_bytes -= _size_bytes(batch) or MAX_KEPT_BYTES
        if self._room_bytes > 0:
            self._kept.append(cloned(batch))
        return batch


def in_order(samples: int, size: int) -> list[NDArray[np.int64]]:
    """The indices of consecutive batches."""
    return [np.arange(start, min(start + size, samples)) for start in range(0, samples, size)]


def to_device(tree: Tree, device: torch.device) -> Tree:
    """The tree on a device. Only a copy to a GPU may be asynchronous: the CPU would read unfinished values."""

    def moved(part: Any) -> Any:
        if isinstance(part, torch.Tensor):
            return part.to(device, non_blocking=device.type == "cuda")
        own = copy.copy(part)  # its `to` may work in place, and return nothing
        result = own.to(device)
        return own if result is None else result

    return _mapped(moved, tree, _is_movable)


def map_tensors(function: Callable[[torch.Tensor], Any], tree: Tree) -> Tree:
    """A tree of the same types, with the function applied to each tensor. Other leaves stay."""
    return _mapped(function, tree, torch.is_tensor)


def cloned(tree: Tree) -> Tree:
    """A tree with copies of the tensors.

    torchvision's images, boxes and masks keep their class, by which a transform recognises them, only in the methods
    `clone`, `to`, `detach`, `requires_grad_` and `pin_memory`. `torch.clone`, `contiguous` and `float` lose it.
    """
    return map_tensors(lambda tensor: tensor.clone(), tree)


def _is_movable(part: Any) -> bool:
    """A dict's own `to`, such as that of Hugging Face's `BatchEncoding`, may skip nested values."""
    is_transparent = isinstance(part, dict | UserDict | PackedSequence | type) or is_graph(part)
    return not is_transparent and callable(getattr(part, "to", None))


def _mapped(function: Callable[[Any], Any], tree: Tree, is_leaf: Callable[[Any], bool]) -> Tree:
    if is_leaf(tree):
        return function(tree)
    inner = partial(_mapped, function, is_leaf=is_leaf)
    if is_graph(tree):
        graph = copy.copy(tree)
        for store in graph.stores:
            store.update({key: inner(value) for key, value in store.items()})
        return graph
    if isinstance(tree, PackedSequence):  # its batch sizes must stay on the CPU
        data, *indices = inner((tree.data, tree.sorted_indices, tree.unsorted_indices))
        return PackedSequence(data, tree.batch_sizes, *indices)
    if isinstance(tree, tuple | list):
        items = [inner(item) for item in tree]
        return type(tree)(*items) if hasattr(tree, "_fields") else type(tree)(items)
    if isinstance(tree, Mapping):
        mapping = copy.copy(tree) if isinstance(tree, MutableMapping) else {}
        for key, value in tree.items():
            mapping[key] = inner(value)
        return mapping
    if dataclasses.is_dataclass(tree) and not isinstance(tree, type):
        record = copy.copy(tree)
        for field in dataclasses.fields(tree):
            object.__setattr__(record, field.name, inner(getattr(tree, field.name)))
        return record
    return tree


def mixed_precision(device: torch.device) -> AbstractContextManager[object]:
    """The site's autocast, for a batch's loss. bfloat16 has float32's range, so it needs no scaler.

    Casts of weights are not cached, because a user's step may change the weights between two forward passes.
    """
    if current_batching().precision == "float32":
        return nullcontext()
    return torch.autocast(device.type, torch.bfloat16, cache_enabled=False)


def full_precision(tensor: torch.Tensor) -> torch.Tensor:
    """A 16-bit float as float32; any other tensor as it is."""
    return tensor.float() if tensor.dtype in (torch.bfloat16, torch.float16) else tensor


def as_tensor(inputs: NDArray[Any]) -> torch.Tensor:
    """Copy inputs as a model takes them: `samples.as_float`, but int64 values, such as token ids, stay."""
    return _scaled(torch.from_numpy(inputs.copy()))


def _size_bytes(tree: Tree) -> int:
    """0 if the tree has an object whose tensors cannot be counted or copied."""
    leaves = []

    def note(leaf: Any) -> Any:
        leaves.append(leaf)
        return leaf

    _mapped(note, tree, _is_movable)
    return sum(leaf.numel() * leaf.element_size() for leaf in leaves) if all(map(torch.is_tensor, leaves)) else 0


def _as_inputs(inputs: Tree) -> Tree:
    return as_tensor(inputs) if isinstance(inputs, np.ndarray) else inputs


def _as_targets(targets: Tree) -> Tree:
    return torch.from_numpy(targets) if isinstance(targets, np.ndarray) else targets


def _pinned(tensor: torch.Tensor) -> torch.Tensor:
    """An expanded tensor cannot be pinned as it is. A subclass stays; see `cloned`."""
    if not tensor.is_cpu or tensor.layout != torch.strided:
        return tensor
    return (tensor if tensor.is_contiguous() else tensor.clone(memory_format=torch.contiguous_format)).pin_memory()
