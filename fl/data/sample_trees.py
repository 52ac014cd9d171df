"""The stored form of samples that a program gave as objects. Nothing is pickled.

A sample is a tree: tuples, lists and dicts of tensors, arrays, numbers, texts and PyTorch Geometric's graphs. Its
record is one line of JSON with the structure, followed by the bytes of its arrays. Functions raise `ValueError` for a
value that has no such form.
"""

import json
import math
import sys
from collections import namedtuple
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import Enum
from functools import cache
from importlib import import_module
from itertools import chain, pairwise
from typing import Any, Self, cast

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.text_file import parse_json

from ._input_record import InputRecord

NUMBER_KINDS = "biufc"

TARGET_NAMES = ("labels", "label", "targets", "target", "y")
"""The keys under which a dict has its target."""

_GRAPH_CLASSES = ("Data", "HeteroData")
"""A subclass has its own rules for batching, which are code."""

_VISION_CLASSES: dict[str, tuple[str, ...]] = {
    "Image": (),
    "Video": (),
    "Mask": (),
    "BoundingBoxes": ("format", "canvas_size", "clamping_mode"),
    "KeyPoints": ("canvas_size",),
}
"""torchvision's tensors and their attributes. Its transforms skip boxes and masks that are plain tensors."""

_OBJECT_ADVICE = (
    'give its tensors, and build it in `collate`; or save the data, give each site "folder:PATH", and use load_data'
)

_JSON_LEAVES = (bool, int, float, str, type(None))

_MAX_LIST_DEPTH = 5
"""Enough for a video as nested lists. Deeper lists are stored too, but item by item."""


@dataclass(frozen=True, slots=True)
class LoaderForm:
    """The settings of a program's `DataLoader`. `draws_per_sample` is the length of an epoch, relative to the data."""

    batch_size: int
    drop_last: bool = False
    shuffles: bool = False
    has_weights: bool = False
    has_replacement: bool = False
    draws_per_sample: float = 1.0


@dataclass(frozen=True, slots=True)
class HuggingFaceForm:
    """A Hugging Face `Dataset` without its rows, whose records are those of `arrow_rows`.

    Attributes:
        features: the result of `Features.to_dict`, as JSON.
        format: the arguments of `set_format`, as JSON.
        target: the column that has one of the `TARGET_NAMES`; empty if there is none.
    """

    features: str
    format: str
    target: str

    def record_columns(self, names: Sequence[str]) -> list[str]:
        """The columns in the order of a record, which ends with the target."""
        return sorted(names, key=lambda name: (name == self.target, name))


@dataclass(frozen=True, slots=True)
class ArrayForm:
    """The form in which a program gave its data. The values of such data are never rescaled.

    Attributes:
        sample_shape: one input's shape before axes were added; empty if none were.
        has_float_labels: whether the class numbers were floats.
        has_label_axis: whether the labels had the shape (samples, 1).
        has_classes: whether each target is one class. Otherwise all labels are 0.
        train_loader: None unless the training data came in a `DataLoader`.
        test_loader: likewise for the test data.
        hugging_face: None unless the samples are the rows of such a `Dataset`.
        label_names: the names of the target's `ClassLabel`, unless `hugging_face` has them.
        inputs: how the program prepared the test samples; None in the files of version 0.9.0 and earlier.
    """

    sample_shape: tuple[int, ...] = ()
    has_float_labels: bool = False
    has_label_axis: bool = False
    has_classes: bool = True
    train_loader: LoaderForm | None = None
    test_loader: LoaderForm | None = None
    hugging_face: HuggingFaceForm | None = None
    label_names: tuple[str, ...] | None = None
    inputs: InputRecord | None = field(default=None, compare=False)

    @property
    def class_label_names(self) -> tuple[str, ...]:
        """The names of the target's `ClassLabel`, if any. Its labels are stored as numbers, and matched per task."""
        if self.label_names or self.hugging_face is None:
            return self.label_names or ()
        feature = json.loads(self.hugging_face.features).get(self.hugging_face.target, {})
        return tuple(feature["names"]) if "_type" in feature and feature["_type"] == "ClassLabel" else ()

    def to_bytes(self) -> bytes:
        """As JSON."""
        fields = asdict(self) | {"inputs": self.inputs and self.inputs.to_json()}
        return json.dumps({name: value for name, value in fields.items() if value is not None}).encode()

    @classmethod
    def from_bytes(cls, content: bytes) -> Self:
        """The inverse of `to_bytes`."""
        try:
            fields = parse_json(content)
            loaders = {name: LoaderForm(**fields[name]) for name in ("train_loader", "test_loader") if name in fields}
            if "hugging_face" in fields:
                fields["hugging_face"] = form = HuggingFaceForm(**fields["hugging_face"])
                for text in (form.features, form.format):  # later readers trust them
                    parse_json(text)
            if "inputs" in fields:
                fields["inputs"] = InputRecord.from_json(fields["inputs"])
            if "label_names" in fields:
                fields["label_names"] = tuple(map(str, fields["label_names"]))
            return cls(**fields | loaders | {"sample_shape": tuple(map(int, fields["sample_shape"]))})
        except (TypeError, KeyError, OverflowError) as error:
            raise ValueError("the form of the arrays is malformed") from error


