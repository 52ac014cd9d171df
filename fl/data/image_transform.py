"""Replays a recorded image transform as torchvision computes it. Only the resizing of a tensor imports torch."""

from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from ._input_record import MAX_SIDE, ImageTransform

if TYPE_CHECKING:
    from PIL.Image import Image

MAX_RESIZED_PIXELS = 4 * MAX_SIDE**2
"""Resizing by the shorter side would otherwise turn a thin strip into an image of any size."""


def replay(transform: ImageTransform, image: "Image") -> NDArray[np.float32]:
    """The model's input for an image: (channels, height, width), or a vector if the transform flattens it.

    As in torchvision's `ImageFolder`, EXIF orientation is ignored and an alpha channel is dropped.

    Raises:
        ValueError: the resized image would be too large.
    """
    from PIL.Image import Resampling

    for mode in () if image.mode == transform.mode else ("RGB", transform.mode):
        image = image if image.mode == mode else image.convert(mode)
    height, width = size = _resized_size(transform.resize, image.height, image.width)
    if size != (image.height, image.width):
        if height * width > MAX_RESIZED_PIXELS:
            raise ValueError(f"it would be resized to {width}x{height} pixels")
        if transform.resizes == "pil":
            image = image.resize((width, height), Resampling[transform.filter.upper()])
    pixels: NDArray[Any] = np.atleast_3d(np.asarray(image)).transpose(2, 0, 1)
    divisor = np.float32(255 if transform.is_scaled else 1)
    if transform.resizes == "float":
        pixels, divisor = pixels / divisor, np.float32(1)
    if pixels.shape[1:] != size:
        pixels = _resized_tensor(transform, pixels, size)
    if transform.crop:
        pixels = _centre(pixels, transform.crop)
    values = np.empty((transform.channels, *pixels.shape[1:]), np.float32)
    values[:] = pixels
    values /= divisor
    if transform.mean:
        values -= np.array(transform.mean, np.float32)[:, None, None]
        values /= np.array(transform.std, np.float32)[:, None, None]
    return values.reshape(-1) if transform.is_flattened else values


def _resized_size(resize: tuple[int, ...], height: int, width: int) -> tuple[int, int]:
    if len(resize) == 1:
        shorter = min(height, width)
        return resize[0] * height // shorter, resize[0] * width // shorter
    return (resize[0], resize[1]) if resize else (height, width)


def _resized_tensor(transform: ImageTransform, pixels: NDArray[Any], size: tuple[int, int]) -> NDArray[Any]:
    import torch

    batch, is_smooth = torch.from_numpy(pixels.copy(order="K"))[None], transform.filter != "nearest"
    # torchvision v2 takes the bilinear kernel for uint8 only where that is vectorised.
    is_vectorised = torch.backends.cpu.get_cpu_capability() in ("AVX2", "AVX512")
    is_rounded = transform.resizes == "uint8" and transform.filter == "bilinear" and not is_vectorised
    resized = torch.nn.functional.interpolate(
        batch.float() if is_rounded else batch,
        size,
        mode=transform.filter,
        align_corners=False if is_smooth else None,
        antialias=is_smooth and transform.antialias,
    )[0]
    found: NDArray[Any] = (resized.round() if is_rounded else resized).numpy()
    return found


def _centre(pixels: NDArray[Any], crop: tuple[int, ...]) -> NDArray[Any]:
    missing = [max(0, kept - side) for kept, side in zip(crop, pixels.shape[1:], strict=True)]
    if any(missing):
        pixels = np.pad(pixels, [(0, 0), *((one // 2, (one + 1) // 2) for one in missing)])
    top, left = (round((side - kept) / 2) for kept, side in zip(crop, pixels.shape[1:], strict=True))
    return pixels[:, top : top + crop[0], left : left + crop[1]]
