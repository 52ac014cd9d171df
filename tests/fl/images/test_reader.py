from hashlib import sha256
from pathlib import Path

import pytest
from PIL import Image

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.images.folder import load_image_folder, load_images
from bflnode.fl.images.listing import list_unlabelled
from bflnode.fl.images.reader import ImageReader
from tests.fl.images.test_folder import picture, write_tree
from tests.fl.scans import scan


def test_skipped_files_are_not_decoded(tmp_path: Path) -> None:
    listing = list_unlabelled(write_tree(tmp_path, {"0.png": b"cached", "1.png": picture(1), "2.png": b"broken"}))
    images = ImageReader(listing, None).images(skip=lambda digest: digest == sha256(b"cached").digest())
    assert [(image.path.name, image.pixels is None) for image in images] == [("0.png", True), ("1.png", False)]


def test_second_read_returns_the_current_files(tmp_path: Path) -> None:
    for value in (51, 204):
        assert load_images(write_tree(tmp_path, {"0.png": picture(value, mode="L")}), (1, 1, 1))[1].item() == value


def test_image_of_one_patient_is_no_copy_of_anothers(tmp_path: Path) -> None:
    files = dict.fromkeys(("a/p/0.png", "a/p/0 (1).png", "a/q/0.png", "b/r/0.png"), picture(0))
    assert load_image_folder(write_tree(tmp_path, files)).train.histogram() == (2, 1)


def test_tiff_stack_is_refused_and_a_preview_page_is_not(tmp_path: Path) -> None:
    for name, width in (("stack.tif", 2), ("preview.tif", 1)):
        content = scan([[160, 320]], "TIFF", save_all=True, append_images=[Image.new("L", (width, 1))])
        (tmp_path / name).write_bytes(content)
    assert load_images(tmp_path / "preview.tif", (1, 1, 2))[1].ravel().tolist() == [10, 20]
    with pytest.raises(DatasetError, match=r"stack\.tif is a TIFF stack of several pages: export the slices"):
        load_images(tmp_path / "stack.tif", (1, 1, 2))
