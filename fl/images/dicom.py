"""One DICOM file as 8-bit pixels, through pydicom (the extra `dicom`).

`dicom_header` parses the file, and `dicom_pixels` turns its stored values into levels. Messages never quote pydicom's
errors, which can contain header values.
"""

import io
import logging
import math
from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image, UnidentifiedImageError
from pydicom import uid
from pydicom.dataset import Dataset
from pydicom.encaps import generate_frames
from pydicom.pixels.decoders.base import get_decoder
from pydicom.pixels.utils import pixel_array

from bflnode.fl.data.manifest import ANY_VERSION, FIRST_VERSION

from .dicom_header import check_fragments, object_kind, parse_dicom
from .dicom_pixels import Displayed, first_version, second_version, versions_may_differ
from .formats import EXPORT_SLICES, UnsupportedImage
from .intensity import Intensity, Remark

MAX_INFLATED_SIZE = 2**27
"""Bytes of a deflated file once unpacked: the largest image at 16 bits."""

ROUNDING_LEVELS = 1
"""Input versions whose pixels differ by no more count as equal."""

_PIXEL_ELEMENTS = ("PixelData", "FloatPixelData", "DoubleFloatPixelData")

_CODECS = {
    **dict.fromkeys(uid.JPEGTransferSyntaxes, ("pylibjpeg", "pylibjpeg pylibjpeg-libjpeg")),
    **dict.fromkeys(uid.JPEGLSTransferSyntaxes, ("pyjpegls", "pyjpegls")),
    **dict.fromkeys(uid.JPEG2000TransferSyntaxes, ("pylibjpeg", "pylibjpeg pylibjpeg-openjpeg")),
}
"""For each compressed transfer syntax, pydicom's most capable plugin and the packages that provide it."""

# pydicom logs tracebacks and invalid header values, which must not reach a log that its owner may pass on.
logging.getLogger("pydicom").propagate = False


def read_dicom(
    content: bytes, intensity: Intensity | None, max_pixels: int, remarks: set[Remark], version: int = ANY_VERSION
) -> tuple[NDArray[np.uint8], str, Intensity | None]:
    """Return the pixels, (height, width) or (height, width, 3), the patient ID and the extent.

    The extent is the `value_extent` of a grey image of more than 8 bits, other than CT, that is read without a range.
    `version` is that of `Preprocessing`.

    Raises:
        UnsupportedImage: the file is damaged, too large, not a single image, or needs another package.
    """
    try:
        dataset = parse_dicom(content, MAX_INFLATED_SIZE)
        stored = _stored_values(dataset, max_pixels)
        if dataset.get("BurnedInAnnotation") == "YES":
            remarks.add(Remark.BURNED_IN)
        if kind := object_kind(dataset):
            remarks.add(kind)
        levels, extent = _displayed(dataset, stored, intensity, remarks, version)
        return levels, str(dataset.get("PatientID") or ""), extent
    except (UnsupportedImage, MemoryError):
        raise
    except Exception as error:  # pydicom parses lazily, and its errors have no common base class
        raise UnsupportedImage("is a damaged DICOM file: export it again") from error


def _stored_values(dataset: Dataset, max_pixels: int) -> NDArray[Any]:
    if not any(name in dataset for name in _PIXEL_ELEMENTS):
        raise UnsupportedImage("is a DICOM file without an image (a report, a plan or an incomplete export)")
    if int(dataset.get("NumberOfFrames") or 1) > 1:
        raise UnsupportedImage(f"is a multi-frame DICOM file (a volume or a video): {EXPORT_SLICES}")
    if dataset.Rows * dataset.Columns > max_pixels:
        raise UnsupportedImage(f"is {dataset.Columns}x{dataset.Rows} pixels: scale it down")
    if not dataset.file_meta.get("TransferSyntaxUID"):
        is_little_endian = dataset.original_encoding[1]
        dataset.file_meta.TransferSyntaxUID = (
            uid.ImplicitVRLittleEndian if is_little_endian else uid.ExplicitVRBigEndian
        )
    syntax = dataset.file_meta.TransferSyntaxUID
    try:
        decoder = get_decoder(syntax)
    except NotImplementedError as error:
        raise UnsupportedImage("is DICOM with an unsupported transfer syntax: export it uncompressed") from error
    if decoder.is_encapsulated:
        check_fragments(dataset.PixelData)
        _check_frame_size(dataset)
    try:
        return pixel_array(dataset, index=0)
    except RuntimeError as error:
        if syntax not in _CODECS or _CODECS[syntax][0] in decoder.available_plugins:
            raise
        raise UnsupportedImage(
            f"is compressed DICOM that no installed codec reads: run `pip install {_CODECS[syntax][1]}`, "
            "or export it uncompressed"
        ) from error


def _check_frame_size(dataset: Dataset) -> None:
    """Codecs allocate what the compressed frame asks for, whatever size the header states."""
    frame, pixels = next(generate_frames(dataset.PixelData, number_of_frames=1)), dataset.Rows * dataset.Columns
    if dataset.file_meta.TransferSyntaxUID == uid.RLELossless:
        # At worst, run-length encoding doubles the size.
        if len(frame) > 2 * pixels * dataset.SamplesPerPixel * math.ceil(dataset.BitsAllocated / 8) + 1024:
            raise ValueError("the frame is larger than the image")
        return
    with suppress(UnidentifiedImageError), Image.open(io.BytesIO(frame), formats=("JPEG", "JPEG2000")) as image:
        if image.width * image.height > pixels:
            raise ValueError("the frame is larger than the image")


def _displayed(
    dataset: Dataset, stored: NDArray[Any], intensity: Intensity | None, remarks: set[Remark], version: int
) -> Displayed:
    """Apply one version, and add a remark if the other version gives other pixels."""
    is_first = version == FIRST_VERSION
    chosen, other = (first_version, second_version) if is_first else (second_version, first_version)
    levels, extent = chosen(dataset, stored, intensity, remarks)
    if versions_may_differ(dataset):
        try:
            others = other(dataset, stored, intensity, set())[0]
            differs = bool((np.maximum(levels, others) - np.minimum(levels, others)).max() > ROUNDING_LEVELS)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - whatever pydicom raises, only the chosen version reads this file
            differs = True
        if differs:
            remarks.add(Remark.MISREAD if is_first else Remark.CORRECTED)
    return levels, extent
