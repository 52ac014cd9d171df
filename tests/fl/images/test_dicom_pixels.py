"""DICOM pixels against DCMTK, and the first input version against the pixels of 0.3.0."""

import io
import shutil
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
import pydicom
import pytest
from numpy.typing import NDArray
from PIL import Image
from pydicom import Dataset, FileMetaDataset, uid

from bflnode.fl.data.manifest import FIRST_VERSION
from bflnode.fl.images.file import decode_image
from bflnode.fl.images.intensity import Remark
from tests.fl.scans import dicom

SYNTAXES = (
    uid.ExplicitVRLittleEndian,
    uid.ImplicitVRLittleEndian,
    uid.ExplicitVRBigEndian,
    uid.DeflatedExplicitVRLittleEndian,
)
RAMP = np.array([[0, 1024, 2048, 4095]], np.uint16)

needs_dcmtk = pytest.mark.skipif(not shutil.which("dcm2pnm"), reason="dcmtk is not installed")


def image(stored: NDArray[Any], bits: int, syntax: uid.UID, photometric: str) -> Dataset:
    dataset = Dataset()
    dataset.file_meta = FileMetaDataset()
    dataset.file_meta.TransferSyntaxUID = syntax
    dataset.SOPClassUID, dataset.SOPInstanceUID, dataset.Modality = uid.SecondaryCaptureImageStorage, "1.2.3", "OT"
    dataset.Rows, dataset.Columns = stored.shape
    dataset.SamplesPerPixel, dataset.PhotometricInterpretation = 1, photometric
    dataset.BitsAllocated, dataset.BitsStored, dataset.HighBit = 8 * stored.itemsize, bits, bits - 1
    dataset.PixelRepresentation = int(stored.dtype.kind == "i")
    ordered = stored.astype(stored.dtype.newbyteorder("<" if syntax.is_little_endian else ">"))
    dataset.add_new("PixelData", "OW" if bits > 8 else "OB", ordered.tobytes())
    return dataset


def words(entries: NDArray[Any], syntax: uid.UID, *, is_packed: bool = False) -> bytes:
    values = entries.astype(np.uint8).view("<u2") if is_packed else entries
    return values.astype("<u2" if syntax.is_little_endian else ">u2").tobytes()


def curve(generator: np.random.Generator, first: int, count: int, depth: int, syntax: uid.UID) -> list[Dataset]:
    entries = np.round(np.linspace(0, 1, count) ** generator.uniform(0.6, 1.6) * (2**depth - 1))
    item = Dataset()
    item.add_new("LUTDescriptor", "SS" if first < 0 else "US", [count, first, depth])
    item.add_new("LUTData", "OW", words(entries, syntax, is_packed=depth == 8 and bool(generator.integers(2))))
    return [item]


