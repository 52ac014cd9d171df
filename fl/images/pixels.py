"""Converts an opened image to a model's pixels: bit depth, transparency, orientation, channels and size."""

import struct
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from .formats import UnsupportedImage
from .intensity import Intensity, Remark, default_range, scale_greys

if TYPE_CHECKING:
    from PIL.Image import Image

PARSER_FAILURES = (
    *(OSError, EOFError, ValueError, TypeError, LookupError, ArithmeticError),
    *(AttributeError, AssertionError, RuntimeError, MemoryError, struct.error),
)
"""The errors of tarfile and Pillow's decoders on damaged files: they check little before they compute."""

MAX_IMAGE_PIXELS = 64 * 10**6
"""Pixels of one image before it is scaled, against decompression bombs."""

GREY_MODES = frozenset({"1", "L", "LA", "La", "F", "I", "I;16", "I;16B", "I;16L", "I;16N"})
"""Pillow's modes without colour."""

MODES = {1: "L", 3: "RGB"}
"""Pillow's mode for a number of channels."""


ORIENTATION = 0x0112
"""The EXIF tag that says how a camera was held."""


def shrunk(original: "Image", whole: "Image", side: int) -> NDArray[np.uint8]:
    """`in_shape` for an encoder: an image of more than `side` squared pixels is resized to that square."""
    is_large = whole.width * whole.height > side**2
    return in_shape(original, whole, (0, side, side) if is_large else None, is_bicubic=True)


def in_shape(
    original: "Image", whole: "Image", shape: tuple[int, int, int] | None, *, is_bicubic: bool = False
) -> NDArray[np.uint8]:
    """Convert, turn and resize the 8-bit version of an image."""
    from PIL import Image

    channels = (shape is not None and shape[0]) or (1 if original.mode in GREY_MODES else 3)
    seen = upright(original, whole if whole.mode == MODES[channels] else whole.convert(MODES[channels]))
    if shape is not None and (seen.height, seen.width) != shape[1:]:
        seen = seen.resize((shape[2], shape[1]), Image.Resampling.BICUBIC if is_bicubic else Image.Resampling.BILINEAR)
    pixels = np.asarray(seen, dtype=np.uint8)
    return pixels[np.newaxis] if channels == 1 else np.ascontiguousarray(pixels.transpose(2, 0, 1))


def with_bytes(image: "Image", intensity: Intensity | None, default: Intensity | None, remarks: set[Remark]) -> "Image":
    """The image with at most 8 bits for each value; Pillow by itself cuts deeper greys off at 255."""
    from PIL import Image

    if not image.mode.startswith(("I", "F")):
        if intensity is not None:
            remarks.add(Remark.UNSCALED)
        return image
    if intensity is None and (image.mode == "F" or (image.mode == "I" and image.format == "TIFF")):
        raise UnsupportedImage(
            "has signed or 32-bit pixels, whose value range is unknown: save it with 8 or 16 bits, unsigned, or set "
            "`intensity` in the task"
        )
    values = np.asarray(image)
    return Image.fromarray(scale_greys(values, intensity or default or default_range(values, remarks), remarks))


def on_ground(image: "Image") -> "Image":
    """The image on white, as viewers show it; on black if all its ink is white and would vanish."""
    from PIL import Image

    if not image.has_transparency_data:
        return image
    inked = image.convert("RGBA")
    lowest, highest = inked.getchannel("A").getextrema()
    if lowest == 255:
        return image
    whole = Image.alpha_composite(Image.new("RGBA", inked.size, "white"), inked)
    if highest and all(band == (255, 255) for band in whole.getextrema()):
        whole = Image.alpha_composite(Image.new("RGBA", inked.size, "black"), inked)
    return whole.convert("RGB")


def upright(image: "Image", converted: "Image") -> "Image":
    """The converted image as it was meant to be looked at; with damaged EXIF data, as it lies.

    Pillow's `exif_transpose` writes all EXIF data anew as well, and fails where one tag is odd.
    """
    from PIL import Image

    turns = {
        2: Image.Transpose.FLIP_LEFT_RIGHT,
        3: Image.Transpose.ROTATE_180,
        4: Image.Transpose.FLIP_TOP_BOTTOM,
        5: Image.Transpose.TRANSPOSE,
        6: Image.Transpose.ROTATE_270,
        7: Image.Transpose.TRANSVERSE,
        8: Image.Transpose.ROTATE_90,
    }
    try:
        turn = turns.get(image.getexif().get(ORIENTATION, 1))
    except (SyntaxError, *PARSER_FAILURES):
        return converted
    return converted if turn is None else converted.transpose(turn)
