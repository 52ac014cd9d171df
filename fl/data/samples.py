"""Labelled samples in memory, and the shard file in which a node keeps its own.

Here belong the types every other module of the learning takes data in, their rules, and splitting by class.
Where data comes from is in `datasets`, how it is spread over clients in `partition`.
"""

import logging
import tokenize
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.archives import ARCHIVE_FAILURES
from bflnode.fl.support.bulk import short_hashes
from bflnode.fl.support.mapped_arrays import mapped_array, save_mappable

from .manifest import ANY_VERSION, FIRST_VERSION, NO_PREPROCESSING, ManifestError, Preprocessing, TaskManifest
from .sample_trees import ArrayForm, pack_records, unpack_records

Inputs = NDArray[np.float32] | NDArray[np.uint8]
"""(samples, channels, height, width); uint8 means 0 to 255 for what float32 has as 0 to 1."""

Labels = NDArray[np.int64]
"""(samples,), each 0 or more and below the number of classes."""

MAX_ARRAY_SIZE = 2**34
"""Bytes of one array once unpacked, 16 GiB: ImageNet at 64x64 in uint8. A small file can hold zeros for far more."""

MAX_SHOWN = 200
"""Characters that an error repeats of what a library says about a damaged file: it quotes the damage."""

MAX_CLASS_NAME = 100
"""Characters: names are for people, ImageNet's longest has 121 with all its synonyms."""


MAX_UNSCALED = 16.0
"""Floats up to this are taken as they are: scikit-learn's digits go from 0 to 16, standardised images not so far."""

EXPLICIT_SPLIT = b"explicit"
"""`Shard.split` of data whose own files say which records are test data."""

_SHARD_ARRAYS = ("x_train", "y_train", "x_test", "y_test", "class_names")
"""The arrays of every shard file, in the order in which they are written."""

_STACKED_FIELDS = (
    *("targets", "exact", "text_flags", "changes", "person_keys", "row_keys"),
    *("trees", "sampling_weights", "mapped_cells"),
)

_RECORD_FIELDS = ("units", "digests", *_STACKED_FIELDS)
"""Optional arrays of `LabelledData` with one entry per record; a shard file has them as NAME_train and NAME_test."""

EXACT_TARGET, EXACT_TIME = -2, -1
"""The columns of `LabelledData.exact` that follow the schema's input columns."""

MAX_TARGET = 2.0**64
"""Largest magnitude in `LabelledData.targets`: sums of their squares stay finite in float64."""

PREPROCESSING_KEY = "preprocessing_manifest"
"""The array of a shard file that holds `Shard.preprocessing`."""

_VERSION_KEY = "input_version"
"""The array of a shard file that holds `Preprocessing.version`, as one byte."""

_FORM_KEY = "array_form"

FOLDER_KEY = "recipe_folder"
"""The only array in the file of a `folder_dataset.FolderDataset`."""

_UNUSUAL_RANGE = "%s goes up to %g: divide it by its highest possible value, models expect 0 to 1"

_MIXED_RANGES = (
    "%s: %s sample is divided by 255, but %d of %d would be scaled differently in a file of their own: give uint8 or "
    "floats from 0 to 1, or set `intensity = [low, high]` in the task"
)

_NO_COMMON_SCALE = (
    "%s: %d of %d samples would be scaled differently in a file of their own, because floats up to 255 are divided by "
    "255 if some exceed 16: give uint8, or floats from 0 to 1, or `model predict --intensity 0 255`; for a model of "
    "unscaled features, pass a tensor to the module from `bflnode.load_model`"
)

_log = logging.getLogger(__name__)


class DatasetError(ValueError):
    """Data that can't be read or used; the message names the path, what is wrong and what to do."""


