"""Presents a user's `Dataset` as `LabelledData` whose inputs are read batch by batch. Importing this imports torch."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain, groupby, islice
from typing import Any, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import ConcatDataset, DataLoader, IterableDataset, StackDataset, Subset, TensorDataset

from bflnode.fl.data.class_matching import with_classes
from bflnode.fl.data.sample_trees import has_graph, is_graph
from bflnode.fl.data.samples import DatasetError, Inputs, LabelledData, Labels, numbered_classes
from bflnode.fl.data.user_loaders import BatchOrder, PooledOrder, UserLoader, as_given, default_batch
from bflnode.fl.models.batches import Tree, as_tensor, in_order, load_batches, map_tensors, read_batch, to_device
from bflnode.fl.models.own_batches import Arguments, BatchForm, tree_text
from bflnode.fl.models.own_hooks import USER_ERRORS
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork, without_added_axes

Pair = tuple[NDArray[Any], NDArray[Any]]
"""An input and its target, or a batch of each."""

_CHANGING_LABEL = "a sample's label changes between reads: keep it fixed, or define loss"


@dataclass(frozen=True, slots=True)
class Columns:
    """The arrays behind a plain `TensorDataset`, from which a batch is read by indexing.

    Attributes:
        arrays: one for each item of a sample. They share the memory of the user's tensors.
        rows: the row of each sample, if the dataset is a `Subset`.
    """

    arrays: tuple[NDArray[Any], ...]
    rows: NDArray[np.int64] | None = None

    def take(self, column: int, indices: slice | NDArray[np.int64]) -> NDArray[Any]:
        """One item of these samples. The result for a slice may be a view."""
        rows: Any = indices  # mypy takes over a minute to resolve NumPy's overloads for the union
        if self.rows is not None:
            rows = self.rows[rows]
        taken = self.arrays[column][rows]
        return np.ascontiguousarray(taken)


class LazyInputs:
    """A dataset's inputs, indexed like an array. Each access reads the samples again, with new augmentation.

    Attributes:
        shape: the number of samples, and for pairs the shape of the first input.
        dataset: the samples, by index.
        has_pairs: whether each sample is one input and one target, which bflnode converts and stacks as arrays. Any
            other sample is a tree that keeps its types, except that float64 becomes float32.
        has_graphs: whether a sample holds a graph of PyTorch Geometric.
        loader: the parts of the user's `DataLoader`, if the dataset came in one.
        order: draws the training batches; None if bflnode shuffles.
        labels: a classifier's, once they are collected.
    """

    def __init__(self, dataset: Any, form: BatchForm | None = None) -> None:
        self.loader = UserLoader(dataset) if isinstance(dataset, DataLoader) else None
        self.order: BatchOrder | None = self.loader
        if self.loader is not None:
            dataset, form = self.loader.dataset, _with_collate(form or BatchForm(), self.loader)
        if is_graph(dataset):
            raise OwnModelError("load_data returns one graph: return a list of graphs, such as [graph]")
        if isinstance(dataset, IterableDataset | Mapping) or not hasattr(dataset, "__len__"):
            raise OwnModelError(
                f"load_data returns a {type(dataset).__name__}: return a Dataset with a length and "
                "an index, or its DataLoader"
            )
        is_columns = isinstance(dataset, tuple) and len(dataset) > 0 and hasattr(dataset[0], "shape")
        if is_columns and (others := set(map(len, dataset)) - {len(dataset[0])}):
            raise OwnModelError(f"load_data returns {len(dataset[0])} inputs and {min(others)} labels: pair them")
        self.dataset = StackDataset(*dataset) if is_columns else dataset
        if not len(self.dataset):
            raise OwnModelError("load_data returns no samples: both splits need at least one")
        self.form, first = form or BatchForm(), self.dataset[0]
        self.has_pairs = _is_pair(first, self.form)
        self.has_graphs = has_graph(first)
        self.labels: Labels | None = None
        self.shape: tuple[int, ...] = (len(self.dataset), *(_pair(first, 0)[0].shape if self.has_pairs else ()))

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, indices: slice | NDArray[np.int64]) -> Tree:
        if self.has_pairs and self.columns:
            return _converted(self.columns.take(0, indices), "input")
        chosen = range(len(self))[indices] if isinstance(indices, slice) else indices.tolist()
        if self.has_pairs:
            return _stacked([self.pair(index)[0] for index in chosen])
        inputs, targets = self.form.split(self.collated(chosen))
        return inputs if self.labels is None else _aligned(inputs, targets, self.labels[indices])

    @cached_property
    def columns(self) -> Columns | None:
        """The dataset's arrays; None if its samples must be read one by one, which also names a non-finite input."""
        columns = _columns(self.dataset) if self.form.collate is None else None
        if columns is None or not self.has_pairs:
            return columns
        inputs = columns.arrays[0]
        limit = np.finfo(np.float32).max
        is_finite = inputs.dtype.kind != "f" or (-limit <= inputs.min(initial=0) and inputs.max(initial=0) <= limit)
        return columns if is_finite else None

    def arrays(self, indices: slice | NDArray[np.int64] = slice(None)) -> Pair | None:
        """The inputs and targets of these samples, typed as by `pair`; None unless they are pairs in `columns`."""
        if not (self.has_pairs and self.columns):
            return None
        return self[indices], _converted(self.columns.take(1, indices), "label")

    def sample(self, index: int) -> Any:
        """One sample as the dataset gives it."""
        return self.dataset[index]

    def pair(self, index: int) -> Pair:
        """One sample. Floats become float32, and integers int64, except uint8 inputs, which are pixels."""
        return _pair(self.dataset[index], index)

    def collated(self, indices: Sequence[int]) -> Tree:
        """The batch of these samples; raises `OwnModelError`."""
        if columns := self.columns:
            rows = np.asarray(indices, np.int64)
            return [_batch_tensor(torch.from_numpy(columns.take(at, rows))) for at in range(len(columns.arrays))]
        samples, collate = [self.dataset[index] for index in indices], self.form.collate
        try:
            batch = collate(samples) if collate else default_batch([_with_arrays(one) for one in samples])
        except USER_ERRORS as error:
            advice = "correct collate" if collate else "return tensors of one shape, or define collate(samples)"
            raise OwnModelError(f"the samples cannot be batched ({error}): {advice}") from error
        return map_tensors(_batch_tensor, batch)

    def target(self, index: int) -> NDArray[Any] | None:
        """One sample's target; None unless it is one tensor."""
        if self.has_pairs:
            return self.pair(index)[1]
        targets = self.form.split(self.collated([index]))[1]
        return _array(targets, "label", index) if isinstance(targets, torch.Tensor) else None


