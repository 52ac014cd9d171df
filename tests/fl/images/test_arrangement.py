"""Folder layouts of public image datasets."""

import re
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.images.listing import list_images
from bflnode.fl.loaders.datasets import load
from tests.fl.images.test_folder import picture, write_tree
from tests.fl.images.test_listing import classes, listed


@pytest.mark.parametrize(
    ("names", "expected", "parts", "patients"),
    [
        ("a/images/0.png b/Images/1.png", "a b", "", 0),
        ("set/a/images/0.png set/b/1.png", "a b", "", 0),
        ("a/a/0.png b/b/1.png", "a b", "", 0),
        ("train/a/images/0.png train/b/images/1.png val/a/2.png", "a b a", "train train test", 0),
        ("test/images/a/2.png train/images/a/0.png train/images/b/1.png", "a a b", "test train train", 0),
        ("test/test/a/2.png train/train/a/0.png train/train/b/1.png", "a a b", "test train train", 0),
        ("a/test/0.png a/train/1.png b/train/2.png", "a a b", "test train train", 0),
        ("a/images/0.png a/masks/0.png b/images/1.png b/masks/1.png", "a b", "", 0),
        ("images/a/0.png images/b/1.png segmentations/a/0.png segmentations/b/1.png", "a b", "", 0),
        ("a/0.png a/0_mask.png a/0_mask_1.png b/1.png b/2_mask.png", "a b b", "", 0),
        ("a/images/p/0.png a/images/p/1.png b/images/q/2.png", "a a b", "", 2),
        ("a/p/images/0.png a/p/masks/0.png b/q/images/1.png", "a b", "", 2),
        ("a/p/0.png b/p/1.png", "a b", "", 1),
        ("1/1/0.png 1/2/1.png 2/3/2.png", "1 1 2", "", 3),
        ("a/images/0.png a/p/1.png b/q/2.png", "a a b", "", 3),
        ("a/DICOM/0.png b/DICOM/1.png", "a b", "", 1),
        ("mask/0.png no_mask/1.png", "mask no_mask", "", 0),
        ("drawings/0.png photos/1.png", "drawings photos", "", 0),
    ],
)
def test_only_people_count_as_patients(tmp_path: Path, names: str, expected: str, parts: str, patients: int) -> None:
    listing = listed(tmp_path, names)
    assert classes(listing) == expected
    assert [entry.part for entry in listing.entries if entry.part] == parts.split()
    assert len({entry.patient for entry in listing.entries} - {None}) == patients


def test_each_inference_is_stated(tmp_path: Path) -> None:
    assert listed(tmp_path / "0", "a/0.png b/1.png").notes == []
    assert listed(tmp_path / "1", "a/images/0.png a/masks/0.png b/images/1.png").notes == [
        "the layout is <class>/<image>, so each image is its own privacy unit",
        "folders such as a/images count as neither a class nor a patient",
        "left out 1 masks (a/masks/0.png): rename them if they are samples",
    ]
    layout, split = listed(tmp_path / "2", "train_set/a/0.png test_set/b/1.png").notes
    assert layout.startswith("the layout is <class>/<patient>/<image>, with 2 patients: ")
    assert split == "test_set, train_set count as classes: if they are the split, rename them to train and test"


def test_a_required_privacy_unit_keeps_wrapper_folders_as_patients(tmp_path: Path) -> None:
    listing = listed(tmp_path, "train/a/images/0.png test/a/images/1.png", unit="patient")
    assert (listing.unit, listing.notes[0]) == ("patient", "'patient' is the privacy unit, so no folder is skipped")


def test_images_with_only_masks_are_refused_unless_those_are_the_classes(tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match="segmentation needs a recipe"):
        listed(tmp_path, "images/0.png masks/0.png")
    assert classes(list_images(tmp_path, ("images", "masks"))) == "images masks"


@pytest.mark.parametrize("unlabelled", ["val/images/9.png test/images/8.png", "test/test/9.png", "test/9.png"])
def test_the_advice_on_unlabelled_test_images_works(tmp_path: Path, unlabelled: str) -> None:
    training = " ".join(f"tiny/train/{name}/images/{number}.png" for name in "ab" for number in range(3))
    with pytest.raises(DatasetError, match="doesn't fit the layout") as refusal:
        listed(tmp_path, " ".join([training, *(f"tiny/{name}" for name in unlabelled.split())]))
    advised = re.search(r"give only (.*)", str(refusal.value))
    assert advised is not None
    assert classes(list_images(Path(advised[1]))) == "a a a b b b"


def test_the_advice_on_too_few_patients_works(tmp_path: Path) -> None:
    write_tree(tmp_path, {f"{'ab'[number % 2]}/batch/{number}.png": picture(number) for number in range(10)})
    with pytest.raises(DatasetError, match=r"belong to 1 patient, .* give --unit none"):
        load("imagefolder", tmp_path)
    for file in list(tmp_path.glob("*/batch/*")):
        file.rename(file.parent.parent / file.name)
    shard = load("imagefolder", tmp_path)
    assert (len(shard.train), len(shard.test), shard.unit) == (8, 2, "")