@dataclass(frozen=True, slots=True)
class Row:
    """A row of an array, which is read back as a tensor."""

    values: NDArray[Any]


@dataclass(frozen=True, slots=True)
class ClassSlot:
    """The place of a sample's class number, which is stored apart, so that classes can be renumbered.

    `zero` has the type and shape in which the number is read back.
    """

    zero: Any


def is_tensor(value: object) -> bool:
    """Whether this is a torch tensor; does not import torch."""
    return "torch" in sys.modules and isinstance(value, sys.modules["torch"].Tensor)


def is_graph(value: object) -> bool:
    """Whether this is a graph or a batch of PyTorch Geometric; does not import that library."""
    library = sys.modules.get("torch_geometric.data.data")
    return library is not None and isinstance(value, library.BaseData)


def has_graph(sample: object) -> bool:
    """Whether a sample is a graph or holds one."""
    if isinstance(sample, Mapping):
        return any(map(has_graph, sample.values()))
    return any(map(has_graph, sample)) if isinstance(sample, tuple | list) else is_graph(sample)


def tensor_values(tensor: Any) -> NDArray[Any]:
    """A tensor from any device as an array. NumPy has no bfloat16, whose values float32 holds exactly."""
    try:
        return np.asarray((tensor.float() if str(tensor.dtype) == "torch.bfloat16" else tensor).numpy(force=True))
    except (TypeError, RuntimeError) as error:
        raise ValueError(f"a tensor cannot be stored ({error}): give dense tensors") from error


def encode_sample(sample: Any) -> bytes:
    """A sample's record."""
    content = bytearray()
    return json.dumps(_encode(sample, content), separators=(",", ":")).encode() + b"\n" + content


def _is_plain_list(value: list[Any]) -> bool:
    """Whether a list, such as token ids, is its own JSON form. This runs no Python code for each number."""
    level = value
    for _ in range(_MAX_LIST_DEPTH):
        if (types := set(map(type, level))) != {list}:
            return types.issubset(_JSON_LEAVES)
        level = list(chain.from_iterable(level))
    return False


def _encode(value: Any, content: bytearray) -> Any:
    if type(value) is list and _is_plain_list(value):
        return value
    if isinstance(value, ClassSlot):
        return {"class": _encode(value.zero, content)}
    if (kind := type(value)).__module__.startswith("torchvision.") and kind.__name__ in _VISION_CLASSES:
        attributes = {name: getattr(value, name) for name in _VISION_CLASSES[kind.__name__]}
        options = {name: one.name if isinstance(one, Enum) else one for name, one in attributes.items()}
        place = _append(tensor_values(value), content)
        return {"tensor": place, "type": kind.__name__, "options": _encode(options, content)}
    if isinstance(value, Row) or is_tensor(value):
        return {"tensor": _append(value.values if isinstance(value, Row) else tensor_values(value), content)}
    if isinstance(value, np.ndarray | np.number | np.bool_):
        return {"array" if isinstance(value, np.ndarray) else "scalar": _append(np.asarray(value), content)}
    if isinstance(value, _JSON_LEAVES):
        return value
    if isinstance(value, Mapping):
        return {"dict": [[_encode(key, content), _encode(inner, content)] for key, inner in value.items()]}
    if is_graph(value) and type(value) in map(_graph_class, _GRAPH_CLASSES):
        return {"graph": _encode(value.to_dict(), content), "type": type(value).__name__}
    if not isinstance(value, tuple | list):
        advice = "add a transform such as ToTensor()" if hasattr(value, "getpixel") else _OBJECT_ADVICE
        raise ValueError(f"a {type(value).__name__} cannot be stored: {advice}")
    items = [_encode(inner, content) for inner in value]
    return items if isinstance(value, list) else {"tuple": items, "fields": getattr(value, "_fields", ())}