@dataclass(frozen=True, slots=True)
class LabelledData:
    """Samples with labels.

    Attributes:
        inputs: (samples, channels, height, width) float32, finite, or uint8.
        labels: (samples,) int64, 0 to classes - 1.
        class_names: one name a class.
        units: (samples,) uint64, a hash of each row's unit identifier, such as a patient number. Rows of one unit are
            split and clipped together. None if each row is its own unit.
        digests: (samples,) uint64, the `content_digest` of each record before preprocessing; None if unknown. An
            embedding cannot identify its record: it depends on the encoder, and in its last bits on the batch.
        targets: (samples,) float32, a numeric target in its original unit; there is one class then. Otherwise None.
        exact: (samples, schema columns + 2) float64, a table's unclipped values in the schema's units: each column's
            number or level index, the target's label or number, and the survival time. Missing values are NaN.
            None for other data, for tables stored without it, and after `load_shard(exact=False)`.
        text_flags: (samples,) uint8, whether each text was truncated or unreadable; see `text_flags`. None for other
            data, and for texts that 0.3.0 stored.
        changes: (samples, schema columns + 3) uint8, what the import did to each value of `exact`, and whether the
            row's person has other rows; see `tables.checks.changes`. None without `exact`, and for tables stored by
            0.3.0.
        person_keys: (samples,) uint64, each row's person in a registered table or a view; see `tables.views.keys`.
        row_keys: (samples,) uint64, likewise for the row itself. Both are None for other data.
        trees: (samples,) bytes, the `sample_trees` records of data that only an own model takes. `inputs` has the
            width 0 then. Otherwise None. The rows of a Hugging Face `Dataset` have the records of `arrow_rows`.
        sampling_weights: (samples,) float64, those of a program's `WeightedRandomSampler`; otherwise None.
        mapped_cells: (samples, mapped columns) uint32, the entries of the column mapping that quote a table's row, or
            0; see `tables.checks.mapped_cells`. None if there are none, and for tables stored before 0.9.0.
        form: how a program gave the data; None for data from files.
    """

    inputs: Inputs
    labels: Labels
    class_names: tuple[str, ...]
    units: NDArray[np.uint64] | None = field(default=None, kw_only=True)
    digests: NDArray[np.uint64] | None = field(default=None, kw_only=True)
    targets: NDArray[np.float32] | None = field(default=None, kw_only=True)
    exact: NDArray[np.float64] | None = field(default=None, kw_only=True)
    text_flags: NDArray[np.uint8] | None = field(default=None, kw_only=True)
    changes: NDArray[np.uint8] | None = field(default=None, kw_only=True)
    person_keys: NDArray[np.uint64] | None = field(default=None, kw_only=True)
    row_keys: NDArray[np.uint64] | None = field(default=None, kw_only=True)
    trees: NDArray[np.object_] | None = field(default=None, kw_only=True)
    sampling_weights: NDArray[np.float64] | None = field(default=None, kw_only=True)
    form: ArrayForm | None = field(default=None, kw_only=True)
    mapped_cells: NDArray[np.uint32] | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        if self.inputs.ndim != 4 or self.inputs.dtype not in (np.float32, np.uint8):
            raise DatasetError(
                f"inputs are {self.inputs.dtype} of shape {self.inputs.shape}: "
                "give uint8 or float32 of shape (samples, channels, height, width)"
            )
        if self.labels.dtype != np.int64 or self.labels.shape != self.inputs.shape[:1]:
            raise DatasetError(
                f"labels are {self.labels.dtype} of shape {self.labels.shape} for {len(self.inputs)} samples: give "
                "one int64 per sample"
            )
        for name in ("units", "digests", "person_keys", "row_keys"):
            hashes = getattr(self, name)
            if hashes is not None and (hashes.dtype != np.uint64 or hashes.shape != self.labels.shape):
                raise DatasetError(
                    f"{name} are {hashes.dtype} of shape {hashes.shape} for {len(self.inputs)} samples: "
                    "give one uint64 per sample"
                )
        if (targets := self.targets) is not None and not (
            (targets.dtype, targets.shape, self.classes) == (np.dtype(np.float32), self.labels.shape, 1)
            and (np.abs(targets) <= MAX_TARGET).all()
        ):
            raise DatasetError("invalid numeric targets: give one float32 within ±2^64 per sample, and one class name")
        if (exact := self.exact) is not None and (exact.dtype != np.float64 or exact.shape[:-1] != self.labels.shape):
            raise DatasetError(f"exact is {exact.dtype} of shape {exact.shape}: give one row of float64 per sample")
        if (codes := self.changes) is not None and (codes.dtype != np.uint8 or codes.shape[:-1] != self.labels.shape):
            raise DatasetError(f"changes is {codes.dtype} of shape {codes.shape}: give one row of uint8 per sample")
        if (cells := self.mapped_cells) is not None and cells.shape[:-1] != self.labels.shape:
            raise DatasetError(f"mapped_cells has the shape {cells.shape}: give one row per sample")
        if (flags := self.text_flags) is not None and (flags.dtype != np.uint8 or flags.shape != self.labels.shape):
            raise DatasetError(f"text_flags are {flags.dtype} of shape {flags.shape}: give one uint8 per sample")
        if (weights := self.sampling_weights) is not None and not (
            weights.shape == self.labels.shape and weights.dtype == np.float64 and np.isfinite(weights).all()
        ):
            raise DatasetError("invalid sampling weights: give one finite float64 per sample")
        if not self.class_names or any(not name or len(name) > MAX_CLASS_NAME for name in self.class_names):
            raise DatasetError(f"class names must have 1 to {MAX_CLASS_NAME} characters, got {self.class_names[:5]}")
        if len(self.labels) and not 0 <= self.labels.min() <= self.labels.max() < self.classes:
            raise DatasetError(
                f"labels go from {self.labels.min()} to {self.labels.max()}: "
                f"with {self.classes} classes they must lie in 0 to {self.classes - 1}"
                + (". If -1 marks unlabelled samples, remove those" if self.labels.min() == -1 else "")
            )
        if (
            self.inputs.dtype == np.float32
            and not np.isfinite([self.inputs.min(initial=0), self.inputs.max(initial=0)]).all()
        ):
            raise DatasetError("inputs have a NaN or an infinity: clean the data first")

    def __len__(self) -> int:
        return len(self.labels)

    @property
    def classes(self) -> int:
        """Number of classes, present or not."""
        return len(self.class_names)

    @property
    def input_shape(self) -> tuple[int, int, int]:
        """Channels, height, width."""
        _, channels, height, width = self.inputs.shape
        return channels, height, width

    def histogram(self) -> tuple[int, ...]:
        """Number of samples of each class."""
        return tuple(np.bincount(self.labels, minlength=self.classes).tolist())

    def record_digests(self) -> NDArray[np.uint64]:
        """A hash of each sample: of its original record if that is known, and otherwise of its inputs."""
        return input_digests(self.inputs) if self.digests is None else self.digests

    def batch(self, indices: NDArray[np.int64]) -> tuple[NDArray[Any], NDArray[Any]]:
        """Copies of the inputs at the indices, and of their numeric targets or else their labels."""
        return self.inputs[indices], (self.labels if self.targets is None else self.targets)[indices]

    def take(self, indices: NDArray[np.int64]) -> "LabelledData":
        """Copies of the samples at the indices, in their order."""
        taken = object.__new__(LabelledData)  # unchecked: what holds for all samples holds for some
        parts = {"inputs": self.inputs[indices], "labels": self.labels[indices], "class_names": self.class_names}
        for name, value in (parts | {"form": self.form}).items():
            object.__setattr__(taken, name, value)
        for name in _RECORD_FIELDS:
            values = getattr(self, name)
            object.__setattr__(taken, name, None if values is None else values[indices])
        return taken


