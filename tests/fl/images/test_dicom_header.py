import struct
import zlib
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pydicom import uid

from bflnode.fl.images import dicom_header
from bflnode.fl.images.file import UnreadableImage, decode_image
from bflnode.fl.images.folder import load_image_folder, load_images
from tests.fl.images.test_folder import write_tree
from tests.fl.scans import dicom

STORED = np.array([[0, 964, 1064, 4095]], np.uint16)
ITEM, END = b"\xfe\xff\0\xe0\0\0\0\0", b"\xfe\xff\xdd\xe0\0\0\0\0"
UNDEFINED = 2**32 - 1
CAPTURE: dict[str, Any] = {"SOPClassUID": uid.SecondaryCaptureImageStorage}


def element(group: int, number: int, vr: bytes, value: bytes, size: int | None = None) -> bytes:
    return struct.pack("<HH2sHI", group, number, vr, 0, size or len(value)) + value


def with_elements(elements: bytes, *, is_deflated: bool = False, syntax: str = uid.ExplicitVRLittleEndian) -> bytes:
    def parts(content: bytes) -> tuple[bytes, bytes]:
        start = 144 + int.from_bytes(content[140:144], "little")
        return content[:start], content[start:]

    meta, body = parts(dicom(STORED))
    if is_deflated:
        return parts(dicom(STORED, uid.DeflatedExplicitVRLittleEndian))[0] + zlib.compress(body + elements, wbits=-15)
    return meta.replace(uid.ExplicitVRLittleEndian.encode(), syntax.encode()) + body + elements


@pytest.mark.parametrize("is_deflated", [False, True])
@pytest.mark.parametrize(
    "elements",
    [
        element(0x0008, 0x0006, b"SQ", ITEM * 3000 + END, UNDEFINED),
        element(0x5200, 0x9229, b"SQ", ITEM * 70_000),
        element(0x0009, 0x1000, b"OB", b"") * 3000,
        element(0x0028, 0x1050, b"UN", b"1\\" * 300_000),
        element(0x0008, 0x0005, b"UN", b"A\\" * 1000),
        element(0x7FE0, 0x0010, b"SQ", ITEM * 70_000),
    ],
    ids=["items", "items parsed on access", "elements", "values", "character sets", "items as pixels"],
)
def test_costly_header_is_refused(elements: bytes, is_deflated: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dicom_header, "MAX_READS", 2000)
    with pytest.raises(UnreadableImage, match="too many elements or too long a value"):
        decode_image(with_elements(elements, is_deflated=is_deflated), None)


def test_frame_of_too_many_fragments_is_refused() -> None:
    with pytest.raises(UnreadableImage, match="too many elements"):
        decode_image(with_elements(element(0x7FE0, 0x0010, b"OB", ITEM * 70_000), syntax=uid.RLELossless), None)


@pytest.mark.parametrize("is_deflated", [False, True])
def test_large_private_value_is_accepted(is_deflated: bool) -> None:
    content = with_elements(element(0x0029, 0x1010, b"OB", bytes(2**20)), is_deflated=is_deflated)
    assert decode_image(content, None).pixels.tolist() == [[[0, 60, 66, 255]]]


def test_objects_that_are_not_slices_are_counted_and_noted(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    headers: dict[str, dict[str, Any]] = {
        "a/dose": CAPTURE | {"Modality": "CT", "SeriesDescription": "Dose Report"},
        "a/outline": {"SOPClassUID": uid.SegmentationStorage},
        "a/scout": {"ImageType": ["ORIGINAL", "PRIMARY", "LOCALIZER"]},
        "a/screen": CAPTURE | {"ImageType": ["DERIVED", "SECONDARY", "SCREEN SAVE"]},
        "b/converted": CAPTURE | {"Modality": "CT", "SeriesDescription": "Low dose lung screening"},
        "b/radiograph": CAPTURE | {"Modality": "CR", "ImageType": ["DERIVED", "SECONDARY"]},
        "b/slice": {"ImageType": ["ORIGINAL", "PRIMARY", "AXIAL"]},
    }
    write_tree(tmp_path, {name: dicom(STORED, **header) for name, header in headers.items()})
    assert load_image_folder(tmp_path).train.histogram() == (2, 3)
    for finding in ("1 of 5 images are localisers", "a/screen is a screenshot", "1 of 5 images are segmentations"):
        assert finding in caplog.text
    screen = ("a screenshot or dose report, not a slice",)
    assert load_images(tmp_path, (1, 1, 4))[2] == {
        0: screen,
        1: ("a segmentation or dose map, not a slice",),
        2: ("a localiser, not a slice",),
        3: screen,
    }
