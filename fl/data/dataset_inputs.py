"""Reads the `InputRecord` of a program's test data. Imports neither torch nor torchvision.

The steps of a transform only propose a record. It is kept if replaying it reproduces real samples and generated images
of other sizes. No unknown step is ever called here, so reading draws from none of the user's random generators.
"""

import copy
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ._input_record import ARRAYS, DTYPES, PREPARED, TRANSFORM, ImageTransform, InputRecord, InputRecordError
from .image_transform import replay
from .sample_trees import TARGET_NAMES, Row, is_tensor

CHECKED_SAMPLES = 16
"""Taken from all over a dataset, which may be sorted by class or by source."""

PROBE_SIZES = ((37, 53), (301, 200), (64, 64), (9, 14))
"""Heights and widths of generated images. A site's own may all be square, and too large to be padded."""

TOLERANCE = 2.01
"""In grey levels. Converting to grey before or after resizing, or resizing bytes, rounds differently."""

RANGE_MARGIN = 0.25
"""Bicubic resizing of floats overshoots 0 to 1 by less."""

MIN_LEVELS = 8
"""Distinct values of a sample that counts as an image. Indicators and ratings are multiples of 1/255 too."""

_MAX_NAME = 60

_STEP_LIBRARIES = ("torchvision.transforms.", "timm.data.", "torch.nn.modules.")

_DATASET_LIBRARIES = ("torchvision.datasets.", "timm.data.dataset")

_HUGGING_FACE = "the samples come from a Hugging Face Dataset"


class _UnrecordedError(Exception):
    """The reason why the steps of a dataset are unknown."""


def checked_indices(count: int) -> list[int]:
    """The indices of the samples that a record is checked against."""
    indices: list[int] = np.linspace(0, count - 1, min(count, CHECKED_SAMPLES)).astype(int).tolist()
    return indices


