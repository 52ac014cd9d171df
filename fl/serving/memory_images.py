"""Converts PIL images and arrays to a batch for a model, by the steps that image files take."""

import logging
from collections.abc import Callable, Sequence
from pathlib import PurePosixPath
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.encoders import Encoder
from bflnode.fl.images.formats import UnsupportedImage
from bflnode.fl.images.intensity import Intensity, Remark, scale_greys
from bflnode.fl.images.pixels import MAX_IMAGE_PIXELS, MODES, PARSER_FAILURES, in_shape, on_ground, shrunk, with_bytes
from bflnode.fl.images.report import describe_remarks, describe_unknown_depth

_log = logging.getLogger(__name__)

Shape = tuple[int, int, int]

LAST_CHANNELS = (1, 3, 4)
"""The sizes of a last axis that holds channels: grey, RGB and RGBA."""

ALPHA_CHANNELS = (2, 4)
"""The channels of a grey and of a colour image with transparency."""

_AXES_ADVICE = "give one image as [image], and a batch of grey images as list(batch) or with a channel axis"


def image_batch(inputs: Any, shape: Shape, intensity: Intensity | None, encoder: Encoder | None) -> NDArray[Any] | None:
    """Images as (samples, channels, height, width); None if the inputs are no images, or the model takes none.

    Arrays that fit the model after a transposition keep their values and type. All other images become uint8.

    Args:
        inputs: a PIL image, an array of one image or of a batch, or a sequence of single images.
        shape: the model's input shape, which is that of an embedding if there is an encoder.
        intensity: the task's range for grey values of more than 8 bits.
        encoder: the task's image encoder.

    Raises:
        DatasetError: an image cannot be converted.
    """
    if encoder is None and (shape[0] not in MODES or shape[:2] == (1, 1)):
        return None
    if _is_array(inputs, 4) and (inputs.shape[1:] == shape or (encoder is not None and inputs.shape[1] in MODES)):
        return np.asarray(inputs)
    shape = shape if encoder is None else (3, encoder.spec.size, encoder.spec.size)
    if not (images := _single_images(inputs, shape)):
        return None
    images = [_channels_first(one, shape) if isinstance(one, np.ndarray) else one for one in images]
    if all(isinstance(one, np.ndarray) and (one.shape, one.dtype) == (shape, images[0].dtype) for one in images):
        return np.stack(images)
    batch, remarks = np.empty((len(images), *shape), np.uint8), dict[Remark, list[PurePosixPath]]()
    for index, image in enumerate(images):
        name, own = f"image {index}", set[Remark]()
        try:
            batch[index] = _converted(image, shape, intensity, encoder, own)
        except UnsupportedImage as error:
            raise DatasetError(f"{name} {error}") from error
        except (SyntaxError, *PARSER_FAILURES) as error:
            cause = printable(str(error)) or "its file is closed"
            raise DatasetError(f"{name} cannot be read ({cause}): open it again, or give its path") from error
        for remark in own:
            remarks.setdefault(remark, []).append(PurePosixPath(name))
    for warning in (*describe_remarks(remarks, len(images)), *describe_unknown_depth(remarks)):
        _log.warning("%s", warning)
    return batch


def as_batch(inputs: Any, shape: Shape) -> NDArray[Any] | None:
    """Prepared floats as a batch, if they are one sample of this shape or a list of such. They are never resized."""
    items = [inputs] if isinstance(inputs, np.ndarray) else inputs
    return np.stack(items) if all(getattr(one, "shape", None) == shape for one in items) else None


def raw_images(inputs: Any, shape: tuple[int, ...], warn: Callable[[str], object], *, is_grey: bool) -> list[Any]:
    """PIL images as they are, and uint8 arrays of any size with their channels first; raises `DatasetError`.

    `shape` is that of a transformed image, as far as it is known. It decides only where an array's axes are ambiguous.
    `is_grey` says that the transform converts images to grey.
    """
    whole = (shape[0], shape[1], shape[2]) if len(shape) == 3 else (shape[0], 0, 0)
    if _is_array(inputs, 3) and inputs.dtype == np.uint8:
        images: list[Any] = _one_or_grey_images(inputs, whole, warn, is_grey=is_grey)
    else:
        images = _single_images(inputs, whole)
    if not images or any(isinstance(one, np.ndarray) and one.dtype != np.uint8 for one in images):
        raise DatasetError(
            "these inputs are not all raw images: give paths, PIL images or uint8 arrays, and a single grey array "
            "(height, width) in a list; or give only prepared floats"
        )
    return [_with_alpha_first(one, whole) if isinstance(one, np.ndarray) else one for one in images]


