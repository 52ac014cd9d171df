"""Parsing a DICOM file within limits, and recognising objects that are not images of anatomy.

A file's size does not bound the cost of parsing it: pydicom builds an object for every 8-byte item, and for every value
of a list. So it reads through a counter, and no value that it would parse later may be large.
"""

import io
import re
import zlib

import pydicom
from pydicom import uid
from pydicom.dataelem import RawDataElement
from pydicom.dataset import Dataset, FileMetaDataset
from pydicom.filereader import read_dataset, read_preamble

from .formats import EXPORT_SLICES, UnsupportedImage
from .intensity import Remark

MAX_READS = 100_000
"""Reads while parsing, two or three per element or item. A single image has at most a few thousand elements."""

MAX_VALUE_SIZE = 2**19
"""Bytes of a value or sequence that is parsed on access: room for three lookup tables of the largest size."""

MAX_CHARACTER_SET_SIZE = 256
"""Bytes of Specific Character Set, the only list that pydicom parses while it reads."""

MAX_FRAGMENTS = 2**16
"""Fragments of one compressed frame. Devices write one, or pieces of at least a kilobyte."""

_USED_GROUPS = frozenset({0x0002, 0x0008, 0x0010, 0x0028, 0x2050, 0x5200, 0x7FE0})
"""The groups of all elements that bflnode or pydicom's decoders access."""

_BULK_TAGS = frozenset({0x00282000, 0x7FE00008, 0x7FE00009, 0x7FE00010})
"""The ICC profile and the three kinds of pixel data."""

_BULK_TYPES = (None, "OB", "OW", "OF", "OD", "UN")

_CHARACTER_SET_TAGS = (b"\x08\0\x05\0", b"\0\x08\0\x05")

_ITEM_TAG = b"\xfe\xff\0\xe0"

_TOO_COMPLEX = f"is a DICOM file with too many elements or too long a value: if it is a volume, {EXPORT_SLICES}"

_SCREEN = re.compile(r"SCREEN|DOSE|PROTOCOL|\bPROT\b|REPORT", re.IGNORECASE)
"""How vendors mark a captured screen in Image Type or Series Description."""


class _CountingFile(io.BytesIO):
    """Stops pydicom at a limit. It stays stopped, because pydicom catches some errors and tries another way."""

    reads = 0
    _tag = b""

    def read(self, size: int | None = -1, /) -> bytes:
        self.reads += 1
        if self._tag in _CHARACTER_SET_TAGS and (size or 0) > MAX_CHARACTER_SET_SIZE:
            self.reads += MAX_READS
        if self.reads > MAX_READS:
            raise UnsupportedImage(_TOO_COMPLEX)
        content = super().read(size)
        if size != 4:  # an element starts with 8 bytes, and some lengths take 4 more
            self._tag = content[:4] if size == 8 else b""
        return content


def parse_dicom(content: bytes, max_inflated_size: int) -> Dataset:
    """Parse a file. Raises `UnsupportedImage` at a limit, and any of pydicom's errors."""
    file = _CountingFile(content)
    try:
        read_preamble(file, force=True)
        meta = read_dataset(file, is_implicit_VR=False, is_little_endian=True, stop_when=lambda tag, *_: tag.group != 2)
        _check_values(meta)
        if meta.get("TransferSyntaxUID") == uid.DeflatedExplicitVRLittleEndian:
            file = _CountingFile(_inflated(content[file.tell() :], max_inflated_size))
            dataset = read_dataset(file, is_implicit_VR=False, is_little_endian=True)
            dataset.file_meta = FileMetaDataset(meta)
        else:
            file.seek(0)
            dataset = pydicom.dcmread(file, force=True)
    finally:
        if file.reads > MAX_READS:  # pydicom turns the error into others
            raise UnsupportedImage(_TOO_COMPLEX)
    _check_values(dataset)
    return dataset


def check_fragments(pixel_data: bytes) -> None:
    """Refuse encapsulated pixel data with too many fragments or offsets (PS3.5, A.4)."""
    if max(pixel_data.count(_ITEM_TAG), int.from_bytes(pixel_data[4:8], "little") // 4) > MAX_FRAGMENTS:
        raise UnsupportedImage(_TOO_COMPLEX)


def object_kind(dataset: Dataset) -> Remark | None:
    """The remark for an object that has pixels, but is not a slice, a radiograph or a photograph.

    The class Secondary Capture alone does not count: digitised films and converted collections have it.
    """
    sop_class, modality, image_type = (
        str(dataset.get(name) or "") for name in ("SOPClassUID", "Modality", "ImageType")
    )
    if sop_class in (uid.SegmentationStorage, uid.RTDoseStorage) or modality in ("SEG", "RTDOSE"):
        return Remark.OVERLAY
    if re.search("LOCALIZER|SCOUT", image_type, re.IGNORECASE):
        return Remark.LOCALISER
    is_capture = sop_class.startswith(uid.SecondaryCaptureImageStorage + ".") or (
        sop_class == uid.SecondaryCaptureImageStorage
    )
    # Descriptions such as "screening" and "low dose" belong to real images.
    description = re.sub(r"(?i)screening|low.?dose", "", str(dataset.get("SeriesDescription") or ""))
    is_described = modality in ("CT", "MR", "PT", "NM", "OT", "DOC") and _SCREEN.search(description)
    if "SCREEN SAVE" in image_type or (is_capture and (_SCREEN.search(image_type) or is_described)):
        return Remark.SCREENSHOT
    return None


def _inflated(deflated: bytes, max_size: int) -> bytes:
    """Refuse a decompression bomb, which pydicom would inflate whole."""
    inflater = zlib.decompressobj(-zlib.MAX_WBITS)
    content = inflater.decompress(deflated, max_size + 1)
    if len(content) > max_size:
        raise UnsupportedImage(f"is a DICOM file that unpacks to over {max_size} bytes: scale it down")
    if not inflater.eof:
        raise ValueError("the stream is truncated")
    return content


def _check_values(dataset: Dataset) -> None:
    """Check the size of all values that are not parsed yet, without parsing them."""
    for element in dataset.values():
        if element.tag.group not in _USED_GROUPS:
            continue
        if isinstance(element, RawDataElement):
            is_bulk = element.tag in _BULK_TAGS and element.VR in _BULK_TYPES
            if len(element.value or b"") > MAX_VALUE_SIZE and not is_bulk:
                raise UnsupportedImage(_TOO_COMPLEX)
        elif element.VR == "SQ":
            for item in element.value:
                _check_values(item)