def grey_case(seed: int) -> tuple[Dataset, list[str], NDArray[np.bool_], tuple[float, float]]:
    """A random image, the options with which DCMTK shows it, its padding, and the range of its modality values."""
    generator, syntax = np.random.default_rng(seed), SYNTAXES[seed % 4]
    bits, is_signed = int(generator.choice([8, 10, 12, 14, 16])), generator.random() < 0.3
    low = -(2 ** (bits - 1)) if is_signed else 0
    high = low + 2**bits - 1
    stored = generator.integers(low + 4, high, (16, 16)).astype(f"{'i' if is_signed else 'u'}{1 if bits == 8 else 2}")
    is_padding = np.zeros(stored.shape, np.bool_)
    is_padding[:3] = generator.random() < 0.3
    stored[is_padding] = low + generator.integers(3, size=is_padding.sum())
    dataset = image(stored, bits, syntax, str(generator.choice(["MONOCHROME1", "MONOCHROME2"])))
    if is_padding.any():
        dataset.add_new("PixelPaddingValue", "SS" if is_signed else "US", low)
        dataset.add_new("PixelPaddingRangeLimit", "SS" if is_signed else "US", low + 2)
    if generator.random() < 0.3:
        dataset.PresentationLUTShape = str(generator.choice(["IDENTITY", "INVERSE"]))
    transform, voi = generator.choice(["none", "rescale", "table"]), seed // 4 % 4
    if transform == "rescale":
        slope, intercept = int(generator.choice([1, 2, -1])), int(generator.choice([0, -1024, 100]))
        dataset.RescaleSlope, dataset.RescaleIntercept = slope, intercept
        low, high = sorted((slope * low + intercept, slope * high + intercept))
    elif transform == "table" and bits < 16:
        dataset.ModalityLUTSequence = curve(generator, low, 2**bits, 16, syntax)
        low, high = 0, 65535
    span = high - low + 1
    if voi == 0 and not (bits == 16 and is_signed):  # for these, bflnode's default range starts at 0
        return dataset, [], is_padding, (low, high)
    if voi == 1 and abs(low) < 30000:
        depth = int(generator.choice([8, 12, 16]))
        dataset.VOILUTSequence = curve(generator, low + 2, min(span // 2, 4096), depth, syntax)
        return dataset, ["+Wl", "1"], is_padding, (low, high)
    dataset.WindowCenter, dataset.WindowWidth = low + int(span * generator.uniform(0.3, 0.7)), span // 2
    dataset.VOILUTFunction = "SIGMOID" if voi == 2 else "LINEAR"
    return dataset, ["+Wi", "1"], is_padding, (low, high)


def encoded(dataset: Dataset) -> bytes:
    file = io.BytesIO()
    pydicom.dcmwrite(file, dataset, enforce_file_format=True)
    return file.getvalue()


def shown_by_dcmtk(content: bytes, options: list[str], folder: Path) -> NDArray[np.int64]:
    (folder / "a.dcm").write_bytes(content)
    subprocess.run(["dcm2pnm", *options, folder / "a.dcm", folder / "a.pnm"], check=True, capture_output=True)
    with Image.open(folder / "a.pnm") as shown:
        return np.asarray(shown).astype(np.int64)


@needs_dcmtk
@pytest.mark.parametrize("seed", range(64))
def test_grey_pixels_equal_those_of_dcmtk(seed: int, tmp_path: Path) -> None:
    dataset, options, is_padding, _ = grey_case(seed)
    content = encoded(dataset)
    # DCMTK shows padding like any other value.
    expected = np.where(is_padding, 0, shown_by_dcmtk(content, options, tmp_path))
    assert np.abs(decode_image(content, None).pixels[0] - expected).max() <= 2


@needs_dcmtk
@pytest.mark.parametrize("seed", [seed for seed in range(100, 124) if grey_case(seed)[0].BitsStored > 8])
def test_task_range_equals_a_window_of_dcmtk(seed: int, tmp_path: Path) -> None:
    dataset, _, is_padding, (low, high) = grey_case(seed)
    black, white = low + (high - low) // 8, low + (high - low) // 2
    is_inverted = dataset.get("PresentationLUTShape", dataset.PhotometricInterpretation) in ("INVERSE", "MONOCHROME1")
    centre = low + high - (black + white) / 2 if is_inverted else (black + white) / 2
    content, options = encoded(dataset), ["+Ww", str(centre + 0.5), str(white - black + 1), "+Wfl"]
    expected = np.where(is_padding, 0, shown_by_dcmtk(content, options, tmp_path))
    assert np.abs(decode_image(content, None, (black, white)).pixels[0] - expected).max() <= 2


@needs_dcmtk
@pytest.mark.parametrize("syntax", SYNTAXES[:3])
@pytest.mark.parametrize(("bits", "depth"), [(8, 8), (8, 16), (12, 8), (12, 16)])
def test_palette_colours_equal_those_of_dcmtk(syntax: uid.UID, bits: int, depth: int, tmp_path: Path) -> None:
    generator = np.random.default_rng(0)
    stored = generator.integers(2**bits, size=(16, 16)).astype(np.uint8 if bits == 8 else np.uint16)
    dataset, count = image(stored, bits, syntax, "PALETTE COLOR"), 2**bits - 20
    for colour in ("Red", "Green", "Blue"):
        table = words(generator.integers(2**depth, size=count), syntax, is_packed=depth == 8)
        dataset.add_new(f"{colour}PaletteColorLookupTableDescriptor", "US", [count, 10, depth])
        dataset.add_new(f"{colour}PaletteColorLookupTableData", "OW", table)
    content = encoded(dataset)
    assert (
        np.abs(decode_image(content, None).pixels.transpose(1, 2, 0) - shown_by_dcmtk(content, [], tmp_path)).max() <= 1
    )


@pytest.mark.parametrize("intensity", [(0, 16384), (500, 2500)])
def test_both_polarities_give_equal_pixels_in_any_range(intensity: tuple[int, int]) -> None:
    plain, negative = (
        dicom(RAMP, BitsStored=12),
        dicom(4095 - RAMP, BitsStored=12, PhotometricInterpretation="MONOCHROME1"),
    )
    assert (
        decode_image(negative, None, intensity).pixels.tolist() == decode_image(plain, None, intensity).pixels.tolist()
    )
    assert decode_image(negative, None).extent == decode_image(plain, None).extent


@pytest.mark.parametrize(("white", "is_narrow"), [(4096, False), (8192, True), (16384, True)])
def test_device_that_cannot_fill_the_range_is_reported(white: int, is_narrow: bool) -> None:
    assert (Remark.NARROW in decode_image(dicom(RAMP, BitsStored=12), None, (0, white)).remarks) == is_narrow


@pytest.mark.parametrize(("vr", "value"), [("SS", -32768), ("US", 32768)])
def test_padding_is_outside_the_extent(vr: str, value: int) -> None:
    dataset = image(np.array([[-32768, -32768, 10, 900]], np.int16), 16, uid.ExplicitVRLittleEndian, "MONOCHROME2")
    dataset.add_new("PixelPaddingValue", vr, value)
    assert decode_image(encoded(dataset), None).extent == (10, 900)


def linear_table() -> list[Dataset]:
    item = Dataset()
    item.add_new("LUTDescriptor", "US", [4096, 0, 8])
    item.add_new("LUTData", "US", (np.arange(4096) // 16).tolist())
    return [item]


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("header", "intensity", "released", "corrected"),
    [
        ({"PhotometricInterpretation": "MONOCHROME1"}, (0, 16384), [255, 239, 223, 192], [63, 47, 31, 0]),
        ({"PhotometricInterpretation": "MONOCHROME1"}, None, [255, 191, 127, 0], [255, 191, 127, 0]),
        ({"PresentationLUTShape": "INVERSE"}, None, [0, 64, 128, 255], [255, 191, 127, 0]),
        ({"VOILUTSequence": linear_table()}, None, [0, 0, 0, 15], [0, 64, 128, 255]),
        ({"PixelPaddingValue": 4095}, None, [0, 64, 128, 255], [0, 64, 128, 0]),
        ({"PixelPaddingValue": 0}, None, [0, 64, 128, 255], [0, 64, 128, 255]),
    ],
)
def test_first_version_keeps_its_pixels_and_says_where_they_are_wrong(
    header: dict[str, Any], intensity: tuple[int, int] | None, released: list[int], corrected: list[int]
) -> None:
    content = dicom(RAMP, BitsStored=12, **header)
    old, new = decode_image(content, None, intensity, FIRST_VERSION), decode_image(content, None, intensity)
    assert (old.pixels.tolist(), new.pixels.tolist()) == ([[released]], [[corrected]])
    assert (Remark.MISREAD in old.remarks) == (Remark.CORRECTED in new.remarks) == (released != corrected)


@pytest.mark.parametrize("intensity", [(0, 4095), (0, 65536), (500, 2500)])
def test_inversion_within_unused_bits_is_reported_instead_of_its_symptoms(intensity: tuple[int, int]) -> None:
    ramp = np.arange(4096, dtype=np.uint16).reshape(64, 64)
    declared_as_16 = dicom(ramp, BitsStored=16, PhotometricInterpretation="MONOCHROME1")
    assert decode_image(declared_as_16, None, intensity).remarks - {Remark.CORRECTED} == {Remark.SHIFTED}
    assert Remark.SHIFTED not in decode_image(declared_as_16, None, (61440, 65535)).remarks
    assert Remark.SHIFTED not in decode_image(declared_as_16, None, intensity, FIRST_VERSION).remarks
    assert decode_image(declared_as_16, None).pixels.tolist() == decode_image(dicom(4095 - ramp), None).pixels.tolist()
    for healthy in (
        dicom(ramp, BitsStored=16),
        dicom(ramp, BitsStored=12, PhotometricInterpretation="MONOCHROME1"),
        dicom(ramp * 16, BitsStored=16, PhotometricInterpretation="MONOCHROME1"),
    ):
        assert Remark.SHIFTED not in decode_image(healthy, None, intensity).remarks