def _one_or_grey_images(
    array: NDArray[Any], shape: Shape, warn: Callable[[str], object], *, is_grey: bool
) -> list[NDArray[Any]]:
    """Three axes are one image or a batch of grey images. A batch's size must not decide that unnoticed."""
    if array.shape[2] in (*LAST_CHANNELS, *ALPHA_CHANNELS) and array.shape[1:] != shape[1:]:
        return [array]
    if len(array) in ALPHA_CHANNELS and not is_grey:
        raise DatasetError(
            f"an array of the shape {array.shape} is one image with an alpha channel, or {len(array)} grey images: "
            f"{_AXES_ADVICE}"
        )
    if len(array) == shape[0] == 3:
        if is_grey:
            warn(f"an array (3, height, width) is read as one colour image: {_AXES_ADVICE}")
        return [array]
    if len(array) > 1 and (len(array) <= max(ALPHA_CHANNELS) or shape[0] == 3):
        warn(f"an array's first axis is read as a batch of grey images, but up to 4 can be channels: {_AXES_ADVICE}")
    return list(array)


def _with_alpha_first(image: NDArray[Any], shape: Shape) -> NDArray[Any]:
    """`_channels_first`, which also takes an alpha channel in the layouts of torchvision and Pillow."""
    if image.ndim == 3 and len(image) not in MODES and image.shape[2] not in LAST_CHANNELS:
        is_first, is_last = len(image) in ALPHA_CHANNELS, image.shape[2] in ALPHA_CHANNELS
        if is_first != is_last:
            return image if is_first else image.transpose(2, 0, 1)
    return _channels_first(image, shape)


def _is_array(value: Any, *axes: int) -> bool:
    return isinstance(value, np.ndarray) and value.dtype.kind in "biuf" and value.ndim in axes and value.size > 0


def _single_images(inputs: Any, shape: Shape) -> list[Any]:
    """Empty for other inputs. A bare matrix is no image, because it may hold a flattened sample in each row."""
    from PIL.Image import Image

    if isinstance(inputs, Image):
        return [inputs]
    if _is_array(inputs, 4):
        return list(inputs)
    if _is_array(inputs, 3):
        has_last_channels = inputs.shape[2] in LAST_CHANNELS and inputs.shape[1:] != shape[1:]
        return [inputs] if has_last_channels or len(inputs) == shape[0] == 3 else []
    is_list = isinstance(inputs, Sequence) or getattr(inputs, "ndim", 0) == 1
    images = list(inputs) if is_list and not isinstance(inputs, str | bytes) else []
    return images if all(isinstance(one, Image) or _is_array(one, 2, 3) for one in images) else []


def _channels_first(image: NDArray[Any], shape: Shape) -> NDArray[Any]:
    if image.ndim == 2:
        return image[np.newaxis]
    turned = image.transpose(2, 0, 1)
    possible = [image] * (len(image) in MODES) + [turned] * (len(turned) in LAST_CHANNELS)
    possible = [one for one in possible if one.shape == shape][:1] or possible
    if len(possible) != 1:
        raise DatasetError(
            f"an image has the shape {image.shape}, which does not show its channel axis: give a PIL image, or "
            f"{shape} as uint8"
        )
    return possible[0]


def _converted(
    image: Any, shape: Shape, intensity: Intensity | None, encoder: Encoder | None, remarks: set[Remark]
) -> NDArray[np.uint8]:
    from PIL import Image

    if isinstance(image, np.ndarray):
        levels = _levels(image, intensity, remarks)
        image = whole = Image.fromarray(levels[0] if len(levels) == 1 else levels.transpose(1, 2, 0))
    else:
        if image.width * image.height > MAX_IMAGE_PIXELS:
            raise UnsupportedImage(f"is {image.width}x{image.height} pixels: scale it down")
        image.load()
        whole = with_bytes(image, intensity, None, remarks)
    if encoder is None:
        return in_shape(image, on_ground(whole), shape)
    return encoder.resize(shrunk(image, on_ground(whole), encoder.spec.size))


def _levels(image: NDArray[Any], intensity: Intensity | None, remarks: set[Remark]) -> NDArray[np.uint8]:
    """An array as uint8, by the rules for a batch that needs no conversion."""
    if image.dtype == np.uint8:
        return image
    if image.dtype.kind != "f" and intensity is not None:
        return scale_greys(image, intensity, remarks)
    if image.dtype.kind != "f" or not 0 <= image.min() <= image.max() <= 1:
        raise UnsupportedImage(
            f"has {image.dtype} values from {image.min():g} to {image.max():g}: give pixels from 0 to 255 as uint8, "
            "or floats from 0 to 1"
        )
    levels: NDArray[np.uint8] = np.rint(image * 255).astype(np.uint8)
    return levels
