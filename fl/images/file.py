"""One image file as the pixels that a person sees in it.

Here belongs everything about a single image: which formats are read, which way is up, how deep its greys are, what lies
behind transparent ink, its size. Which images make up a data set is in `image_listing`.
"""

import io
import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache, partial
from importlib.util import find_spec
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import ANY_VERSION
from bflnode.fl.data.samples import printable

from .formats import DICOM_SUFFIXES, EXPORT_SLICES, UnsupportedImage, is_dicom
from .intensity import Intensity, Remark, default_range, scale_greys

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
        *DICOM_SUFFIXES,
        *(HEIC_SUFFIXES if HAS_HEIC else ()),
    }
)
"""How the names of images end that can be read."""

IMAGE_FORMATS = ("JPEG", "PNG", "BMP", "GIF", "WEBP", "PPM", "TIFF", *(("HEIF",) if HAS_HEIC else ()))
"""Decoders that are tried: fewer than Pillow has, each is a parser of foreign bytes."""

MAX_IMAGE_PIXELS = 64 * 10**6
"""Pixels of one image before it is scaled, against decompression bombs."""

GREY_MODES = frozenset({"1", "L", "LA", "La", "F", "I", "I;16", "I;16B", "I;16L", "I;16N"})
"""Pillow's modes without colour."""

MODES = {1: "L", 3: "RGB"}
"""Pillow's mode for a number of channels."""


_ORIENTATION = 0x0112
"""The EXIF tag that says how a camera was held."""


class UnreadableImage(ValueError):
    """This file can't be read as an image; the message says why, and names no file."""


@dataclass(frozen=True, slots=True)
class DecodedImage:
    """One image.

    Attributes:
        pixels: (channels, height, width).
        remarks: observations for warnings.
        patient: DICOM's patient ID, only to warn that it repeats; it is never stored or shown.
        extent: see `read_dicom`.
    """

    pixels: NDArray[np.uint8]
    remarks: frozenset[Remark]
    patient: str = field(default="", repr=False)
    extent: Intensity | None = None


def decode_image(
    content: bytes, shape: tuple[int, int, int] | None, intensity: Intensity | None = None, version: int = ANY_VERSION
) -> DecodedImage:
    """Decode one image, the same way for training and for prediction.

    Args:
        content: the file's bytes.
        shape: channels (1 or 3, or 0 for the image's own), height, width to convert to; without it, the image's own.
        intensity: the task's range for grey images of more than 8 bits; None for the default.
        version: as in `Preprocessing`.

    Raises:
        UnreadableImage: it is damaged, too large, a volume, or of another format.
    """
    return _decode(content, partial(_in_shape, shape=shape), intensity, None, version=version)


def decode_shrunk(
    content: bytes, side: int, intensity: Intensity | None = None, version: int = ANY_VERSION
) -> DecodedImage:
    """Decode for an encoder: an image of more than `side` squared pixels is resized to that square (bicubic).

    The pixels equal those of `decode_image` after `Encoder.resize`, without copying a photograph at its full size.
    """

    def pixels(original: "Image", whole: "Image") -> NDArray[np.uint8]:
        is_large = whole.width * whole.height > side**2
        return _in_shape(original, whole, (0, side, side) if is_large else None, is_bicubic=True)

    return _decode(content, pixels, intensity, None, version=version)


def check_image(content: bytes, intensity: Intensity | None = None, version: int = ANY_VERSION) -> DecodedImage:
    """Give the errors and remarks of `decode_image`, with no pixels. For a JPEG this takes a third of the time."""
    return _decode(content, lambda *_: np.empty((1, 0, 0), np.uint8), intensity, None, is_draft=True, version=version)


