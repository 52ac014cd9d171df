"""A dataset from the objects of a program: arrays, tuples and dicts of them, or a `Dataset`.

One array of floats or pixels with a class per sample becomes the usual `LabelledData`, which every model can train
on. Other data is stored sample by sample, in `LabelledData.trees`, for the user's own model.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.class_labels import conflicting_columns, target_class_names, with_common_labels
from bflnode.fl.data.dataset_inputs import array_record, checked_indices, dataset_record, hugging_face_record
from bflnode.fl.data.sample_trees import (
    NUMBER_KINDS,
    TARGET_NAMES,
    ArrayForm,
    ClassSlot,
    LoaderForm,
    Row,
    encode_sample,
    is_graph,
    is_tensor,
    record_array,
)
from bflnode.fl.data.samples import MAX_CLASS_NAME, DatasetError, LabelledData, Shard, content_digest, numbered_classes
from bflnode.fl.models.architectures import MAX_CLASSES
from bflnode.fl.support.seeding import seeded

from .arrays import Classes, as_array, classification_data, fits_built_in, input_array, is_pandas, read_classes
from .hugging_face import HuggingFaceRows, plain_dataset, read_rows
from .memory_units import Units, columns_without_unit, samples_without_unit
from .options import split_off_tests
from .own_split import SPLIT_FORM, explicit_shard, own_split
from .torch_datasets import declared_classes, is_dataset, is_loader, read_dataset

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
        declared: the class names that a `Dataset` has for its labels.
        unit: the column that identifies a person, or empty.
        units: the hash of each sample's value in that column.
        train_count: the number of training samples, which come first; None if the program gave no test set.
        train_loader: the settings of the `DataLoader` in which the training data came, if any.
        test_loader: likewise for the test data.
        sampling_weights: each sample's weight in the training loader's sampler, if it has any.
        rows: None unless the samples are those of a Hugging Face `Dataset`, and are stored as one.
        label_names: the names of the Hugging Face `ClassLabel` that the targets come from, if any.
        input_record: how the program prepared the test samples, or all samples if it gave no test set.
    """

    count: int
    sample: Callable[[int], Any]
    inputs: NDArray[Any] | None
    targets: NDArray[Any] | None
    classes: Classes | None
    columns: tuple[str, ...] = ()
    declared: tuple[str, ...] = ()
    unit: str = ""
    units: Units | None = None
    train_count: int | None = None
    train_loader: LoaderForm | None = None
    test_loader: LoaderForm | None = None
    sampling_weights: NDArray[np.float64] | None = None
    rows: HuggingFaceRows | None = None
    label_names: tuple[str, ...] = ()
    input_record: InputRecord | None = None

    def to_shard(self, seed: int) -> Shard:
        """With the program's own train/test split, or else a seeded one; raises `DatasetError`."""
        classes = self.classes or _one_class(self)
        if self.inputs is None or self.targets is None or self.classes is None:
            data = _as_trees(self, classes)
        else:
            data = classification_data(self.inputs, self.targets, classes)
        kept = np.flatnonzero(classes.is_labelled)
        form = data.form or ArrayForm()
        if self.label_names and data.trees is not None and not form.class_label_names:
            form = replace(form, label_names=self.label_names)
        data = replace(
            data,
            form=replace(form, train_loader=self.train_loader, test_loader=self.test_loader, inputs=self.input_record),
            units=None if self.units is None else self.units[kept],
            sampling_weights=None if self.sampling_weights is None else self.sampling_weights[kept],
        )
        if self.train_count is None:
            return replace(split_off_tests(data, seed), unit=self.unit)
        train, test = np.flatnonzero(kept < self.train_count), np.flatnonzero(kept >= self.train_count)
        return replace(explicit_shard(data.take(train), data.take(test)), unit=self.unit)


def load_memory(data: Any, seed: int = 0, unit: str = "") -> Shard:
    """Read and split one dataset; raises `DatasetError`."""
    return read_memory(data, seed, unit).to_shard(seed)