@dataclass(frozen=True, slots=True)
class LazyData(LabelledData):
    """Samples of any shape. With one class, `labels` are 0, and batches have the dataset's own targets."""

    def __post_init__(self) -> None:
        """Samples are checked as they are read."""

    @property
    def input_shape(self) -> Any:
        """The shape of the first input."""
        return self.inputs.shape[1:]

    def batch(self, indices: NDArray[np.int64]) -> tuple[Tree, Tree]:
        """Read each sample once, so that an input and its mask get the same augmentation.

        For the user's own step, the whole batch takes the place of the inputs.
        """
        samples = cast(LazyInputs, self.inputs)
        if not samples.has_pairs and self.classes > 1:
            return samples[indices], self.labels[indices]
        if not samples.has_pairs:
            batch = samples.collated(indices.tolist())
            return (batch, None) if samples.form.is_whole else samples.form.split(batch)
        if (arrays := samples.arrays(indices)) is not None:
            return arrays[0], arrays[1] if self.classes == 1 else self.labels[indices]
        inputs, targets = zip(*map(samples.pair, indices.tolist()), strict=True)
        if self.classes == 1:
            return _stacked(inputs), _stacked(targets)
        if not np.array_equal(np.concatenate(targets, axis=None), self.labels[indices]):
            raise OwnModelError(_CHANGING_LABEL)
        return _stacked(inputs), self.labels[indices]


def lazy_data(dataset: Any, network: OwnNetwork) -> LazyData:
    """The result of `load_data`. For a classifier, one pass collects the labels; raises `OwnModelError`."""
    if network.head is None:
        return unlabelled_data(dataset, network.hooks.form)
    inputs = LazyInputs(dataset, network.hooks.form)
    listed = listed_labels(inputs.dataset) if inputs.has_pairs else None
    inputs.labels = _labels(inputs, network.classes) if listed is None else listed
    _require_class(int(inputs.labels.max()), int(inputs.labels.argmax()), network.classes)
    return LazyData(cast(Inputs, inputs), inputs.labels, _numbered(network))