@dataclass(frozen=True, slots=True)
class Shard:
    """The data of one owner: a client's part, or a whole data set before it is spread over clients.

    Attributes:
        train: what the owner trains on; at least one sample.
        test: what the owner measures its accuracy on, never trained on; at least one sample.
        schema: canonical bytes of the schema by which a table was encoded; empty for other data.
        answers: what its owner said about that table, to read further ones alike: see `tables.schemas.mapping`.
        unit: name of the column that `LabelledData.units` comes from; empty if each row is its own unit.
        split: fingerprint of the key that `splitting.split_by_key` used, or `EXPLICIT_SPLIT`; empty for other splits.
        preprocessing: the encoder and the intensity range that produced the inputs.
        suggested_intensity: a range for a new task, if images of more than 8 bits were read without one; not stored.
        rules_out_intensity: whether a new task must have no range, whatever other datasets suggest; not stored.
        dropped: the number of a table's rows that were left out because they have no usable target.
        filtered: the number of a table's rows that `leave_out` rules have left out; 0 before version 0.14.0.
        filtered_keys: their `LabelledData.units`, or for images and texts their `digests`, if known; not stored.
        kept_values: what those rules keep, see `tables.checks.kept_values`; empty before version 0.14.0.
        is_view: whether the data was derived from a registered table. Only a view may lack training samples.
        text_column: the table's column that a text encoder read; empty for other data, and before version 0.9.0.
        _resize_cause: the image whose size made all images take the default size of a new model, if any; not stored.
    """

    train: LabelledData
    test: LabelledData
    schema: bytes = field(default=b"", kw_only=True)
    answers: bytes = field(default=b"", kw_only=True)
    unit: str = field(default="", kw_only=True)
    split: bytes = field(default=b"", kw_only=True)
    preprocessing: Preprocessing = field(default=NO_PREPROCESSING, kw_only=True)
    suggested_intensity: tuple[float, float] | None = field(default=None, kw_only=True, compare=False)
    rules_out_intensity: bool = field(default=False, kw_only=True, compare=False)
    dropped: int = field(default=0, kw_only=True)
    filtered: int = field(default=0, kw_only=True, compare=False)
    filtered_keys: NDArray[np.uint64] | None = field(default=None, kw_only=True, compare=False, repr=False)
    kept_values: bytes = field(default=b"", kw_only=True, compare=False)
    is_view: bool = field(default=False, kw_only=True)
    text_column: str = field(default="", kw_only=True)
    _resize_cause: str = field(default="", kw_only=True, compare=False)

    def __post_init__(self) -> None:
        if not (len(self.train) or self.is_view) or not len(self.test):
            raise DatasetError(
                f"{len(self.train)} training and {len(self.test)} test samples: add some, each needs at least one"
            )
        if self.train.input_shape != self.test.input_shape or self.train.class_names != self.test.class_names:
            raise DatasetError(
                f"training data is {self.train.input_shape} with {self.train.classes} classes, "
                f"test data {self.test.input_shape} with {self.test.classes}: they must have the same shape and classes"
            )

    @property
    def classes(self) -> int:
        """Number of classes, present or not."""
        return self.train.classes

    @property
    def input_shape(self) -> tuple[int, int, int]:
        """Channels, height, width."""
        return self.train.input_shape

    @property
    def sample_shape(self) -> tuple[int, ...]:
        """One input's shape as a program gave it; empty if no axes were added."""
        return self.train.form.sample_shape if self.train.form else ()

    @property
    def has_float_labels(self) -> bool:
        """Whether a program gave the class numbers as floats."""
        return self.train.form is not None and self.train.form.has_float_labels

    @property
    def is_table(self) -> bool:
        """Whether the schema is a data dictionary: the rows have exact values, no inputs, and all the label 0."""
        return bool(self.schema) and not self.input_shape[2]