def read_memory(data: Any, seed: int, unit: str = "") -> MemoryData:
    """One dataset, or the two of `own_split`. `unit` names the person's column. Raises `DatasetError`."""
    with seeded(seed):  # a transform may be random
        splits = with_common_labels(_splits(data), is_one_site=True)
        names = [one for part in splits.values() for one in target_class_names(part)]
    if len(set(names)) > 1:
        _log.warning(
            "the parts of the data have no class name in common, so classes are matched by position: if they are "
            "different classes, call align_labels_with_mapping with one mapping, before any format or transform"
        )
    found = _read_part(splits["train"], seed, unit)
    if "test" in splits:
        found = _joined(found, _read_part(splits["test"], seed, unit, "test"))
    found = replace(found, label_names=names[0] if names else ())
    classes = _classes(found.targets) if found.rows is None else _row_classes(found.targets)
    if classes is None:
        return found
    if classes.names == numbered_classes(len(classes.names)) and len(found.declared) >= len(classes.names):
        classes = replace(classes, names=found.declared)
    return replace(found, classes=classes)


def with_common_class_labels(sites: Mapping[str, Any], seed: int) -> dict[str, Any]:
    """The sites' data for `read_memory`, in which a Hugging Face class name has the same number everywhere."""
    parts: dict[tuple[str, str], Any] = {}
    for site, data in sites.items():
        with suppress(DatasetError):  # `read_memory` reports it
            parts |= {(site, split): part for split, part in _splits(data).items()}
    with seeded(seed):
        parts = with_common_labels(parts, is_one_site=False)
    for column in conflicting_columns(parts.values()):
        _log.warning(
            "the sites or splits number the classes of %r differently, and only a target is renumbered: if your code "
            "uses those numbers, call align_labels_with_mapping with one mapping, before any format or transform",
            column,
        )
    return {
        site: {split: parts[site, split] for split in ("train", "test")}
        if (site, "test") in parts
        else parts.get((site, "train"), data)
        for site, data in sites.items()
    }


def _splits(data: Any) -> dict[str, Any]:
    return dict(zip(("train", "test"), own_split(data) or (data,), strict=False))


def _read_loader(data: Any, seed: int, unit: str, split: str) -> MemoryData:
    """Each sample that the loader can draw, once: a repeated one would weaken differential privacy."""
    from bflnode.fl.data.user_loaders import UserLoader  # imports torch

    loader = UserLoader(data)
    form, weights = loader.stored_form()
    for note in loader.notes(split):
        _log.warning("%s", note)
    part = _read_dataset(loader.dataset, seed, unit)
    return replace(part, train_loader=form, test_loader=LoaderForm(form.batch_size), sampling_weights=weights)


def _read_part(data: Any, seed: int, unit: str, split: str = "train") -> MemoryData:
    """A tuple, a dict or a list of two columns holds columns; another list holds samples."""
    if is_loader(data):
        return _read_loader(data, seed, unit, split)
    if isinstance(data, list) and len(data) == 2 and not is_graph(data[0]):
        data = tuple(data)
    if is_pandas(data, "DataFrame"):
        raise DatasetError('name the target of the DataFrames with outcome="COLUMN", or give frame.to_numpy()')
    if not (isinstance(data, tuple | Mapping | np.ndarray) or is_tensor(data) or is_pandas(data, "Series")):
        return _read_dataset(data, seed, unit)
    if not unit:
        return _read_columns(data)
    columns, units = columns_without_unit(data, unit)
    part = _read_columns(columns)
    if len(units) != part.count:
        raise DatasetError(f"{unit!r} has {len(units)} values for {part.count} samples: give one for each")
    return replace(part, unit=unit, units=units)


def _read_dataset(dataset: Any, seed: int, unit: str) -> MemoryData:
    if (plain := plain_dataset(dataset)) is not None:
        return _read_hugging_face(plain, unit)
    samples, units = read_dataset(dataset, seed), None
    if unit:
        samples, units = samples_without_unit(samples, unit)
    record = dataset_record(dataset, {index: samples[index] for index in checked_indices(len(samples))})
    part = replace(_read_samples(samples), input_record=record)
    return replace(part, declared=() if part.targets is None else declared_classes(dataset), unit=unit, units=units)


