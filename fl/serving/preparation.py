"""Decides by a model's input record how a caller's inputs become samples: converted, warned about or refused.

Raw inputs are image files, their contents, PIL images and uint8 pixels. Floats count as prepared. This module does not
import torch, because `model predict` runs an own model in another process.
"""

import os
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import ARRAYS, IMPORTED, PREPARED, TRANSFORM, ImageTransform, InputRecord
from bflnode.fl.data.sample_trees import is_tensor
from bflnode.fl.data.samples import MAX_UNSCALED, DatasetError, as_float, read_npz
from bflnode.fl.images.file import UnreadableImage
from bflnode.fl.images.file_tree import is_image_file
from bflnode.fl.images.pixels import MODES
from bflnode.fl.loaders.datasets import PREDICTION_INPUTS
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.readers.formats import is_table

from .given_inputs import is_path
from .memory_images import image_batch, raw_images
from .raw_images import TransformedImages, open_image
from .unlabelled import ARCHIVE_SUFFIXES, ARRAY_SUFFIX, read_unlabelled

_CHANGED = "the task's `step`, `collate` or own loop changed the samples before `forward` got them"

SAVE_ADVICE = f"save samples as the model takes them with numpy.savez(FILE, {PREDICTION_INPUTS}=samples)"


@dataclass(frozen=True, slots=True, kw_only=True)
class Consumer:
    """A model and its front end, as far as preparing depends on them.

    Attributes:
        warn: shows a warning, and each text only once.
        shape: the model's input shape, with any axes that bflnode has added; empty if it is unknown.
        is_own: whether the model is a user's module.
        reads_images: whether the caller goes on to convert image files to `shape`, as for imported images.
        scales_bytes: whether the caller goes on to divide uint8 inputs by 255.
        is_command: whether the inputs come from the command line, which has other remedies than Python.
        progress: of the reading of a folder.
    """

    warn: Callable[[str], object]
    shape: tuple[int, ...] = ()
    is_own: bool = False
    reads_images: bool = True
    scales_bytes: bool = True
    is_command: bool = False
    progress: Progress = silent


def prepare(record: InputRecord | None, inputs: Any, consumer: Consumer, *, prepared: bool = False) -> Any:
    """The inputs as `TransformedImages`, as an array of samples, or unchanged for the reader of imported data.

    For a command, image files that are converted here come as `Unlabelled`, with their names.

    Args:
        record: None for a model that has none.
        inputs: anything that a caller has given.
        consumer: the model.
        prepared: whether the caller states that the inputs are ready for the model's `forward`.

    Raises:
        ValueError: raw inputs would skip a step, or cannot be read.
    """
    inputs = list(inputs) if isinstance(inputs, Iterator) and consumer.reads_images else inputs
    given = inputs
    if is_path(inputs) and Path(inputs).suffix.lower() == ARRAY_SUFFIX:
        is_exact = prepared or is_recorded(record) or (record is not None and not consumer.scales_bytes)
        given = read_samples_as_given(Path(inputs)) if is_exact or consumer.is_own else inputs
        inputs = given if is_exact else inputs
    has_bytes = _has_bytes(given)
    if has_bytes and record is not None and (transform := record.transform) and _are_transformed(record, given):
        if transform.resize and transform.crop and not prepared:  # otherwise a second pass would change nothing
            consumer.warn(
                "these pixels have the type and shape of the transform's result, so they are not transformed: confirm "
                f"that with {_flag(consumer)}, or give raw images as files or with their channels last"
            )
        record = replace(record, kind=ARRAYS, transform=None)
    is_raw = not _are_samples_bytes(record, consumer) if has_bytes else _is_raw_source(record, given, consumer)
    if prepared:
        if is_raw:
            raise ValueError(f"{_flag(consumer)} is for floats, but these inputs are raw: leave it out, or give floats")
        return inputs
    _check(record, consumer, is_raw=is_raw, has_bytes=has_bytes)
    if not (is_raw or has_bytes):
        _warn_of_unscaled(record, inputs, consumer)
        return inputs
    if record is not None and record.transform is not None:
        shape = (consumer.reads_images and consumer.shape) or record.shape
        sources = _sources(inputs, record.transform, record.shape, consumer)
        return TransformedImages(record.transform, sources, shape, consumer.warn, consumer.progress)
    if record is not None and _has_plain_pixels(record):
        return _as_samples(record, _opened(inputs if record.shape or consumer.shape else given), consumer)
    return _opened(inputs)


def is_recorded(record: InputRecord | None) -> bool:
    """Whether a program gave the samples, so that the rules for imported files do not apply to arrays."""
    return record is not None and record.kind != IMPORTED


