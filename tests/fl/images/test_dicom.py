import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pydicom
import pytest
from pydicom import Dataset, uid
from pydicom.pixels.decoders.base import get_decoder

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.images import dicom as image_dicom
from bflnode.fl.images.file import UnreadableImage, decode_image
from bflnode.fl.images.folder import load_image_folder, load_images
from bflnode.fl.images.labels import LabelOptions
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from tests.fl.images.test_folder import write_tar, write_tree, write_zip
from tests.fl.scans import dicom

SHIPPED = Path(pydicom.__file__).parent / "data" / "test_files"
STORED = np.array([[0, 964, 1064, 4095]], np.uint16)
CT: dict[str, Any] = {"Modality": "CT", "RescaleSlope": 1, "RescaleIntercept": -1024}
MR = CT | {"Modality": "MR"}
WINDOW: dict[str, Any] = {"WindowCenter": [40, 500], "WindowWidth": [400, 2000]}


def sequence(**fields: Any) -> list[Dataset]:
    item = Dataset()
    item.update(fields)
    return [item]


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ({}, [0, 60, 66, 255]),
        ({"BitsStored": 14}, [0, 15, 16, 63]),
        (CT | {"RescaleIntercept": 0}, [64, 124, 130, 255]),
        (CT | WINDOW, [0, 60, 66, 255]),
        (MR | WINDOW, [0, 64, 128, 255]),
        (MR | WINDOW | {"VOILUTFunction": "SIGMOID"}, [0, 68, 128, 255]),
        (MR | WINDOW | {"PhotometricInterpretation": "MONOCHROME1"}, [255, 191, 127, 0]),
        (MR | {"WindowCenter": 0, "WindowWidth": 0}, [0, 60, 66, 255]),
        ({"RescaleSlope": None, "RescaleIntercept": None}, [0, 60, 66, 255]),
        ({"VOILUTSequence": sequence(LUTDescriptor=[2, 964, 16], LUTData=b"\0\x10\0\x20")}, [16, 16, 32, 32]),
        (
            {
                "SharedFunctionalGroupsSequence": sequence(
                    PixelValueTransformationSequence=sequence(**CT), FrameVOILUTSequence=sequence(**WINDOW)
                )
            },
            [0, 64, 128, 255],
        ),
    ],
)
def test_grey_values_follow_rescale_window_and_polarity(header: dict[str, Any], expected: list[int]) -> None:
    assert decode_image(dicom(STORED, **header), None).pixels.tolist() == [[expected]]


def test_task_range_gives_equal_tissue_equal_grey_on_any_scanner() -> None:
    signed = dicom(np.array([[-512, -30, 20, 1500]], np.int16), RescaleSlope=2, RescaleIntercept=0)
    for content in (signed, dicom(STORED, **CT, **WINDOW)):
        assert decode_image(content, None, (-128, 128)).pixels.tolist() == [[[0, 68, 168, 255]]]


def test_palette_and_ybr_become_rgb() -> None:
    header: dict[str, Any] = {"PhotometricInterpretation": "PALETTE COLOR"}
    for colour, table in (("Red", b"\xff\xff\0\0"), ("Green", b"\0\0\0\x80"), ("Blue", bytes(4))):
        header[f"{colour}PaletteColorLookupTableDescriptor"] = [2, 0, 16]
        header[f"{colour}PaletteColorLookupTableData"] = table
    pixels = decode_image(dicom(np.array([[0, 1]], np.uint8), **header), None).pixels
    assert pixels[:, 0].T.tolist() == [[255, 0, 0], [0, 128, 0]]
    for name in ("SC_ybr_full_422_uncompressed", "SC_rgb_jpeg_dcmtk", "SC_rgb_rle_16bit"):
        pixels = decode_image((SHIPPED / f"{name}.dcm").read_bytes(), None).pixels
        assert pixels[:, 2, 50].tolist() == pytest.approx([255, 0, 0], abs=5)


@pytest.mark.parametrize("variant", ["RLE", "bigendian", "implicit", "jp2klossless", "jpeg_ls_lossless"])
def test_transfer_syntax_gives_the_same_pixels_or_names_its_codec(variant: str) -> None:
    plain, content = ((SHIPPED / f"MR_small{name}.dcm").read_bytes() for name in ("", f"_{variant}"))
    if variant == "jpeg_ls_lossless" and not get_decoder(uid.JPEGLSLossless).is_available:
        with pytest.raises(UnreadableImage, match="pip install pyjpegls"):
            decode_image(content, None)
    else:
        assert np.array_equal(decode_image(content, None).pixels, decode_image(plain, None).pixels)