def unlabelled_data(dataset: Any, form: BatchForm) -> LazyData:
    """A dataset whose batches have its own targets."""
    inputs = LazyInputs(dataset, form)
    return LazyData(cast(Inputs, inputs), np.zeros(len(inputs), np.int64), numbered_classes(1))


def pooled_inputs(datasets: Sequence[Any], form: BatchForm) -> LazyInputs:
    """Several sites' results of `load_data` as one, whose samplers still draw the samples."""
    parts = [LazyInputs(dataset, form) for dataset in datasets]
    if len(parts) == 1:
        return parts[0]
    pooled = LazyInputs(ConcatDataset([part.dataset for part in parts]), parts[0].form)
    if all(loaders := [part.loader for part in parts]):
        pooled.order = PooledOrder(cast(list[UserLoader], loaders))
    return pooled


def user_loader(data: LabelledData, split: str) -> UserLoader | None:
    """The `DataLoader` of the "train" or "test" data, from `load_data` or from a notebook; None if there is none."""
    if isinstance(data.inputs, LazyInputs):
        return data.inputs.loader
    loader = as_given(range(len(data)), data, split)
    return UserLoader(loader) if isinstance(loader, DataLoader) else None


def batch_order(data: LabelledData) -> BatchOrder | None:
    """The user's source of batches for this training data; None if bflnode shuffles it."""
    return data.inputs.order if isinstance(data.inputs, LazyInputs) else user_loader(data, "train")


def _with_collate(form: BatchForm, loader: UserLoader) -> BatchForm:
    if form.collate is not None and loader.collate not in (None, form.collate):
        raise OwnModelError("the DataLoader has another collate_fn than the recipe's collate: remove one of them")
    return replace(form, collate=form.collate or loader.collate)


def listed_labels(dataset: Any) -> Labels | None:
    """The labels of torchvision's `ImageFolder`, without decoding its files; None for any other dataset."""
    if type(dataset) is Subset:
        labels = listed_labels(dataset.dataset)
        return None if labels is None else labels[np.asarray(dataset.indices)]
    if type(dataset).__module__ != "torchvision.datasets.folder" or dataset.target_transform is not None:
        return None
    return np.array([label for _, label in dataset.samples], np.int64)


def imported_data(data: LabelledData, network: OwnNetwork) -> LabelledData:
    """Imported samples with all of the network's classes, of which a site may lack some; raises `OwnModelError`."""
    if network.head is None:
        return _by_class_name(data, network.label_names)
    if data.targets is not None:
        raise OwnModelError("the dataset has a numeric target, not classes: define loss(outputs, targets)")
    if len(data):
        _require_class(int(data.labels.max()), int(data.labels.argmax()), network.classes)
    return replace(data, class_names=_numbered(network))


def as_dataset(data: LabelledData, sample_shape: tuple[int, ...] = ()) -> TensorDataset:
    """Imported samples as the model and its loss get them."""
    inputs, targets = data.batch(np.arange(len(data)))
    return TensorDataset(without_added_axes(as_tensor(inputs), sample_shape), torch.from_numpy(targets))


def first_input(data: LabelledData) -> bytes:
    """The values of the first sample's inputs, to compare reads."""
    inputs: Tree = data.inputs[:1]
    if isinstance(inputs, np.ndarray):
        return inputs.tobytes()
    tensors: list[torch.Tensor] = []

    def note(tensor: torch.Tensor) -> torch.Tensor:
        tensors.append(tensor)
        return tensor

    map_tensors(note, inputs)
    return b"".join(one.to_dense().double().numpy(force=True).tobytes() for one in tensors)


def composing_loader(data: LabelledData) -> UserLoader | None:
    """The data's loader, if the user's own batch sampler composes its batches."""
    loader = data.inputs.loader if isinstance(data.inputs, LazyInputs) else None
    return loader if loader is not None and loader.has_batch_sampler else None


