"""The record of the steps between a raw input and the tensor that a model was scored on.

A record comes from a requester or a model file, so it is untrusted: it holds only listed words and bounded numbers,
and never code or a sample.
"""

import json
import math
from dataclasses import dataclass, fields
from typing import Any, Self

from bflnode.fl.support.characters import is_printable
from bflnode.fl.tensors.weights import MAX_DIMENSIONS, MAX_FILE_SIZE

IMPORTED, ARRAYS, TRANSFORM, PREPARED = KINDS = ("imported", "arrays", "transform", "prepared")

FILTERS = ("nearest", "bilinear", "bicubic", "box", "hamming", "lanczos")
"""Pillow's resampling filters, by the names of torchvision's `InterpolationMode`. Tensors have the first three."""

DTYPES = ("bool", "uint8", "int8", "int16", "int32", "int64", "float16", "float32", "float64")

MAX_SIDE = 4096
"""Pixels of a resized or cropped side, which bounds the memory that a record can demand for an image."""

MAX_STATISTIC = 1e6
"""Bound on a mean, a deviation and its reciprocal, which keeps normalised pixels finite."""

MAX_REASON = 200
"""Characters of a reason, which is part of a one-line message."""

MAX_RECORD_BYTES = 4096
"""Room for all fields, with a reason of escaped characters."""

_MALFORMED = "the input record is malformed, or needs a newer version of bflnode"