def array_record(samples: Sequence[Any]) -> InputRecord:
    """The record of arrays that are used as they are, given some of their samples.

    It may be published, so no single sample decides a field: a shape must be that of all, and values outside 0 to 1
    count only if most samples have them.
    """
    inputs = [one for one in map(_input_array, samples) if one is not None]
    if len(inputs) != len(samples) or not inputs:
        return InputRecord(kind=ARRAYS)
    dtypes, shapes = {one.dtype.name for one in inputs}, {one.shape for one in inputs}
    outside = sum(one.dtype.kind == "f" and bool((np.abs(one - 0.5) > 0.5 + RANGE_MARGIN).any()) for one in inputs)
    record = InputRecord(
        kind=ARRAYS,
        dtype=dtypes.pop() if len(dtypes) == 1 and dtypes <= set(DTYPES) else "",
        refuses_raw=outside > max(1, len(inputs) // 2),
        has_byte_levels=sum(map(_has_byte_levels, inputs)) > max(1, len(inputs) // 2),
    )
    with suppress(InputRecordError):  # a side of 0, or too many axes
        record = replace(record, shape=shapes.pop() if len(shapes) == 1 and len(inputs) > 1 else ())
    return record


def dataset_record(dataset: Any, samples: Mapping[int, Any]) -> InputRecord:
    """The record of a map-style dataset, given its samples at `checked_indices`. See `with_scaling` for uint8."""
    record, parts = array_record(list(samples.values())), list(_parts(dataset))
    if all(map(_holds_arrays, parts)):
        return record
    try:
        transform = _common_transform(parts)
        for index, sample in samples.items():
            _require_same(transform, _raw_image(*_located(dataset, index)), _input_array(sample))
    except (_UnrecordedError, InputRecordError) as error:
        is_shown = record.refuses_raw or any(_normalises(getattr(part, "transform", None)) for part in parts)
        return replace(record, kind=PREPARED, reason=str(error), refuses_raw=is_shown)
    return replace(record, kind=TRANSFORM, transform=transform, refuses_raw=False)


def hugging_face_record() -> InputRecord:
    """The record of stored rows, which only the user's code turns into tensors."""
    return InputRecord(kind=PREPARED, reason=_HUGGING_FACE)


def with_scaling(record: InputRecord, *, scales_bytes: bool) -> InputRecord:
    """A dataset's record for a task, in which bflnode may divide uint8 samples by 255."""
    if record.dtype != "uint8":
        return record
    if record.transform is None:
        return replace(record, is_scaled=scales_bytes)
    if scales_bytes:
        return replace(record, is_scaled=True, transform=replace(record.transform, is_scaled=True))
    reason = "the test transform leaves the pixels as uint8"
    return replace(record, kind=PREPARED, transform=None, reason=reason, refuses_raw=record.transform.size != ())


def without_statistics(record: InputRecord) -> InputRecord:
    """The record without the parts that may have been computed from the samples' values."""
    if record.transform is None or not record.transform.mean:
        return replace(record, refuses_raw=False, has_byte_levels=False)
    reason = "the mean and standard deviation of the requester's transform are not published"
    return replace(record, kind=PREPARED, transform=None, reason=reason, refuses_raw=True)


def _has_byte_levels(sample: NDArray[Any]) -> bool:
    if sample.dtype.kind != "f" or not ((sample >= 0) & (sample <= 1)).all():
        return False
    levels = np.unique(sample) * 255
    return len(levels) >= MIN_LEVELS and bool(np.abs(levels - levels.round()).max() < 1e-3)


def _input_array(sample: Any) -> NDArray[Any] | None:
    """The one array of a sample that is not its target, if there is exactly one."""
    if isinstance(sample, Mapping):
        found = [one for name, one in sample.items() if name not in TARGET_NAMES]
    else:
        found = list(sample[:-1] or sample) if isinstance(sample, tuple | list) else [sample]
    if len(found) != 1:
        return None
    value: Any = found[0].values if isinstance(found[0], Row) else found[0]
    if is_tensor(value):
        with suppress(TypeError, RuntimeError):  # bfloat16, or not dense
            value = value.numpy(force=True)
    return value if isinstance(value, np.ndarray) and value.dtype.kind in "biuf" else None


def _torch_wrapper(dataset: Any) -> str:
    kind = type(dataset)
    return kind.__name__ if kind.__module__ == "torch.utils.data.dataset" else ""


def _parts(dataset: Any) -> Iterator[Any]:
    """The datasets inside any `Subset` and `ConcatDataset`."""
    match _torch_wrapper(dataset):
        case "Subset":
            yield from _parts(dataset.dataset)
        case "ConcatDataset":
            yield from (part for inner in dataset.datasets for part in _parts(inner))
        case _:
            yield dataset


def _located(dataset: Any, index: int) -> tuple[Any, int]:
    """The one of `_parts` that has a sample, and the sample's index there."""
    match _torch_wrapper(dataset):
        case "Subset":
            return _located(dataset.dataset, int(dataset.indices[index]) % len(dataset.dataset))
        case "ConcatDataset":
            place = bisect_right(dataset.cumulative_sizes, index)
            return _located(dataset.datasets[place], index - [0, *dataset.cumulative_sizes][place])
    return dataset, index


def _holds_arrays(dataset: Any) -> bool:
    if _torch_wrapper(dataset) == "StackDataset":
        columns = dataset.datasets
        return all(map(_holds_arrays, columns.values() if isinstance(columns, Mapping) else columns))
    is_plain = type(dataset) in (list, tuple) or isinstance(dataset, np.ndarray) or is_tensor(dataset)
    return is_plain or _torch_wrapper(dataset) == "TensorDataset"


def _common_transform(parts: Sequence[Any]) -> ImageTransform:
    found = {_checked_transform(part) for part in {id(part): part for part in parts}.values() if len(part)}
    if len(found) != 1:
        raise _UnrecordedError("the parts of the ConcatDataset have different transforms")
    return found.pop()


def _checked_transform(dataset: Any) -> ImageTransform:
    from PIL import Image

    if type(dataset).__module__.startswith("datasets."):
        raise _UnrecordedError(_HUGGING_FACE)
    if not getattr(type(dataset).__getitem__, "__module__", "").startswith(_DATASET_LIBRARIES):
        raise _UnrecordedError(f"the dataset {_name(dataset)} prepares its samples with its own code")
    loader = getattr(dataset, "loader", None)
    if loader is not None and getattr(loader, "__module__", "") != "torchvision.datasets.folder":
        raise _UnrecordedError("the dataset has its own image loader")
    if getattr(dataset, "transform", None) is None:
        raise _UnrecordedError("the dataset has no `transform`")
    steps = list(_steps(dataset.transform))
    if unknown := [step for step in steps if _library_name(step) not in _READERS]:
        raise _UnrecordedError(f"the test transform has the step {_name(unknown[0])}")
    mode = _raw_image(dataset, 0).mode
    transform, form = ImageTransform(mode=mode, is_scaled=False), "pil"
    for step in steps:
        transform, form = _READERS[_library_name(step)](step, transform, form)
    if not transform.resize:
        transform = replace(transform, resizes="pil")
    for size in PROBE_SIZES:
        noise = np.random.default_rng(0).integers(40, 216, (*size, 3), np.uint8)
        image = Image.fromarray(noise).convert(mode)
        _require_same(transform, image, _input_array(dataset.transform(image)))
    return transform


def _raw_image(dataset: Any, index: int) -> Any:
    """A library dataset's image before its transform."""
    from PIL import Image

    bare = copy.copy(dataset)
    bare.transform = bare.transforms = bare.target_transform = None
    if not isinstance(image := bare[index][0], Image.Image):
        raise _UnrecordedError("the dataset does not start from PIL images")
    return image


def _require_same(transform: ImageTransform, image: Any, real: NDArray[Any] | None) -> None:
    level = (1 / 255 if transform.is_scaled else 1) / np.abs(np.array(transform.std or (1.0,)))
    replayed = replay(transform, image)
    if real is not None and real.shape == replayed.shape and real.dtype in (np.uint8, np.float32):
        errors = np.abs(replayed - real).reshape(transform.channels, -1).max(axis=1)
        if (errors <= TOLERANCE * level).all():
            return
    raise _UnrecordedError("the test transform's steps cannot be replayed in their order or with their options")


def _name(value: Any) -> str:
    name = str(getattr(value, "__name__", type(value).__name__))
    return name[:_MAX_NAME] if name.isascii() and name.isprintable() else "?"


def _library_name(step: Any) -> str:
    """The class of a library's step; empty for a subclass or a function, which may do anything."""
    return type(step).__name__ if type(step).__module__.startswith(_STEP_LIBRARIES) else ""


def _steps(transform: Any) -> Iterator[Any]:
    match _library_name(transform):
        case "Compose":
            yield from (step for inner in transform.transforms for step in _steps(inner))
        case "Sequential":
            yield from (step for inner in transform for step in _steps(inner))
        case _:
            yield transform


def _normalises(transform: Any) -> bool:
    steps = (step for step in _steps(transform) if _library_name(step) in ("Normalize", "ImageClassification"))
    return any(any(_values(step.mean, float)) or set(_values(step.std, float)) != {1} for step in steps)


def _values(given: Any, kind: type) -> tuple[Any, ...]:
    return tuple(map(kind, np.ravel(given.tolist() if hasattr(given, "tolist") else given).tolist()))


_State = tuple[ImageTransform, str]
"""The steps so far, and the form of their result: `pil`, `uint8` or `float`."""


def _resize(step: Any, transform: ImageTransform, form: str, size: Any = None) -> _State:
    from PIL.Image import Resampling

    if getattr(step, "max_size", None):
        raise _UnrecordedError("the test transform has a Resize with max_size")
    mode = getattr(step.interpolation, "value", step.interpolation)
    if isinstance(mode, int):  # v2 keeps a constant of Pillow, which v1 converts
        mode = Resampling(mode).name.lower()
    resize = _values(step.size if size is None else size, int)
    antialias = form == "pil" or step.antialias is True
    return replace(transform, resize=resize, filter=mode, resizes=form, antialias=antialias), form


def _crop(step: Any, transform: ImageTransform, form: str) -> _State:
    return replace(transform, crop=_values(step.size, int)), form


def _normalise(step: Any, transform: ImageTransform, form: str) -> _State:
    return replace(transform, mean=_values(step.mean, float), std=_values(step.std, float)), form


def _grey(step: Any, transform: ImageTransform, form: str) -> _State:
    return replace(transform, mode="L", repeats_grey=step.num_output_channels == 3), form


def _rgb(_: Any, transform: ImageTransform, form: str) -> _State:
    return replace(transform, repeats_grey=transform.mode == "L"), form


def _to_floats(step: Any, transform: ImageTransform, form: str) -> _State:
    is_scaled = transform.is_scaled if form == "float" else getattr(step, "scale", True)
    return replace(transform, is_scaled=is_scaled), "float"


def _to_bytes(_: Any, transform: ImageTransform, form: str) -> _State:
    return transform, "uint8" if form == "pil" else form


def _convert(step: Any, transform: ImageTransform, form: str) -> _State:
    return (transform, form) if str(step.dtype) == "torch.uint8" else _to_floats(step, transform, form)


def _preset(step: Any, transform: ImageTransform, form: str) -> _State:
    """The result of torchvision's `weights.transforms()`."""
    transform = replace(_resize(step, transform, form, step.resize_size)[0], crop=_values(step.crop_size * 2, int)[:2])
    return _normalise(step, *_to_floats(step, transform, form))


_READERS: dict[str, Callable[[Any, ImageTransform, str], _State]] = {
    "Resize": _resize,
    "CenterCrop": _crop,
    "Normalize": _normalise,
    "Grayscale": _grey,
    "RGB": _rgb,
    "ImageClassification": _preset,
    "Flatten": lambda _, transform, form: (replace(transform, is_flattened=True), form),
    **dict.fromkeys(("ToTensor", "MaybeToTensor"), _to_floats),
    **dict.fromkeys(("PILToTensor", "MaybePILToTensor", "ToImage"), _to_bytes),
    **dict.fromkeys(("ToDtype", "ConvertImageDtype"), _convert),
    **dict.fromkeys(("ToPureTensor", "Identity"), lambda _, transform, form: (transform, form)),
}
"""The deterministic steps, by their class."""