def evaluation_batches(
    data: LabelledData, size: int, device: torch.device, *, is_mixed: bool = False
) -> Iterator[tuple[int, Tree]]:
    """All samples, as batches on the device with their sizes. Whole test images may differ in shape.

    They are in order, or with `is_mixed` in one fixed random order and in batches of nearly equal size.
    """
    order = in_order(len(data), size)
    if is_mixed:
        order = np.array_split(np.random.default_rng(0).permutation(len(data)), len(order))
        size = len(order[0])
    lazy = data.inputs if isinstance(data.inputs, LazyInputs) else None
    if lazy is None or lazy.columns or lazy.form.collate is not None or lazy.has_graphs:
        yield from zip(map(len, order), load_batches(data, order, device), strict=True)
        return
    singles = chain.from_iterable(load_batches(_Singles(data), order, torch.device("cpu")))
    for _, alike in groupby(singles, tree_text):
        while chosen := list(islice(alike, size)):
            yield len(chosen), to_device(_concatenated(chosen), device)


@dataclass(frozen=True, slots=True)
class _Singles:
    """Gives a batch of one for each index, so that a loader worker reads many at once."""

    data: LabelledData

    def __getitem__(self, indices: NDArray[np.int64]) -> list[Tree]:
        return [read_batch(self.data, index) for index in indices.reshape(-1, 1)]


def _columns(dataset: Any) -> Columns | None:
    """None unless the dataset only indexes numeric arrays in memory. A subclass may transform its samples."""
    if type(dataset) is Subset:
        if (whole := _columns(dataset.dataset)) is None:
            return None
        rows = np.asarray(dataset.indices, np.int64)
        return Columns(whole.arrays, rows if whole.rows is None else whole.rows[rows])
    if type(dataset) not in (TensorDataset, StackDataset):
        return None
    parts = dataset.tensors if type(dataset) is TensorDataset else dataset.datasets
    try:
        arrays: tuple[Any, ...] = tuple(part.numpy() if type(part) is torch.Tensor else part for part in parts)
    except (TypeError, RuntimeError):  # sparse, bfloat16, on a GPU, or with gradients
        return None
    return Columns(arrays) if all(type(part) is np.ndarray and part.dtype.kind in "biuf" for part in arrays) else None


def _batch_tensor(tensor: torch.Tensor) -> torch.Tensor:
    """Without float64, and without a graph into the dataset, which a loader worker could not send."""
    tensor = tensor.to(torch.float32) if tensor.dtype == torch.float64 else tensor  # `float` loses a subclass
    return tensor.detach().requires_grad_() if tensor.requires_grad else tensor


def _concatenated(batches: Sequence[Tree]) -> Tree:
    """Batches of the default `collate` as one."""
    first = batches[0]
    if isinstance(first, torch.Tensor):
        return torch.cat(list(batches))
    if isinstance(first, Arguments):
        return Arguments(*_concatenated([(one.positional, one.named) for one in batches]))
    if isinstance(first, Mapping):
        return cast(Any, type(first))({name: _concatenated([one[name] for one in batches]) for name in first})
    if not isinstance(first, tuple | list) or not first:
        return first
    if isinstance(first[0], str | bytes):
        return [text for one in batches for text in one]
    items = [_concatenated(parts) for parts in zip(*batches, strict=True)]
    return type(first)(*items) if hasattr(first, "_fields") else type(first)(items)


def _numbered(network: OwnNetwork) -> tuple[str, ...]:
    return tuple(map(str, range(network.classes)))


def _labels(inputs: LazyInputs, classes: int) -> Labels:
    if inputs.has_pairs and inputs.columns:
        targets = inputs.columns.take(1, slice(None))
        if targets.size == len(inputs) and np.isin(targets, np.arange(classes)).all():
            return targets.ravel().astype(np.int64)
    labels = np.empty(len(inputs), np.int64)
    for index in range(len(inputs)):
        label: NDArray[Any] | None
        if inputs.has_pairs:
            sample, label = inputs.pair(index)
            _require_same_shape(sample.shape, inputs.shape[1:])
        elif (label := inputs.target(index)) is None:
            raise OwnModelError(
                f"sample {index} has no class number: return (input, label) or a dict with `labels`, or define "
                "loss(outputs, targets) or step(model, batch)"
            )
        if label.size != 1 or label.item() % 1:
            raise OwnModelError(
                f"the label of sample {index} is {label.dtype} of shape {label.shape}: give one class number, or for "
                "other targets define loss(outputs, targets)"
            )
        _require_class(int(label.item()), index, classes)
        labels[index] = label.item()
    return labels