def _decode(
    content: bytes,
    pixels: Callable[["Image", "Image"], NDArray[np.uint8]],
    intensity: Intensity | None,
    default: Intensity | None,
    *,
    is_draft: bool = False,
    version: int = ANY_VERSION,
) -> DecodedImage:
    from PIL import Image, UnidentifiedImageError

    _add_heic()
    remarks: set[Remark] = set()
    try:
        if is_dicom(content):
            levels, patient, extent = _read_dicom(content, intensity, remarks, version)
            whole = Image.fromarray(levels)
            return DecodedImage(pixels(whole, whole), frozenset(remarks), patient, extent)
        with Image.open(io.BytesIO(content), formats=IMAGE_FORMATS) as image:
            width, height = image.size
            if width * height > MAX_IMAGE_PIXELS:
                raise UnsupportedImage(f"is {width}x{height} pixels: scale it down")
            _check_frames(image, content, remarks)
            # Pillow's draft mode would be four times as fast, but every eighth value would differ by one: data that
            # were read before, and results on them, could not be made again. So only checks use it.
            if is_draft and image.format in ("JPEG", "MPO"):
                image.draft(None, (1, 1))
            image.load()
            whole = _on_ground(_with_bytes(image, intensity, default, remarks))
            return DecodedImage(pixels(image, whole), frozenset(remarks))
    except UnsupportedImage as error:
        raise UnreadableImage(str(error)) from error
    except UnidentifiedImageError as error:
        raise UnreadableImage(f"is not a readable image (none of {', '.join(IMAGE_FORMATS)}, DICOM)") from error
    except Image.DecompressionBombError as error:
        raise UnreadableImage(f"has over {MAX_IMAGE_PIXELS} pixels: scale it down") from error
    except MemoryError as error:
        raise UnreadableImage("does not fit into memory: scale it down") from error
    except (SyntaxError, *PARSER_FAILURES) as error:
        raise UnreadableImage(f"is not a readable image ({printable(str(error))})") from error


def _read_dicom(
    content: bytes, intensity: Intensity | None, remarks: set[Remark], version: int
) -> tuple[NDArray[np.uint8], str, Intensity | None]:
    try:
        from .dicom import read_dicom
    except ImportError as error:
        raise UnsupportedImage("is a DICOM file: install bflnode[dicom]") from error
    return read_dicom(content, intensity, MAX_IMAGE_PIXELS, remarks, version)


def _check_frames(image: "Image", content: bytes, remarks: set[Remark]) -> None:
    """Refuse a TIFF stack. A smaller second page is a preview, as are the further images in a phone's photograph."""
    from PIL import Image

    if image.format in ("MPO", "HEIF") or not getattr(image, "is_animated", False):
        return
    remarks.add(Remark.FIRST_FRAME)
    if image.format == "TIFF":
        with Image.open(io.BytesIO(content), formats=("TIFF",)) as second:
            try:
                second.seek(1)
            except (SyntaxError, *PARSER_FAILURES):
                return
            if second.width * second.height >= image.width * image.height:
                raise UnsupportedImage(f"is a TIFF stack of several pages: {EXPORT_SLICES}")


def _in_shape(
    original: "Image", whole: "Image", shape: tuple[int, int, int] | None, *, is_bicubic: bool = False
) -> NDArray[np.uint8]:
    """Convert, turn and resize the 8-bit version of an image."""
    from PIL import Image

    channels = (shape is not None and shape[0]) or (1 if original.mode in GREY_MODES else 3)
    seen = _upright(original, whole if whole.mode == MODES[channels] else whole.convert(MODES[channels]))
    if shape is not None and (seen.height, seen.width) != shape[1:]:
        seen = seen.resize((shape[2], shape[1]), Image.Resampling.BICUBIC if is_bicubic else Image.Resampling.BILINEAR)
    pixels = np.asarray(seen, dtype=np.uint8)
    return pixels[np.newaxis] if channels == 1 else np.ascontiguousarray(pixels.transpose(2, 0, 1))


@cache
def _add_heic() -> None:
    """Give Pillow the decoder of .heic, which is a package of its own."""
    if HAS_HEIC:
        from pillow_heif import register_heif_opener

        register_heif_opener()


def _with_bytes(
    image: "Image", intensity: Intensity | None, default: Intensity | None, remarks: set[Remark]
) -> "Image":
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