class InputRecordError(ValueError):
    """A record that is malformed, or has a step or a size that is not supported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageTransform:
    """Deterministic steps, in this order: convert, resize, crop the centre, divide by 255, normalise, flatten.

    Attributes:
        mode: Pillow's mode, `RGB` or `L`; the latter also after `Grayscale`.
        repeats_grey: whether mode `L` gives three equal channels, as `Grayscale(3)` does.
        resize: the shorter side, or height and width; empty for no resizing.
        filter: the resampling filter, one of `FILTERS`.
        resizes: the form in which the image is resized: `pil`, or a tensor of `uint8` or `float`.
        antialias: whether a tensor is resized with antialiasing. Pillow always does that.
        crop: height and width; empty for no cropping. A smaller image is padded with black.
        is_scaled: whether pixels are divided by 255. The result is float32 in any case.
        mean: one value, or one for each channel; empty for no normalisation.
        std: the standard deviations, likewise.
        is_flattened: whether the result is a vector instead of (channels, height, width).
    """

    mode: str = "RGB"
    repeats_grey: bool = False
    resize: tuple[int, ...] = ()
    filter: str = "bilinear"
    resizes: str = "pil"
    antialias: bool = True
    crop: tuple[int, ...] = ()
    is_scaled: bool = True
    mean: tuple[float, ...] = ()
    std: tuple[float, ...] = ()
    is_flattened: bool = False

    def __post_init__(self) -> None:
        _require(_are(bool, (self.repeats_grey, self.antialias, self.is_scaled, self.is_flattened)), _MALFORMED)
        is_mode = self.mode == "L" or (self.mode == "RGB" and not self.repeats_grey)
        _require(is_mode, "the images are neither RGB nor grey")
        are_sizes = _are(int, self.resize) and _are(int, self.crop) and len(self.resize) <= 2
        are_sizes = are_sizes and len(self.crop) in (0, 2) and all(0 < n <= MAX_SIDE for n in self.resize + self.crop)
        _require(are_sizes, f"the transform's sizes are not 1 to {MAX_SIDE} pixels")
        filters = FILTERS if self.resizes == "pil" else FILTERS[:3]
        is_listed = self.resizes in ("pil", "uint8", "float") and self.filter in filters
        _require(is_listed, "the transform's resampling filter is not supported")
        counts = (1, self.channels) if self.mean or self.std else (0,)
        are_numbers = all(_are(float, one) and len(one) in counts for one in (self.mean, self.std))
        are_numbers = are_numbers and all(abs(one) <= MAX_STATISTIC for one in self.mean + self.std)
        are_numbers = are_numbers and all(abs(one) >= 1 / MAX_STATISTIC for one in self.std)
        _require(are_numbers, "the transform's mean and standard deviation are not supported")

    @property
    def channels(self) -> int:
        """The number of channels of the result."""
        return 1 if self.mode == "L" and not self.repeats_grey else 3

    @property
    def size(self) -> tuple[int, ...]:
        """The height and width of the result; empty if they depend on the image."""
        return self.crop or (self.resize if len(self.resize) == 2 else ())

    def describe(self) -> str:
        """The steps, for people."""
        sides = "x".join(map(str, self.resize))
        target = sides if len(self.resize) == 2 else f"a shorter side of {sides}"
        mean, std = (", ".join(f"{one:g}" for one in values) for values in (self.mean, self.std))
        steps = (
            "convert to RGB" if self.mode == "RGB" else "convert to grey" + " in three channels" * self.repeats_grey,
            self.resize and f"resize to {target} ({self.filter})",
            self.crop and f"crop the centre to {'x'.join(map(str, self.crop))}",
            self.is_scaled and "divide by 255",
            self.mean and f"normalise with mean ({mean}) and standard deviation ({std})",
            self.is_flattened and "flatten",
        )
        return ", ".join(str(step) for step in steps if step)


@dataclass(frozen=True, slots=True, kw_only=True)
class InputRecord:
    """The inputs that a model was scored on. Raw inputs are image files, PIL images and uint8 pixels.

    Attributes:
        kind: `imported` for images, texts and tables that bflnode has read; `arrays` for a program's arrays, stored as
            they were; `transform` for images after `transform`; `prepared` for the results of steps that are unknown.
        dtype: the type of a sample as the dataset gave it, one of `DTYPES`; empty if it is unknown or not one array.
        shape: the shape of that sample, before bflnode adds axes; empty if it is unknown or varies.
        is_scaled: whether bflnode divides uint8 samples by 255 before the model gets them.
        transform: the steps of the kind `transform`; None for other kinds.
        reason: why the steps are unknown, as a clause: "the test transform has the step Lambda".
        refuses_raw: whether raw inputs are known to skip a step, for example because samples lie outside 0 to 1.
            Otherwise float `arrays` and the kind `prepared` take raw inputs with a warning.
        changed_before_forward: whether `step`, `collate` or an own loop changes the samples before `forward` gets them.
        has_byte_levels: whether float samples are pixels that were divided by 255, so that a graph can take uint8.
    """

    kind: str
    dtype: str = ""
    shape: tuple[int, ...] = ()
    is_scaled: bool = False
    transform: ImageTransform | None = None
    reason: str = ""
    refuses_raw: bool = False
    changed_before_forward: bool = False
    has_byte_levels: bool = False

    def __post_init__(self) -> None:
        _require(self.kind in KINDS and self.dtype in ("", *DTYPES), _MALFORMED)
        flags = self.is_scaled, self.refuses_raw, self.changed_before_forward, self.has_byte_levels
        _require(_are(bool, flags), _MALFORMED)
        _require(isinstance(self.transform, ImageTransform if self.kind == TRANSFORM else type(None)), _MALFORMED)
        is_shape = _are(int, self.shape) and len(self.shape) < MAX_DIMENSIONS and all(side > 0 for side in self.shape)
        _require(is_shape and math.prod(self.shape) <= MAX_FILE_SIZE, "the samples' shape is not supported")
        is_text = type(self.reason) is str and len(self.reason) <= MAX_REASON
        _require(is_text and (not self.reason or is_printable(self.reason)), _MALFORMED)

    def to_json(self) -> dict[str, Any]:
        """The fields that differ from their defaults, so that a new field changes no existing record."""
        return _document(self)

    @classmethod
    def from_json(cls, document: Any) -> Self:
        """The inverse of `to_json`; raises `InputRecordError` for anything that it does not write."""
        try:
            values = _values(document)
            if "transform" in values:
                values["transform"] = ImageTransform(**_values(values["transform"]))
            record = cls(**values)
        except (TypeError, AttributeError) as error:
            raise InputRecordError(_MALFORMED) from error
        _require(record.to_json() == document, _MALFORMED)
        return record

    def to_text(self) -> str:
        """Canonical JSON."""
        return json.dumps(self.to_json(), sort_keys=True, separators=(",", ":"))

    @classmethod
    def from_text(cls, text: str) -> Self:
        """The inverse of `to_text`; raises `InputRecordError` for anything that it does not write."""
        _require(len(text) <= MAX_RECORD_BYTES, _MALFORMED)
        try:
            document = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise InputRecordError(_MALFORMED) from error
        record = cls.from_json(document)
        _require(record.to_text() == text, _MALFORMED)
        return record


def _document(record: InputRecord | ImageTransform) -> dict[str, Any]:
    document: dict[str, Any] = {}
    for field in fields(record):
        value = getattr(record, field.name)
        if isinstance(value, ImageTransform):
            document[field.name] = _document(value)
        elif value != field.default:
            document[field.name] = list(value) if isinstance(value, tuple) else value
    return document


def _values(document: Any) -> dict[str, Any]:
    return {name: tuple(one) if isinstance(one, list) else one for name, one in document.items()}


def _are(kind: type, values: object) -> bool:
    return isinstance(values, tuple) and all(type(one) is kind for one in values)


def _require(condition: object, fault: str) -> None:
    if not condition:
        raise InputRecordError(fault)