def as_float(inputs: Inputs) -> NDArray[np.float32]:
    """Inputs as models take them: float32, with uint8's 0 to 255 scaled to 0 to 1."""
    if inputs.dtype == np.uint8:
        scaled = inputs.astype(np.float32)
        scaled /= np.float32(255.0)
        return scaled
    return inputs.astype(np.float32, copy=False)


def content_digest(content: bytes) -> int:
    """A 64-bit hash of a raw record: an image file's bytes, or a text in UTF-8."""
    return int.from_bytes(blake2b(content, digest_size=8).digest(), "big")


def input_bytes(row: Inputs) -> bytes:
    """One sample's inputs, independent of dtype, byte order and the sign of zero."""
    return (as_float(row) + np.float32(0)).astype("<f4", copy=False).tobytes()


def inputs_bytes(inputs: Inputs) -> Iterator[bytes]:
    """The `input_bytes` of each sample of an array."""
    size = 4 * inputs[:1].size
    step = max(1, 2**18 // max(1, size))  # samples that fit a processor's cache
    for start in range(0, len(inputs), step):
        block = input_bytes(inputs[start : start + step])
        yield from [block[row * size : (row + 1) * size] for row in range(min(step, len(inputs) - start))]


def input_digests(inputs: Inputs) -> NDArray[np.uint64]:
    """The `content_digest` of each sample of an array."""
    return short_hashes(blake2b(digest_size=8), inputs_bytes(inputs))


def floats_of(name: str, array: NDArray[Any], *, is_strict: bool = False) -> NDArray[np.float32]:
    """Numbers other than uint8 as samples: what plainly goes from 0 to 255, and not to 1, is scaled as uint8 is.

    Args:
        name: of the array, for a warning where its range is no usual one.
        array: what overflows float32 becomes infinite.
        is_strict: raise `DatasetError` instead of a warning if a sample's scale depends on the other samples.
    """
    with np.errstate(over="ignore"):
        floats = np.ascontiguousarray(array, dtype=np.float32)
    if not floats.size or np.isnan(floats).any():
        return floats
    samples = floats.reshape(len(floats), -1)
    is_divided = _is_byte_range(name, samples.min(axis=1), samples.max(axis=1), is_strict=is_strict)
    return floats / np.float32(255.0) if is_divided else floats


def _is_byte_range(name: str, lowest: NDArray[Any], highest: NDArray[Any], *, is_strict: bool = False) -> bool:
    """Whether to divide a file by 255, given each sample's extremes. Warns if a sample alone would be read otherwise.

    Deciding per sample would make a dark image 255 times as bright as the others, and tear feature vectors apart.
    """
    is_inside = (lowest >= 0) & (highest <= 255)
    is_bright = is_inside & (highest > MAX_UNSCALED)
    is_divided = bool(is_inside.all() and is_bright.any())
    if dependent := np.count_nonzero((is_bright != is_divided) & (highest > 0)):
        if is_strict:
            raise DatasetError(_NO_COMMON_SCALE % (name, dependent, len(highest)))
        _log.warning(_MIXED_RANGES, name, "every" if is_divided else "no", dependent, len(highest))
    elif not is_divided and lowest.min(initial=0) >= 0 and 2 < highest.max(initial=0) < np.inf:
        _log.warning(_UNUSUAL_RANGE, name, highest.max())
    return is_divided


def scaled_together(arrays: Mapping[str, NDArray[Any]]) -> dict[str, NDArray[np.float32]]:
    """Apply `floats_of` with one scale to all float arrays of a dataset.

    Args:
        arrays: by name, each (samples, channels, height, width).

    Raises:
        DatasetError: a single sample decides the scale of the others, which differential privacy does not allow.
    """
    with np.errstate(over="ignore"):
        floats = {name: np.ascontiguousarray(array, dtype=np.float32) for name, array in arrays.items()}
    if not floats or not all(np.isfinite(array).all() for array in floats.values()):
        return floats  # LabelledData refuses NaN and infinity
    lowest = np.concatenate([array.min(axis=(1, 2, 3), initial=0) for array in floats.values()])
    highest = np.concatenate([array.max(axis=(1, 2, 3), initial=0) for array in floats.values()])
    is_outside = (lowest < 0) | (highest > 255)
    is_bright = ~is_outside & (highest > MAX_UNSCALED)
    deciding = np.flatnonzero(is_outside if is_outside.any() else is_bright)
    if is_bright.any() and len(deciding) == 1 and np.delete(highest, deciding).any():
        sample = [f"{name}[{row}]" for name, array in floats.items() for row in range(len(array))][deciding[0]]
        raise DatasetError(
            f"{sample} alone decides whether all samples are divided by 255: "
            "correct that sample, or save uint8, or divide the floats by their highest possible value"
        )
    is_signed = np.count_nonzero(lowest < 0) > len(lowest) / 5  # standardised data, which needs no warning
    if not is_signed and _is_byte_range(" or ".join(floats), lowest, highest):
        return {name: array / np.float32(255.0) for name, array in floats.items()}
    return floats


def without_empty_numbers(shard: Shard) -> Shard:
    """A whole data set in which classes that have mere numbers and no sample aren't counted: labels may begin at 1."""
    used = np.union1d(shard.train.labels, shard.test.labels)
    if len(used) == shard.classes or shard.train.class_names != numbered_classes(shard.classes):
        return shard
    names = tuple(str(number) for number in used)
    return relabelled(shard, {int(number): label for label, number in enumerate(used)}, names)


def relabelled(shard: Shard, number: Mapping[int, int], class_names: tuple[str, ...]) -> Shard:
    """The same samples with other labels and classes.

    Args:
        shard: unchanged.
        number: the new label for each that has samples.
        class_names: of the new labels.
    """
    table = np.array([number.get(label, 0) for label in range(shard.classes)], dtype=np.int64)
    train, test = (
        replace(data, labels=table[data.labels], class_names=class_names) for data in (shard.train, shard.test)
    )
    return replace(shard, train=train, test=test)


def joined(one: LabelledData, other: LabelledData) -> LabelledData:
    """The samples of both, as models take them; their classes are those of the first."""
    both = concatenated([one, other])
    return replace(both, inputs=as_float(both.inputs))


def concatenated(parts: Sequence[LabelledData]) -> LabelledData:
    """The samples of all parts, with the classes of the first; uint8 only if all parts are.

    If only some parts have units, each row of the others gets its position as its unit. The other optional arrays
    are kept if all parts have them.
    """
    is_mixed = len({part.inputs.dtype for part in parts}) > 1
    inputs = np.concatenate([as_float(part.inputs) if is_mixed else part.inputs for part in parts])
    units = None
    if any(part.units is not None for part in parts):
        units, start = np.arange(len(inputs), dtype=np.uint64), 0
        for part in parts:
            if part.units is not None:
                units[start : start + len(part)] = part.units
            start += len(part)
    digests = None
    if any(part.digests is not None for part in parts):
        digests = np.concatenate([part.record_digests() for part in parts])
    labels = np.concatenate([part.labels for part in parts])
    others = {name: _stacked([getattr(part, name) for part in parts]) for name in _STACKED_FIELDS}
    return LabelledData(
        inputs, labels, parts[0].class_names, units=units, digests=digests, form=parts[0].form, **others
    )


def _stacked(arrays: Sequence[NDArray[Any] | None]) -> NDArray[Any] | None:
    present = [array for array in arrays if array is not None]
    is_complete = len(present) == len(arrays) and len({array.shape[1:] for array in present}) == 1
    return np.concatenate(present) if is_complete else None


def numbered_classes(classes: int) -> tuple[str, ...]:
    """Names for classes that have none: their numbers from 0."""
    return tuple(str(number) for number in range(classes))


def split_by_class(labels: Labels, share: float, generator: np.random.Generator) -> tuple[Labels, Labels]:
    """Split sample indices in two, class by class.

    Args:
        labels: (samples,).
        share: part of each class that goes to the second side, more than 0 and less than 1; rounded to the
            nearest count, and at least one of a class that has two or more samples.
        generator: draws which samples.

    Returns:
        Two ascending arrays of indices, disjoint, together all.
    """
    if not 0.0 < share < 1.0:
        raise DatasetError(f"a proportion of {share} cannot be split off: give more than 0 and less than 1")
    second = np.zeros(len(labels), dtype=np.bool_)
    for category in np.unique(labels):
        members = generator.permutation(np.flatnonzero(labels == category))
        count = round(len(members) * share)
        if len(members) > 1:
            count = min(max(count, 1), len(members) - 1)
        second[members[:count]] = True
    return np.flatnonzero(~second), np.flatnonzero(second)


def save_shard(path: Path, shard: Shard) -> None:
    """Write a shard as an .npz at exactly this path; registered tables and views uncompressed, to be mapped.

    A program's samples are not compressed either, which would take most of the time of their import.
    """
    arrays: dict[str, Any] = {
        "x_train": shard.train.inputs,
        "y_train": shard.train.labels,
        "x_test": shard.test.inputs,
        "y_test": shard.test.labels,
        "class_names": np.array(shard.train.class_names, dtype=np.str_),
    }
    texts = {"schema": shard.schema, "answers": shard.answers, "unit": shard.unit.encode(), "split": shard.split}
    texts |= {"text_column": shard.text_column.encode(), "kept_values": shard.kept_values}
    if shard.preprocessing or shard.preprocessing.version:
        texts[PREPROCESSING_KEY] = TaskManifest(preprocessing=shard.preprocessing).to_bytes()
    if shard.preprocessing.intensity or shard.preprocessing.version:
        texts[_VERSION_KEY] = bytes([shard.preprocessing.version])
    if shard.train.form is not None:
        texts[_FORM_KEY] = shard.train.form.to_bytes()
    arrays |= {key: np.frombuffer(text, dtype=np.uint8) for key, text in texts.items() if text}
    for name in _RECORD_FIELDS:
        parts = {f"{name}_train": getattr(shard.train, name), f"{name}_test": getattr(shard.test, name)}
        arrays |= {key: values for key, values in parts.items() if values is not None}
    arrays |= {key: pack_records(arrays[key]) for key in ("trees_train", "trees_test") if key in arrays}
    counts = {"dropped": shard.dropped, "filtered": shard.filtered}
    arrays |= {key: np.array(count, dtype=np.int64) for key, count in counts.items() if count}
    if shard.is_view:
        arrays["is_view"] = np.array(True)
    with path.open("wb") as file:
        if shard.is_table or shard.is_view or shard.train.trees is not None:
            save_mappable(file, arrays)
        else:
            np.savez_compressed(file, **arrays)


def load_shard(path: Path, *, exact: bool = True) -> Shard:
    """Read a shard that `save_shard` wrote.

    `exact=False` skips `LabelledData.exact`, which only analyses and copies of the shard need. A registered table
    has nothing else, and keeps it.

    Raises:
        DatasetError: the file is missing or isn't a shard.
    """
    texts = ("schema", "answers", "unit", "split", PREPROCESSING_KEY, _VERSION_KEY, FOLDER_KEY, _FORM_KEY)
    skipped = () if exact else ("exact", "changes")
    records = [f"{name}_{part}" for name in _RECORD_FIELDS if name not in skipped for part in ("train", "test")]
    facts = ("dropped", "filtered", "kept_values", "is_view", "text_column")
    arrays = read_npz(path, (*_SHARD_ARRAYS, *records, *texts, *facts), is_mapped=True)
    if skipped and "schema" in arrays and "x_test" in arrays and not arrays["x_test"].size:
        return load_shard(path)
    if FOLDER_KEY in arrays:
        raise DatasetError(f"{path} refers to a folder that only a recipe can read: choose another dataset")
    missing = [key for key in _SHARD_ARRAYS if key not in arrays]
    if missing:
        raise DatasetError(
            f"{path} is not a shard: it has no {', '.join(missing)}; write it again or give another file"
        )
    class_names = tuple(str(name) for name in arrays["class_names"].ravel())
    stored = {key: arrays[key].tobytes() if key in arrays else b"" for key in ("schema", "answers", "split")}
    dropped, filtered = (arrays.get(key, np.array(0)) for key in ("dropped", "filtered"))
    with naming(path):
        if any(count.shape or count.dtype.kind != "i" or count < 0 for count in (dropped, filtered)):
            raise DatasetError("its count of dropped rows is invalid: add the dataset again")
        return Shard(
            _stored_part(arrays, "train", class_names),
            _stored_part(arrays, "test", class_names),
            preprocessing=_stored_preprocessing(arrays),
            unit=arrays["unit"].tobytes().decode(errors="replace") if "unit" in arrays else "",
            schema=stored["schema"],
            answers=stored["answers"],
            split=stored["split"],
            dropped=int(dropped),
            filtered=int(filtered),
            kept_values=arrays["kept_values"].tobytes() if "kept_values" in arrays else b"",
            is_view="is_view" in arrays,
            text_column=arrays["text_column"].tobytes().decode(errors="replace") if "text_column" in arrays else "",
        )


def _stored_part(arrays: Mapping[str, NDArray[Any]], part: str, class_names: tuple[str, ...]) -> LabelledData:
    records = {name: arrays.get(f"{name}_{part}") for name in _RECORD_FIELDS}
    if (packed := records["trees"]) is not None:
        try:
            records["trees"] = unpack_records(packed, arrays[f"y_{part}"].size)
        except ValueError as error:
            raise DatasetError("its samples are damaged: add the dataset again") from error
    return LabelledData(arrays[f"x_{part}"], arrays[f"y_{part}"], class_names, form=_form_in(arrays), **records)


def stored_form(path: Path) -> ArrayForm | None:
    """A shard file's `LabelledData.form`, without reading its samples; raises `DatasetError`."""
    return _form_in(read_npz(path, (_FORM_KEY,)))


def _form_in(arrays: Mapping[str, NDArray[Any]]) -> ArrayForm | None:
    try:
        return ArrayForm.from_bytes(arrays[_FORM_KEY].tobytes()) if _FORM_KEY in arrays else None
    except ValueError as error:
        raise DatasetError(f"the array {_FORM_KEY} is damaged: add the dataset again") from error


def _stored_preprocessing(arrays: Mapping[str, NDArray[Any]]) -> Preprocessing:
    if PREPROCESSING_KEY not in arrays:
        return NO_PREPROCESSING
    try:
        stored = TaskManifest.from_bytes(arrays[PREPROCESSING_KEY].tobytes()).preprocessing
        if _VERSION_KEY in arrays:
            return stored.with_version(int.from_bytes(arrays[_VERSION_KEY].tobytes()[:1], "big"))
        # 0.3.0 did not record the format of image files. Those that it read with a range may have been DICOM.
        return stored.with_version(FIRST_VERSION if stored.intensity and "digests_train" in arrays else ANY_VERSION)
    except ManifestError as error:
        raise DatasetError(f"its preprocessing cannot be read ({error}): add the dataset again") from error


def is_saved_shard(path: Path) -> bool:
    """Whether a readable .npz has the layout that `save_shard` writes, so that bflnode may have chosen its split."""
    with zipfile.ZipFile(path) as archive:
        names = tuple(name.removesuffix(".npy") for name in archive.namelist())
        is_compressed = all(entry.compress_type == zipfile.ZIP_DEFLATED for entry in archive.infolist())
    marks = {"schema", "split", "units_train", "digests_train", "targets_train", "exact_train", PREPROCESSING_KEY}
    return not {*marks, _FORM_KEY}.isdisjoint(names) or (is_compressed and names == _SHARD_ARRAYS)


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """Put the path before the message of a refusal of what was read from it."""
    try:
        yield
    except DatasetError as error:
        raise DatasetError(f"{path}: {error}") from error


def printable(text: str) -> str:
    """What a library or a name says, for a message: bounded, and nothing in it rewrites a terminal."""
    shown = text[:MAX_SHOWN]
    return shown if shown.isprintable() else ascii(shown)


def read_npz(path: Path, keys: Iterable[str], *, is_mapped: bool = False) -> dict[str, NDArray[Any]]:
    """Those of the arrays named `keys` that an .npz has; never unpickles.

    With `is_mapped`, large arrays stay on disk; see `mapped_arrays`.

    Raises:
        DatasetError: no such file, not an .npz, or an array of Python objects.
    """
    try:
        with path.open("rb") as file:
            archive = np.load(file, allow_pickle=False)
            if not isinstance(archive, np.lib.npyio.NpzFile):
                raise DatasetError(f"{path} holds one bare array: save it with numpy.savez under named keys")
            return {key: _array(path, archive, key, is_mapped) for key in keys if key in archive.files}
    except DatasetError:
        raise
    except FileNotFoundError as error:
        raise DatasetError(f"{path} does not exist: check the path") from error
    except _UNREADABLE as error:
        # What numpy can't name, it takes for a pickle, and says how to load that: nobody should.
        is_pickle = isinstance(error, ValueError) and "pickle" in str(error)  # an OSError quotes the path
        why = "it holds no arrays, or Python objects" if is_pickle else printable(str(error))
        raise DatasetError(
            f"{path} cannot be read as .npz ({why}): save plain number arrays with numpy.savez, no Python objects"
        ) from error


_UNREADABLE = (
    *(OSError, EOFError, ValueError, RuntimeError, *ARCHIVE_FAILURES),
    # What numpy lets through of a header that announces too much, or is no literal of Python.
    *(MemoryError, OverflowError, TypeError, KeyError, tokenize.TokenError),
)
"""How an .npz fails to be read; RecursionError and NotImplementedError are RuntimeErrors."""


def _array(path: Path, archive: "np.lib.npyio.NpzFile", key: str, is_mapped: bool) -> NDArray[Any]:
    """One array; numpy takes both `key` and `key.npy` for its name."""
    sizes = {entry.filename: entry.file_size for entry in archive.zip.infolist()} if archive.zip is not None else {}
    size = max(sizes.get(key, 0), sizes.get(f"{key}.npy", 0))
    if size > MAX_ARRAY_SIZE:
        raise ValueError(f"{key} has {size} bytes unpacked, at most {MAX_ARRAY_SIZE} are read")
    mapped = mapped_array(archive.zip, f"{key}.npy", path.parent) if is_mapped and archive.zip is not None else None
    if mapped is not None:
        return mapped
    try:
        array = _unpacked(archive, key)
    except ValueError as error:
        if "Object arrays" not in str(error):
            raise
        remedy = _PLAIN_ARRAYS.get(key.partition("_")[0], "save plain numbers")
        raise DatasetError(f"{path}: {key} holds Python objects, which are never unpickled: {remedy}") from error
    return array


def _unpacked(archive: "np.lib.npyio.NpzFile", key: str) -> NDArray[Any]:
    """Read an array, again where its header met another thread's.

    numpy has Python parse each header, and before 3.11.8 Python's parser fails now and then when two threads use it.
    """
    for _ in range(PARSER_ATTEMPTS):
        with suppress(SystemError):
            return archive[key]
    return archive[key]


PARSER_ATTEMPTS = 10
"""Four threads that did nothing but parse failed once in 80,000 times."""

_PLAIN_ARRAYS = {
    "class": "save the names as text, numpy.array(names, dtype=str)",
    "x": "the images probably differ in size; scale all to one size, then save uint8 or floats",
    "inputs": "the images probably differ in size; scale all to one size, then save uint8 or floats",
    "y": "save one integer per sample, numpy.array(labels, dtype=int)",
}
"""What to do about an array of Python objects, by how its name begins."""
