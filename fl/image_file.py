"""One image file as the pixels that a person sees in it.

Here belongs everything about a single image: which formats are read, which way is up, how deep its greys are, what lies
behind transparent ink, its size. Which images make up a data set is in `image_folder`.
"""

import io
import struct
from functools import cache
from importlib.util import find_spec
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from .samples import printable

if TYPE_CHECKING:
    from PIL.Image import Image

PARSER_FAILURES = (
    *(OSError, EOFError, ValueError, TypeError, LookupError, ArithmeticError),
    *(AttributeError, AssertionError, RuntimeError, MemoryError, struct.error),
)
"""What tarfile and Pillow's decoders raise on damaged files: they check little before they compute."""

HEIC_SUFFIXES = frozenset({".heic", ".heif"})
"""How photographs of many phones end; reading them needs the extra `heic`."""

HAS_HEIC = find_spec("pillow_heif") is not None

IMAGE_SUFFIXES = frozenset(
    {
        *(".jpg", ".jpeg", ".jfif", ".png", ".bmp", ".gif", ".webp", ".ppm", ".pgm", ".tif", ".tiff"),
        *(HEIC_SUFFIXES if HAS_HEIC else ()),
    }
)
"""How the names of images end that can be read."""

IMAGE_FORMATS = ("JPEG", "PNG", "BMP", "GIF", "WEBP", "PPM", "TIFF", *(("HEIF",) if HAS_HEIC else ()))
"""Decoders that are tried: fewer than Pillow has, each is a parser of foreign bytes."""

MAX_IMAGE_PIXELS = 64 * 10**6
"""Pixels of one image before it is scaled, against decompression bombs."""

GREY_MODES = frozenset({"1", "L", "LA", "La", "I", "I;16", "I;16B", "I;16L", "I;16N"})
"""Pillow's modes without colour."""

MODES = {1: "L", 3: "RGB"}
"""Pillow's mode for a number of channels."""

FAINT = 16
"""If all pixels of a whole data set are below this, its 16-bit greys have but 12 bits: cameras save them so."""

_ORIENTATION = 0x0112
"""The EXIF tag that says how a camera was held."""


class UnreadableImage(ValueError):
    """This file can't be read as an image; the message says why, and names no file."""


def decode(content: bytes, shape: tuple[int, int, int] | None, *, grey_bits: int = 16) -> NDArray[np.uint8]:
    """One image as (channels, height, width).

    Args:
        content: of the file.
        shape: channels (1 or 3, or 0 for the image's own), height, width to convert to; without it, the image's own.
        grey_bits: how many bits white has in a grey image with 16 bits for each pixel; see `FAINT`.

    Raises:
        UnreadableImage: it is damaged, too large, or of another format.
    """
    from PIL import Image, UnidentifiedImageError

    _add_heic()
    try:
        with Image.open(io.BytesIO(content), formats=IMAGE_FORMATS) as image:
            width, height = image.size
            if width * height > MAX_IMAGE_PIXELS:
                raise UnreadableImage(f"is {width}x{height} pixels: scale it down")
            # Pillow's draft mode would be four times as fast, but every eighth value would differ by one: data that
            # were read before, and results on them, could not be made again.
            image.load()
            channels = (shape is not None and shape[0]) or (1 if image.mode in GREY_MODES else 3)
            whole = _on_ground(_with_bytes(image, grey_bits))
            seen = _upright(image, whole if whole.mode == MODES[channels] else whole.convert(MODES[channels]))
            if shape is not None and (seen.height, seen.width) != shape[1:]:
                seen = seen.resize((shape[2], shape[1]), Image.Resampling.BILINEAR)
    except UnreadableImage:
        raise
    except UnidentifiedImageError as error:
        raise UnreadableImage(f"is not a readable image (none of {', '.join(IMAGE_FORMATS)})") from error
    except (SyntaxError, Image.DecompressionBombError, *PARSER_FAILURES) as error:
        raise UnreadableImage(f"is not a readable image ({printable(str(error))})") from error
    pixels = np.asarray(seen, dtype=np.uint8)
    return pixels[np.newaxis] if channels == 1 else np.ascontiguousarray(pixels.transpose(2, 0, 1))


@cache
def _add_heic() -> None:
    """Give Pillow the decoder of .heic, which is a package of its own."""
    if HAS_HEIC:
        from pillow_heif import register_heif_opener

        register_heif_opener()


def _with_bytes(image: "Image", grey_bits: int) -> "Image":
    """The image with at most 8 bits for each value; Pillow by itself cuts deeper greys off at 255.

    Like Pillow for 16-bit colours, this keeps the upper byte.
    """
    from PIL import Image

    if image.mode == "F" or (image.mode == "I" and image.format == "TIFF"):
        raise UnreadableImage("has 32-bit pixels, whose value range is unknown: save it with 8 or 16 bits")
    if not image.mode.startswith("I"):
        return image
    return Image.fromarray(np.minimum(np.asarray(image).astype(np.uint16) >> (grey_bits - 8), 255).astype(np.uint8))


def _on_ground(image: "Image") -> "Image":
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


def _upright(image: "Image", converted: "Image") -> "Image":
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
        turn = turns.get(image.getexif().get(_ORIENTATION, 1))
    except (SyntaxError, *PARSER_FAILURES):
        return converted
    return converted if turn is None else converted.transpose(turn)