def takes_arrays(record: InputRecord | None) -> bool:
    """Whether the record shows that a sample is one array. Otherwise an own `forward` may itself take paths."""
    return record is not None and (record.kind != PREPARED or bool(record.dtype))


def read_samples_as_given(path: Path) -> NDArray[Any]:
    """The array `inputs` of an .npz, `as_given`; raises `DatasetError`."""
    inputs = read_npz(path, (PREDICTION_INPUTS,)).get(PREDICTION_INPUTS)
    if inputs is None or not inputs.ndim or not inputs.size or inputs.dtype.kind not in "fiu":
        raise DatasetError(f"{path} has no array {PREDICTION_INPUTS!r} of numbers: {SAVE_ADVICE}")
    return as_given(inputs, f"{path}: {PREDICTION_INPUTS}")


def as_given(inputs: NDArray[Any], name: str) -> NDArray[Any]:
    """A file's array with its values and axes, as float32, int64 or uint8; raises `DatasetError`."""
    if not inputs.ndim or inputs.dtype.kind not in "fiu":
        raise DatasetError(f"{name} is not an array of numbers: save one sample in each row")
    if not np.isfinite(inputs).all():
        raise DatasetError(f"{name} have a NaN or an infinity, clean the data first")
    if inputs.dtype == np.uint8:
        return inputs
    return inputs.astype(np.float32 if inputs.dtype.kind == "f" else np.int64, copy=False)


def _are_transformed(record: InputRecord, inputs: Any) -> bool:
    """Whether uint8 inputs are a batch of samples as a transform that ends in `PILToTensor` gives them."""
    return record.dtype == "uint8" and not isinstance(inputs, list) and tuple(inputs.shape[1:]) == record.shape


def _has_plain_pixels(record: InputRecord) -> bool:
    return record.kind == IMPORTED or (record.kind, record.dtype) == (ARRAYS, "uint8")


def _are_samples_bytes(record: InputRecord | None, consumer: Consumer) -> bool:
    """Whether uint8 inputs have the type of the training samples, as far as that is known."""
    if record is None or (record.kind == PREPARED and not record.dtype):
        return not consumer.scales_bytes
    return record.kind in (ARRAYS, PREPARED) and record.dtype == "uint8"


def _check(record: InputRecord | None, consumer: Consumer, *, is_raw: bool, has_bytes: bool) -> None:
    """Refuse raw inputs where a skipped step is shown, and warn where one is possible."""
    form = "floats in an .npz file" if consumer.is_command else "the float tensor"
    if not consumer.scales_bytes and _are_samples_bytes(record, consumer):
        form = f"the result with {_flag(consumer)}"
    if record is None:
        if consumer.is_own and (is_raw or has_bytes):
            consumer.warn(
                "the model's file does not record a transform or other preprocessing: if training had any, apply it "
                f"yourself and give {form}"
            )
        return
    is_known = (record.kind == TRANSFORM or _has_plain_pixels(record)) and not record.refuses_raw
    if record.changed_before_forward:
        cause, form = _CHANGED, "an .npz file" if consumer.is_command else "the tensor"
        remedy = f"prepare the inputs as your code does for testing, and give {form} with {_flag(consumer)}"
    elif (is_raw or has_bytes) and not is_known:
        cause = record.reason or f"the model was trained on {record.dtype or 'prepared'} arrays"
        remedy = f"prepare the inputs as for training, and give {form}"
    else:
        return
    if is_raw and record.refuses_raw:
        raise ValueError(f"raw inputs would skip a step, because {cause}: {remedy}")
    consumer.warn(f"these inputs may skip a step, because {cause}: {remedy}")


def _warn_of_unscaled(record: InputRecord | None, inputs: Any, consumer: Consumer) -> None:
    """Warn of float images from 0 to 255, unless the record allows for such samples."""
    if record is not None and (transform := record.transform) is not None:
        may_be_large = not transform.is_scaled
    else:
        may_be_large = record is not None and (record.refuses_raw or (record.dtype == "uint8" and not record.is_scaled))
    is_float = inputs.is_floating_point() if is_tensor(inputs) else _is_array(inputs) and inputs.dtype.kind == "f"
    if may_be_large or not is_float or 0 in inputs.shape:
        return
    is_image = inputs.ndim == 4 or (inputs.ndim == 3 and consumer.shape == (1, *inputs.shape[1:]))
    if is_image and tuple(inputs.shape[1:3]) != (1, 1) and inputs.min() >= 0 and MAX_UNSCALED < inputs.max() <= 255:
        consumer.warn("floats are not scaled: unless training had such floats, give pixels up to 255 as uint8")