def _read_hugging_face(dataset: Any, unit: str) -> MemoryData:
    rows, units = read_rows(dataset, unit)

    def sample(index: int) -> Any:
        row = dataset[index]
        return {name: one for name, one in row.items() if name != unit} if isinstance(row, Mapping) else row

    part = MemoryData(len(dataset), sample, None, rows.targets(), None, unit=unit, units=units, rows=rows)
    return replace(part, input_record=hugging_face_record())


def _read_samples(samples: Sequence[Any]) -> MemoryData:
    structure, key = _structure(samples[0]), _target_key(samples[0])
    for index, sample in enumerate(samples):
        if _target_key(sample) != key:
            raise DatasetError(f"sample {index} is {_structure(sample)}, but sample 0 is {structure}: make them alike")
    targets = None if key is None else _single_values(as_array([sample[key] for sample in samples]))
    are_pairs = all(type(one) in (tuple, list) and len(one) == 2 and hasattr(one[0], "shape") for one in samples)
    inputs = None
    if are_pairs and targets is not None:
        inputs = _built_in_inputs(as_array([sample[0] for sample in samples]))
    return MemoryData(len(samples), samples.__getitem__, inputs, targets, None)


def _joined(train: MemoryData, test: MemoryData) -> MemoryData:
    """Both halves as one, so that they get the same classes and the same stored form."""
    _require_alike(train, test)
    declared = (*train.declared, *(name for name in test.declared if name not in train.declared))
    inputs = targets = units = None
    if train.inputs is not None and test.inputs is not None and train.inputs.shape[1:] == test.inputs.shape[1:]:
        inputs = np.concatenate([train.inputs, test.inputs])
    if train.targets is not None and test.targets is not None:
        test_targets = _renumbered(test.targets, test.declared, declared)
        targets = np.concatenate([train.targets, test_targets.reshape(-1, *train.targets.shape[1:])])
    if train.units is not None and test.units is not None:
        units = np.concatenate([train.units, test.units])

    def sample(index: int) -> Any:
        return train.sample(index) if index < train.count else test.sample(index - train.count)

    rows = train.rows.followed_by(test.rows) if train.rows and test.rows else None
    joined = replace(train, count=train.count + test.count, sample=sample, inputs=inputs, targets=targets, rows=rows)
    if (weights := train.sampling_weights) is not None:
        joined = replace(joined, sampling_weights=np.concatenate([weights, np.ones(test.count)]))
    joined = replace(joined, test_loader=test.test_loader, input_record=test.input_record)
    return replace(joined, declared=declared, units=units, train_count=train.count)


def _require_alike(train: MemoryData, test: MemoryData) -> None:
    def traits(part: MemoryData) -> Iterator[str]:
        yield _structure(part.sample(0))
        if train.columns and test.columns:
            yield f"a row of {', '.join(part.columns)}"
        if train.inputs is not None and test.inputs is not None and part.inputs is not None:
            yield "uint8" if part.inputs.dtype == np.uint8 else "float"
            yield f"of shape {part.inputs.shape[1:]}" if part.inputs.ndim == 2 else f"of {part.inputs.ndim - 1} axes"
        if train.targets is not None and test.targets is not None and part.targets is not None:
            yield "labelled by name" if any(isinstance(one, str) for one in part.targets.flat) else "labelled by number"

    for trained, tested in zip(traits(train), traits(test), strict=True):
        if trained != tested:
            raise DatasetError(f"a training sample is {trained}, but a test sample is {tested}: make them alike")