def test_file_without_preamble_and_meta_information_is_read() -> None:
    content = dicom(STORED, uid.ImplicitVRLittleEndian)
    assert decode_image(content[content.index(b"\x08\0\x16\0") :], None).pixels.tolist() == [[[0, 60, 66, 255]]]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (dicom(np.stack([STORED, STORED])), "multi-frame DICOM file .*: export the slices"),
        (dicom(STORED, Rows=60000, Columns=60000), "is 60000x60000 pixels"),
        (dicom(STORED, PhotometricInterpretation="SECRET"), "^is a damaged DICOM file: export it again$"),
        (dicom(np.zeros((99, 99), np.uint16), uid.DeflatedExplicitVRLittleEndian), "unpacks to over 9999 bytes"),
    ],
    ids=["volume", "large", "damaged", "deflated"],
)
def test_refusal_names_the_cause(content: bytes, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_dicom, "MAX_INFLATED_SIZE", 9999)
    with pytest.raises(UnreadableImage, match=message):
        decode_image(content, None)


@pytest.mark.parametrize("write", [write_tree, write_tar, write_zip])
def test_export_of_a_pacs_is_read(tmp_path: Path, write: Callable[..., Path], caplog: pytest.LogCaptureFixture) -> None:
    image, plan = dicom(STORED, PatientID="SECRET", BurnedInAnnotation="YES"), (SHIPPED / "rtplan.dcm").read_bytes()
    files = {"a/IM1": image, "b/1.2.840.7": image, "DICOMDIR": plan, "plans/1/RP1": plan}
    assert load_image_folder(write(tmp_path / "export", files)).train.histogram() == (1, 1)
    assert "left out: 1 unreadable: plans/1/RP1 is a DICOM file without an image" in caplog.text
    assert "only one DICOM patient ID" in caplog.text
    assert "2 of 2 images declare burned-in text" in caplog.text
    assert "SECRET" not in caplog.text


@pytest.mark.parametrize("header", [{"BurnedInAnnotation": "YES"}, {"ImageType": ["DERIVED", "SCREEN SAVE"]}])
def test_an_image_that_may_show_a_name_is_never_a_published_sample(
    tmp_path: Path, header: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    def probe_set(folder: str) -> bytes:
        task = {"name": "scans", "reward": 1, "architecture": "mlp/1x8x8/2", "rule": "paa", "probe": folder}
        return build_draft(parse_settings(task), tmp_path).files[1]

    plain = {f"{'ab'[number % 2]}/{number}.dcm": dicom(STORED // (number + 1)) for number in range(10)}
    named = {"a/name.dcm": dicom(STORED[:, ::-1].copy(), **header)}
    for folder, files in (
        ("plain", plain),
        ("mixed", plain | named),
        ("named", named | {"b/1.dcm": named["a/name.dcm"]}),
    ):
        write_tree(tmp_path / folder, files)

    assert probe_set("mixed") == probe_set("plain")
    assert "never published (a/name.dcm)" in caplog.text
    with pytest.raises(TaskSettingsError, match="burned-in text"):
        probe_set("named")


def test_missing_extra_is_named_once_for_all_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_tree(tmp_path, dict.fromkeys((f"IM{number:02}" for number in range(50)), dicom(STORED)))
    assert load_images(tmp_path / "IM00", (1, 1, 4))[0] == ["IM00"]
    monkeypatch.delitem(sys.modules, image_dicom.__name__)
    monkeypatch.setitem(sys.modules, "pydicom", None)
    with pytest.raises(DatasetError, match=r"IM02 and 47 more is a DICOM file: install bflnode\[dicom\]$"):
        load_images(tmp_path, (1, 1, 4))


def test_the_patient_id_is_the_unit_of_images_that_have_no_other(tmp_path: Path) -> None:
    def read(pattern: str, unit: str = "", **others: bytes) -> tuple[str, int]:
        files = {pattern.format(one): dicom(STORED + one, PatientID=f"P{one % 3}") for one in range(6)}
        folder = write_tree(
            tmp_path / str(len(list(tmp_path.iterdir()))), files | {f"a/{name}": one for name, one in others.items()}
        )
        images = load_image_folder(folder, class_names=("a", "b"), labels=LabelOptions(unit=unit))
        return images.unit, unit_count(images.train)

    assert read("a/IM{}") == read("a/series{}/IM", "dicom_patient_id") == ("dicom_patient_id", 3)
    assert read("a/IM{}", "none") == read("a/series{}/IM", "none") == ("", 6)
    assert read("a/series{}/IM", "patient") == ("patient", 6)
    with pytest.raises(DatasetError, match=r"give --unit dicom_patient_id if .* or else --unit patient$"):
        read("a/series{}/IM")
    with pytest.raises(DatasetError, match="is the privacy unit, but is missing in a/IM9"):
        read("a/IM{}", IM9=dicom(STORED))
