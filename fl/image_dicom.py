"""One DICOM file as 8-bit pixels, through pydicom (the extra `dicom`).

Grey images pass the modality transform, the window and the inversion of DICOM PS3.3, C.11. Messages never quote
pydicom's errors, which can contain header values.
"""

import io
import logging
import math
import zlib
from contextlib import suppress
from typing import Any

import numpy as np
import pydicom
from numpy.typing import NDArray
from PIL import Image, UnidentifiedImageError
from pydicom import uid
from pydicom.dataset import Dataset
from pydicom.encaps import generate_frames
from pydicom.filereader import read_dataset, read_preamble
from pydicom.pixels.decoders.base import get_decoder
from pydicom.pixels.processing import apply_color_lut, apply_modality_lut, apply_voi
from pydicom.pixels.utils import pixel_array

from .image_formats import EXPORT_SLICES, UnsupportedImage
from .image_intensity import (
    HOUNSFIELD_RANGE,
    SATURATED_SHARE,
    Intensity,
    Remark,
    default_range,
    scale_greys,
    to_uint8,
    value_extent,
)

MAX_INFLATED_SIZE = 2**27
"""Bytes of a deflated file once unpacked: the largest image at 16 bits."""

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
    content: bytes, intensity: Intensity | None, max_pixels: int, remarks: set[Remark]
) -> tuple[NDArray[np.uint8], str, Intensity | None]:
    """Return the pixels, (height, width) or (height, width, 3), the patient ID and the extent.

    The extent is the `value_extent` of a grey image of more than 8 bits, other than CT, that is read without a range.

    Raises:
        UnsupportedImage: the file is damaged, too large, not a single image, or needs another package.
    """
    try:
        _check_inflated_size(content)
        dataset = pydicom.dcmread(io.BytesIO(content), force=True)
        stored = _stored_values(dataset, max_pixels)
        if dataset.get("BurnedInAnnotation") == "YES":
            remarks.add(Remark.BURNED_IN)
        levels, extent = _displayed(dataset, stored, intensity, remarks)
        return levels, str(dataset.get("PatientID") or ""), extent
    except (UnsupportedImage, MemoryError):
        raise
    except Exception as error:  # pydicom parses lazily, and its errors have no common base class
        raise UnsupportedImage("is a damaged DICOM file: export it again") from error


def _check_inflated_size(content: bytes) -> None:
    """Refuse a decompression bomb, which pydicom would inflate whole."""
    file = io.BytesIO(content)
    read_preamble(file, force=True)
    meta = read_dataset(file, is_implicit_VR=False, is_little_endian=True, stop_when=lambda tag, *_: tag.group != 2)
    if meta.get("TransferSyntaxUID") != uid.DeflatedExplicitVRLittleEndian:
        return
    inflater, size = zlib.decompressobj(-zlib.MAX_WBITS), 0
    while not inflater.eof and (piece := file.read(4096)):
        size += len(inflater.decompress(piece))
        if size > MAX_INFLATED_SIZE:
            raise UnsupportedImage(f"is a DICOM file that unpacks to over {MAX_INFLATED_SIZE} bytes: scale it down")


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
    dataset: Dataset, stored: NDArray[Any], intensity: Intensity | None, remarks: set[Remark]
) -> tuple[NDArray[np.uint8], Intensity | None]:
    bits, photometric = dataset.get("BitsStored") or dataset.BitsAllocated, dataset.PhotometricInterpretation
    if photometric == "PALETTE COLOR":
        stored = apply_color_lut(stored, dataset)[..., :3]
        bits = min(dataset.RedPaletteColorLookupTableDescriptor[2], 8 * stored.itemsize)
    if intensity is not None and (stored.ndim == 3 or bits <= 8):
        remarks.add(Remark.UNSCALED)
        intensity = None
    if stored.ndim == 3:  # pydicom has converted YBR to RGB
        return to_uint8(stored, (0, 2**bits - 1)), None
    values = _rescaled(_functional_group(dataset, "PixelValueTransformationSequence"), stored)
    is_ct = dataset.get("Modality") == "CT" and bits > 8
    if intensity is not None:
        levels = scale_greys(values, intensity, remarks)
        if not is_ct and Remark.CLIPPED not in remarks and np.mean(values > intensity[1]) > SATURATED_SHARE:
            remarks.add(Remark.SATURATED)
    elif is_ct:  # a window would give the same tissue another grey at each site
        levels = scale_greys(values, HOUNSFIELD_RANGE, remarks)
    elif window := _window(dataset, values):
        levels = scale_greys(*window, remarks)
    else:
        levels = scale_greys(stored, _stored_range(stored, bits, remarks), remarks)
    if intensity is None and bits > 8 and remarks.isdisjoint((Remark.TWELVE_BIT, Remark.SIXTEEN_BIT)):
        remarks.add(Remark.HOUNSFIELD if is_ct else Remark.OWN_HEADER)
    extent = value_extent(values) if intensity is None and bits > 8 and not is_ct else None
    return np.invert(levels) if photometric == "MONOCHROME1" else levels, extent


def _rescaled(source: Dataset, stored: NDArray[Any]) -> NDArray[Any]:
    """Apply the modality transform. Unlike pydicom's, this takes empty elements and needs half the memory."""
    if source.get("ModalityLUTSequence"):
        return apply_modality_lut(stored, source)
    values = stored.astype(np.float32)
    values *= float(source.get("RescaleSlope") or 1)
    values += float(source.get("RescaleIntercept") or 0)
    return values


def _functional_group(dataset: Dataset, name: str) -> Dataset:
    """The item in which an enhanced object keeps attributes that other objects have at the top level."""
    for groups in ("PerFrameFunctionalGroupsSequence", "SharedFunctionalGroupsSequence"):
        if dataset.get(groups) and dataset[groups][0].get(name):
            item: Dataset = dataset[groups][0][name][0]
            return item
    return dataset


def _window(dataset: Dataset, values: NDArray[Any]) -> tuple[NDArray[Any], Intensity] | None:
    """Values and range by the file's first window, or else its VOI lookup table (PS3.3, C.11.2); None without both."""
    source = _functional_group(dataset, "FrameVOILUTSequence")
    centre, width = (float(np.ravel(source.get(name) or 0)[0]) for name in ("WindowCenter", "WindowWidth"))
    if width > 0 and math.isfinite(centre + width):
        function = source.get("VOILUTFunction")
        if function == "SIGMOID":
            return np.tanh(2 * (values - centre) / width), (-1, 1)
        span = width if function == "LINEAR_EXACT" or width <= 1 else width - 1
        return values, (centre - width / 2, centre - width / 2 + span)
    if dataset.get("VOILUTSequence"):
        return apply_voi(values.astype(np.int32), dataset), (0, 2 ** dataset.VOILUTSequence[0].LUTDescriptor[2] - 1)
    return None


def _stored_range(stored: NDArray[Any], bits: int, remarks: set[Remark]) -> Intensity:
    if bits > 16:
        raise UnsupportedImage(f"is DICOM with {bits}-bit pixels and no window: set `intensity` in the task")
    if bits == 16:  # many devices state the size of the container
        return default_range(stored, remarks)
    low = -(2 ** (bits - 1)) if stored.dtype.kind == "i" else 0
    return low, low + 2**bits - 1