def _append(array: NDArray[Any], content: bytearray) -> list[Any]:
    if array.dtype.kind not in NUMBER_KINDS:
        raise ValueError(f"an array of type {array.dtype} cannot be stored: convert it to numbers")
    dtype, offset = array.dtype.newbyteorder("<"), len(content)
    content += array.astype(dtype, copy=False).tobytes()
    return [dtype.str, array.shape, offset]


def decode_sample(record: bytes, label: int) -> Any:
    """A new copy of a sample, with `label` in its `ClassSlot`. Imports the libraries of its tensors and graphs."""
    structure, _, content = record.partition(b"\n")
    try:
        return _decode(json.loads(structure), content, label)
    except (TypeError, OverflowError, RecursionError) as error:
        raise ValueError("the record is malformed") from error


def _decode(node: Any, content: bytes, label: int) -> Any:
    match node:
        case list():
            return node if _is_plain_list(node) else [_decode(inner, content, label) for inner in node]
        case {"tensor": place, "type": name, "options": options} if name in _VISION_CLASSES:
            kind = getattr(import_module("torchvision.tv_tensors"), name)
            return kind(_decode({"tensor": place}, content, label), **_decode(options, content, label))
        case {"tensor": place}:
            import torch

            return torch.from_numpy(_array(content, *place))
        case {"array": place}:
            return _array(content, *place)
        case {"scalar": place}:
            return _array(content, *place)[()]
        case {"class": zero}:
            return _decode(zero, content, label) + label
        case {"dict": pairs}:
            return dict(_decode(pairs, content, label))
        case {"tuple": items, "fields": fields}:
            values = _decode(items, content, label)
            return _named_tuple(tuple(fields))(*values) if fields else tuple(values)
        case {"graph": attributes, "type": name} if name in _GRAPH_CLASSES:
            return _graph_class(name).from_dict(_decode(attributes, content, label))
        case dict():
            raise ValueError("the record has an unknown type")
    return node


def _graph_class(name: str) -> Any:
    return getattr(import_module("torch_geometric.data"), name)


def _array(content: bytes, dtype: str, shape: list[int], offset: int) -> NDArray[Any]:
    if np.dtype(dtype).kind not in NUMBER_KINDS:
        raise ValueError("the record has an array that is not numeric")
    return np.frombuffer(content, np.dtype(dtype), math.prod(map(int, shape)), offset).reshape(shape).copy()


@cache
def _named_tuple(fields: tuple[str, ...]) -> Any:
    """Loader workers send batches to their parent, which cannot import this class by name."""
    made = cast(Any, namedtuple)("Sample", fields, rename=True)
    made.__reduce__ = lambda sample: (_named_sample, (fields, tuple(sample)))
    return made


def _named_sample(fields: tuple[str, ...], values: tuple[Any, ...]) -> Any:
    return _named_tuple(fields)(*values)


def record_array(records: Sequence[bytes]) -> NDArray[np.object_]:
    """Records as an array, which is indexed like the labels."""
    return np.fromiter(records, dtype=object, count=len(records))


def pack_records(records: NDArray[np.object_]) -> NDArray[np.uint8]:
    """The length of each record in eight bytes, and then the records."""
    lengths = np.array([len(record) for record in records], "<u8")
    return np.frombuffer(b"".join([lengths.tobytes(), *records]), np.uint8)


def unpack_records(packed: NDArray[Any], count: int) -> NDArray[np.object_]:
    """The inverse of `pack_records`."""
    if packed.dtype != np.uint8 or packed.ndim != 1:
        raise ValueError("the records are not bytes")
    bounds = [8 * count, *(8 * count + np.frombuffer(packed, "<u8", count).cumsum()).tolist()]
    if bounds[-1] != len(packed):
        raise ValueError("the records do not have their stated lengths")
    return record_array([packed[start:end].tobytes() for start, end in pairwise(bounds)])