def _renumbered(labels: NDArray[Any], own: tuple[str, ...], names: tuple[str, ...]) -> NDArray[Any]:
    """Labels that index `names` instead of `own`: an `ImageFolder` numbers only the classes that it finds."""
    if own == names[: len(own)] or not np.isin(labels, np.arange(len(own))).all():
        return labels
    return np.array([names.index(name) for name in own], labels.dtype)[labels.astype(np.int64)]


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
            f"target or one class for each sample, along the first axis. Your own split is {SPLIT_FORM}"
        )
    frames = [one for one in given if is_pandas(one, "DataFrame")]
    indices = [one.index for one in given if is_pandas(one, "DataFrame") or is_pandas(one, "Series")]
    if any(not index.equals(indices[0]) and index.isin(indices[0]).all() for index in indices):
        _log.warning("the pandas objects have their index in different orders, but rows are paired by position")
    targets = None if key is None else _single_values(columns[key])
    inputs = _built_in_inputs(columns[0]) if key == 1 else None
    names = tuple(str(name) for frame in frames for name in frame.columns)
    part = MemoryData(shapes[0][0], lambda index: _row(columns, index), inputs, targets, None, names)
    return replace(part, input_record=array_record([part.sample(index) for index in checked_indices(part.count)]))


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
        if is_dataset(column):
            raise DatasetError("several datasets were given as one: give one, (train, test), or one for each site")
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
        return len(set(map(type, sample))) > 1 or any(hasattr(item, "shape") for item in sample[:1])
    return isinstance(sample, tuple)


def _target_key(sample: Any) -> int | str | None:
    if isinstance(sample, Mapping):
        return next((name for name in TARGET_NAMES if name in sample), None)
    return len(sample) - 1 if _is_record(sample) and len(sample) > 1 else None


def _structure(sample: Any) -> str:
    if isinstance(sample, Mapping):
        return f"a dict of {', '.join(sorted(map(str, sample)))}"
    if is_graph(sample):
        return "a graph"
    return f"a tuple of {len(sample)}" if _is_record(sample) else "a single value"


def _single_values(targets: Any) -> NDArray[Any] | None:
    return targets if isinstance(targets, np.ndarray) and targets.shape[1:] in ((), (1,)) else None


def _built_in_inputs(inputs: Any) -> NDArray[Any] | None:
    return inputs if isinstance(inputs, np.ndarray) and fits_built_in(inputs) else None


def _classes(targets: NDArray[Any] | None) -> Classes | None:
    """Values that never repeat are numbers or texts, not classes."""
    classes = None if targets is None else read_classes(targets)
    return None if classes is None or len(np.unique(classes.labels)) == len(classes.labels) > 0 else classes


def _row_classes(targets: NDArray[Any] | None) -> Classes | None:
    """The rows keep their values. So texts that cannot all name a class, such as answers, are no classes."""
    if targets is not None and targets.dtype.kind not in "iuf":
        distinct = set(targets.ravel().tolist()) - {None}
        if len(distinct) > MAX_CLASSES or any(len(str(one)) > MAX_CLASS_NAME for one in distinct):
            return None
    try:
        return _classes(targets)
    except DatasetError:
        return None


def _as_trees(data: MemoryData, classes: Classes) -> LabelledData:
    has_classes = data.classes is not None
    if data.rows is None:
        records = _tree_records(data, classes)
        digests = np.array([content_digest(record) for record in records], np.uint64)
    else:
        records, digests = data.rows.records(has_classes=has_classes)
        records, digests = records[classes.is_labelled], digests[classes.is_labelled]
    return LabelledData(
        np.empty((len(records), 1, 1, 0), np.float32),
        classes.labels,
        classes.names,
        digests=digests,
        trees=records,
        form=ArrayForm(has_classes=has_classes, hugging_face=None if data.rows is None else data.rows.form),
    )


def _tree_records(data: MemoryData, classes: Classes) -> NDArray[np.object_]:
    records: list[bytes] = []
    for index in np.flatnonzero(classes.is_labelled).tolist():
        sample = data.sample(index)
        try:
            records.append(encode_sample(sample if data.classes is None else _with_class_slot(sample)))
        except ValueError as error:
            raise DatasetError(f"sample {index}: {error}") from error
    return record_array(records)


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