def _as_samples(record: InputRecord, inputs: Any, consumer: Consumer) -> Any:
    """Raw images in the layout and scale of imported images or uint8 arrays, where the caller does not see to that."""
    shape = record.shape or consumer.shape
    has_last_channels = len(shape) == 3 and shape[0] not in MODES and shape[2] in MODES
    first = (shape[2], *shape[:2]) if has_last_channels else (1,) * (3 - len(shape)) + shape
    is_batch = (_is_array(inputs) or is_tensor(inputs)) and tuple(inputs.shape[1:]) in (shape, consumer.shape)
    are_images = len(first) == 3 and first[0] in MODES and first[:2] != (1, 1)
    if consumer.reads_images and not has_last_channels:
        return _as_arrays(inputs) if are_images and not is_batch else inputs
    is_divided = not consumer.scales_bytes and (record.is_scaled or record.kind == IMPORTED)

    def arranged(pixels: NDArray[Any]) -> NDArray[Any]:
        pixels = (pixels.transpose(0, 2, 3, 1) if has_last_channels else pixels).reshape(len(pixels), *shape)
        return as_float(pixels) if is_divided else pixels

    if are_images and not is_batch:
        wanted = first[0], first[1], first[2]
        if all(map(is_path, paths := _items(inputs))):
            read = [read_unlabelled(Path(one), wanted, progress=consumer.progress) for one in paths]
            samples = arranged(np.concatenate([one.inputs for one in read]))
            return replace(read[0], inputs=samples) if consumer.is_command else samples
        if (pixels := image_batch(_as_arrays(inputs), wanted, None, None)) is not None:
            return arranged(pixels)
    if not _has_bytes(inputs):
        raise ValueError(f"the model's record has no image size to convert to: {SAVE_ADVICE}, or give the tensor")
    if isinstance(inputs, list):
        inputs = np.stack(_as_arrays(inputs))
    return (inputs / 255 if is_tensor(inputs) else as_float(inputs)) if is_divided else inputs


def _sources(inputs: Any, transform: ImageTransform, trained: tuple[int, ...], consumer: Consumer) -> list[Any]:
    """Raw inputs as the sources of `TransformedImages`. `trained` is the shape of a training sample."""
    shape = (transform.channels, *(transform.size or trained[1:]))
    images = partial(raw_images, shape=shape, warn=consumer.warn, is_grey=transform.mode == "L")
    if _is_array(inputs) or is_tensor(inputs):
        return images(_as_arrays(inputs))
    return [
        Path(one) if is_path(one) else one if isinstance(one, bytes) else images([one])[0]
        for one in _as_arrays(_items(inputs))
    ]


def _opened(inputs: Any) -> Any:
    """The contents of image files as PIL images; other inputs as they are."""
    if not any(isinstance(one, bytes) for one in _items(inputs)):
        return inputs
    try:
        return [open_image(one) if isinstance(one, bytes) else one for one in _items(inputs)]
    except UnreadableImage as error:
        raise DatasetError(f"a bytes object {error}") from error


def _is_raw_source(record: InputRecord | None, inputs: Any, consumer: Consumer) -> bool:
    """Whether the inputs are files of images, their contents, or PIL images."""
    items, pillow = _items(inputs), sys.modules.get("PIL.Image")
    if not items or not (consumer.reads_images or takes_arrays(record)):
        return False
    if not is_path(first := items[0]):
        return any(isinstance(one, bytes) or (pillow is not None and isinstance(one, pillow.Image)) for one in items)
    path = Path(first)
    if not os.path.exists(path):  # noqa: PTH110 - Path's raises for a long text
        return record is not None and record.kind == TRANSFORM
    is_container = path.is_dir() or path.suffix.lower() in ARCHIVE_SUFFIXES
    return not is_table(path) and (is_container or is_image_file(path))


def _has_bytes(inputs: Any) -> bool:
    """Whether the inputs are uint8: one array or tensor, or a list of them. A tuple holds a model's several inputs."""
    items = inputs if isinstance(inputs, list) else [inputs]
    return bool(items) and all(
        (_is_array(one) or is_tensor(one)) and str(one.dtype).removeprefix("torch.") == "uint8" for one in items
    )


def _items(inputs: Any) -> list[Any]:
    has_objects = getattr(inputs, "ndim", 0) == 1 and getattr(inputs.dtype, "kind", "") in ("O", "U", "T")
    return list(inputs) if isinstance(inputs, list | tuple) or has_objects else [inputs]


def _as_arrays(inputs: Any) -> Any:
    if isinstance(inputs, list):
        return list(map(_as_arrays, inputs))
    return inputs.numpy(force=True) if is_tensor(inputs) else inputs


def _is_array(value: object) -> bool:
    return isinstance(value, np.ndarray) and value.dtype.kind in "biuf"


def _flag(consumer: Consumer) -> str:
    return "--prepared" if consumer.is_command else "prepared=True"
