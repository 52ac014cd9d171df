"""A dataset from the objects of a program: arrays, tuples and dicts of them, or a `Dataset`.

One array of floats or pixels with a class per sample becomes the usual `LabelledData`, which every model can train
on. Other data is stored sample by sample, in `LabelledData.trees`, for the user's own model.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.sample_trees import (
    NUMBER_KINDS,
    TARGET_NAMES,
    ArrayForm,
    ClassSlot,
    Row,
    encode_sample,
    is_tensor,
    record_array,
)
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, content_digest, numbered_classes

from .arrays import Classes, as_array, classification_data, fits_built_in, input_array, is_pandas, read_classes
from .options import split_off_tests
from .torch_datasets import declared_classes, read_dataset

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class MemoryData:
    """A program's data before it is stored.

    Attributes:
        count: the number of samples.
        sample: gives one by its index.
        inputs: the inputs of pairs (input, target), if built-in networks can take them.
        targets: None unless each sample has one value as its target.
        classes: None unless the targets are classes.
        columns: the names of the columns of its DataFrames.
    """

    count: int
    sample: Callable[[int], Any]
    inputs: NDArray[Any] | None
    targets: NDArray[Any] | None
    classes: Classes | None
    columns: tuple[str, ...] = ()

    def to_shard(self, seed: int) -> Shard:
        """With a seeded train/test split; raises `DatasetError`."""
        if self.inputs is None or self.targets is None or self.classes is None:
            return split_off_tests(_as_trees(self), seed)
        return split_off_tests(classification_data(self.inputs, self.targets, self.classes), seed)


def load_memory(data: Any, seed: int = 0) -> Shard:
    """Read and split one dataset; raises `DatasetError`."""
    return read_memory(data, seed).to_shard(seed)


def read_memory(data: Any, seed: int) -> MemoryData:
    """A tuple, a dict or a list of two holds columns; another list holds samples. Raises `DatasetError`."""
    if isinstance(data, list) and len(data) == 2:
        data = tuple(data)
    if isinstance(data, tuple | Mapping | np.ndarray) or is_tensor(data) or is_pandas(data, "Series"):
        return _read_columns(data)
    samples = read_dataset(data, seed)
    structure, key = _structure(samples[0]), _target_key(samples[0])
    for index, sample in enumerate(samples):
        if _target_key(sample) != key:
            raise DatasetError(f"sample {index} is {_structure(sample)}, but sample 0 is {structure}: make them alike")
    targets = None if key is None else _single_values(as_array([sample[key] for sample in samples]))
    classes, inputs = _classes(targets), None
    if classes is not None:
        names, count = declared_classes(data), len(classes.names)
        if classes.names == numbered_classes(count) and len(names) >= count:
            classes = replace(classes, names=names)
        if all(type(one) in (tuple, list) and len(one) == 2 and hasattr(one[0], "shape") for one in samples):
            inputs = _built_in_inputs(as_array([sample[0] for sample in samples]))
    return MemoryData(len(samples), samples.__getitem__, inputs, targets, classes)


def in_common_form(sites: Mapping[str, MemoryData]) -> dict[str, MemoryData]:
    """The sites' data, to be stored alike: a site's numeric targets may be whole, or its lengths equal, by chance."""
    parts = list(sites.values())
    for name, part in sites.items():
        own, first = _structure(part.sample(0)), _structure(parts[0].sample(0))
        if own != first:
            raise DatasetError(f"a sample of site {name} is {own}, and at earlier sites {first}: give all the same")
    if named := {name: part.columns for name, part in sites.items() if part.columns}:
        first_site, columns = next(iter(named.items()))
        for name in (name for name in named if named[name] != columns):
            _log.warning("sites %s and %s differ in their columns, which are matched by position", first_site, name)
    if any(part.classes is None for part in parts):
        parts = [replace(part, classes=None) for part in parts]
    elif any(part.inputs is None for part in parts):
        parts = [replace(part, inputs=None) for part in parts]
    return dict(zip(sites, parts, strict=True))


def _read_columns(data: Any) -> MemoryData:
    key, given = _target_key(data), list(_leaves(data))
    columns = _converted(data, key)
    shapes = [array.shape for array in _leaves(columns)]
    if len({shape[:1] for shape in shapes}) != 1 or shapes[0][:1] in ((), (0,)):
        raise DatasetError(
            f"the arrays have the shapes {', '.join(map(str, shapes[:10])) or '()'}: give one input, and one "
            "target or one class for each sample, along the first axis"
        )
    frames = [one for one in given if is_pandas(one, "DataFrame")]
    indices = [one.index for one in given if is_pandas(one, "DataFrame") or is_pandas(one, "Series")]
    if any(not index.equals(indices[0]) and index.isin(indices[0]).all() for index in indices):
        _log.warning("the pandas objects have their index in different orders, but rows are paired by position")
    targets = None if key is None else _single_values(columns[key])
    inputs = _built_in_inputs(columns[0]) if key == 1 else None
    names = tuple(str(name) for frame in frames for name in frame.columns)
    return MemoryData(shapes[0][0], lambda index: _row(columns, index), inputs, targets, _classes(targets), names)


def _leaves(columns: Any, *, is_root: bool = True) -> Iterator[Any]:
    if isinstance(columns, Mapping) or (is_root and isinstance(columns, tuple)):
        for inner in columns.values() if isinstance(columns, Mapping) else columns:
            yield from _leaves(inner, is_root=False)
    else:
        yield columns


def _converted(columns: Any, target: int | str | None) -> Any:
    """The same structure with arrays. An inner tuple is one column, as `zip(*samples)` gives it."""

    def convert(key: object, column: Any) -> Any:
        if isinstance(column, Mapping):
            return _converted(column, None)
        if any(base.__name__ == "Dataset" for base in type(column).__mro__):
            raise DatasetError("several datasets were given as one: give one Dataset, or one for each site in `sites`")
        return as_array(column) if key == target else input_array(column)

    if isinstance(columns, Mapping):
        return {key: convert(key, column) for key, column in columns.items()}
    return tuple(map(convert, range(len(columns)), columns)) if isinstance(columns, tuple) else as_array(columns)


def _row(columns: Any, index: int) -> Any:
    if isinstance(columns, dict):
        return {key: _row(column, index) for key, column in columns.items()}
    if isinstance(columns, tuple):
        return tuple(_row(column, index) for column in columns)
    cell = columns[index]
    if not isinstance(cell, np.ndarray | np.generic):
        return cell
    return Row(np.asarray(cell)) if cell.dtype.kind in NUMBER_KINDS else cell.tolist()


def _is_record(sample: Any) -> bool:
    """Whether a sample has positional fields. A list of plain values, such as token ids, is one field."""
    if isinstance(sample, list):
        return any(hasattr(item, "shape") or type(item) is not type(sample[0]) for item in sample)
    return isinstance(sample, tuple)


def _target_key(sample: Any) -> int | str | None:
    if isinstance(sample, Mapping):
        return next((name for name in TARGET_NAMES if name in sample), None)
    return len(sample) - 1 if _is_record(sample) and len(sample) > 1 else None


def _structure(sample: Any) -> str:
    if isinstance(sample, Mapping):
        return f"a dict of {', '.join(sorted(map(str, sample)))}"
    return f"a tuple of {len(sample)}" if _is_record(sample) else "a single value"


def _single_values(targets: Any) -> NDArray[Any] | None:
    return targets if isinstance(targets, np.ndarray) and targets.shape[1:] in ((), (1,)) else None


def _built_in_inputs(inputs: Any) -> NDArray[Any] | None:
    return inputs if isinstance(inputs, np.ndarray) and fits_built_in(inputs) else None


def _classes(targets: NDArray[Any] | None) -> Classes | None:
    """Values that never repeat are numbers or texts, not classes."""
    classes = None if targets is None else read_classes(targets)
    return None if classes is None or len(np.unique(classes.labels)) == len(classes.labels) > 0 else classes


def _as_trees(data: MemoryData) -> LabelledData:
    classes = data.classes or _one_class(data)
    records: list[bytes] = []
    for index in np.flatnonzero(classes.is_labelled).tolist():
        sample = data.sample(index)
        try:
            records.append(encode_sample(sample if data.classes is None else _with_class_slot(sample)))
        except ValueError as error:
            raise DatasetError(f"sample {index}: {error}") from error
    return LabelledData(
        np.empty((len(records), 1, 1, 0), np.float32),
        classes.labels,
        classes.names,
        digests=np.array([content_digest(record) for record in records], np.uint64),
        trees=record_array(records),
        form=ArrayForm(has_classes=data.classes is not None),
    )


def _one_class(data: MemoryData) -> Classes:
    is_labelled = np.ones(data.count, np.bool_)
    if data.targets is not None and data.targets.dtype.kind == "f":
        is_labelled = ~np.isnan(data.targets.reshape(-1))
    if missing := np.count_nonzero(~is_labelled):
        _log.warning("left out %d samples without a target", missing)
    return Classes(np.zeros(data.count - missing, np.int64), is_labelled, numbered_classes(1))


def _with_class_slot(sample: Any) -> Any:
    key = _target_key(sample)
    slot = ClassSlot(_zero_like(sample[key]))
    if isinstance(sample, Mapping):
        return {**sample, key: slot}
    items: Sequence[Any] = [*sample[:-1], slot]
    return getattr(sample, "_make", type(sample))(items)


def _zero_like(label: Any) -> Any:
    """Floats stay floats. Names, booleans and short integers become int64, as cross-entropy needs."""
    if isinstance(label, str | int | float):
        return 0.0 if isinstance(label, float) else 0
    values = label.values if isinstance(label, Row) else as_array(label)
    zero = np.zeros(values.shape, values.dtype if values.dtype.kind == "f" else np.int64)
    return zero if isinstance(label, np.ndarray | np.generic) else Row(zero)