def _by_class_name(data: LabelledData, names: tuple[str, ...]) -> LabelledData:
    """Labels that index `names`. Those of a dataset without class names already do."""
    if not names or data.targets is not None or data.class_names == names:
        return data
    try:
        return with_classes(data, data.class_names, names)
    except DatasetError as error:
        if data.class_names == numbered_classes(data.classes):
            return data
        raise OwnModelError(str(error)) from None


def _as_items(sample: Any) -> Any:
    is_monai = isinstance(sample, Mapping) and {"image", "label"} <= sample.keys()
    return (sample["image"], sample["label"]) if is_monai else sample


def _is_pair(sample: Any, form: BatchForm) -> bool:
    if form.collate is not None or form.is_whole or form.forward.required > 1 or has_graph(sample):
        return False
    items = _as_items(sample)
    is_two = isinstance(items, tuple | list) and len(items) == 2
    return is_two and not any(isinstance(one, tuple | Mapping) for one in items)


def _pair(sample: Any, index: int) -> Pair:
    items = _as_items(sample)
    if not isinstance(items, tuple | list) or len(items) != 2:
        raise OwnModelError(f"sample {index} is a {type(sample).__name__}, not a pair: return (input, label)")
    return _array(items[0], "input", index), _array(items[1], "label", index)


def _with_arrays(sample: Any) -> Any:
    """A tokeniser's lists of numbers as arrays: torch would make a batch of each position."""

    def converted(part: Any) -> Any:
        is_numbers = isinstance(part, list) and part and isinstance(part[0], int | float)
        return np.array(part) if is_numbers or isinstance(part, np.ndarray) else _with_arrays(part)

    if isinstance(sample, Mapping):
        return {name: converted(part) for name, part in sample.items()}
    return tuple(map(converted, sample)) if type(sample) in (tuple, list) else sample


def _aligned(inputs: Tree, targets: torch.Tensor, labels: Labels) -> Tree:
    """Inputs whose outputs fit the labels. `collate` may sort a batch, as packed sequences need it."""
    found = targets.numpy(force=True).ravel()
    if np.array_equal(found, labels):
        return inputs
    if not np.array_equal(np.sort(found), np.sort(labels)):
        raise OwnModelError(_CHANGING_LABEL)
    rows = np.empty_like(labels)
    rows[np.argsort(labels, kind="stable")] = np.argsort(found, kind="stable")
    return replace(inputs if isinstance(inputs, Arguments) else Arguments((inputs,), {}), rows=torch.from_numpy(rows))


def _require_class(label: int, index: int, classes: int) -> None:
    if label == -1:
        raise OwnModelError(
            f"sample {index} has the label -1: if that means unlabelled, remove such samples, or define a "
            f"loss(outputs, targets) that ignores them; if it is a class, number the classes from 0 to {classes - 1}"
        )
    if not 0 <= label < classes:
        raise OwnModelError(
            f"sample {index} has the label {label}, but the head has {classes} outputs: number the classes from 0 to "
            f"{classes - 1}, or give the head one output per class"
        )


def _require_same_shape(shape: tuple[int, ...], first: tuple[int, ...]) -> None:
    if shape != first:
        raise OwnModelError(f"samples have the shapes {first} and {shape}: crop, pad or resize them, or define collate")


def _stacked(arrays: Sequence[NDArray[Any]]) -> NDArray[Any]:
    for array in arrays:
        _require_same_shape(array.shape, arrays[0].shape)
    return np.stack(arrays)


def _array(value: Any, part: str, index: int) -> NDArray[Any]:
    if isinstance(value, torch.Tensor):
        value = (value.float() if value.is_floating_point() else value).numpy(force=True)
    is_plain = isinstance(value, np.ndarray | np.generic | int | float | list)
    if not is_plain or (array := np.asarray(value)).dtype.kind not in "biuf":
        raise OwnModelError(f"the {part} of sample {index} is a {type(value).__name__}: convert it to one tensor")
    if part == "input" and array.dtype.kind == "f" and not np.isfinite(array).all():
        raise OwnModelError(f"the input of sample {index} has a NaN or an infinity: replace it in load_data")
    return _converted(array, part)


def _converted(array: NDArray[Any], part: str) -> NDArray[Any]:
    if part == "input" and array.dtype == np.uint8:
        return array
    return array.astype(np.float32 if array.dtype.kind == "f" else np.int64, copy=False)
