from collections.abc import Callable
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.images.listing import ImageListing, list_images
from tests.fl.images.test_folder import picture, write_tar, write_tree, write_zip


def listed(folder: Path, names: str, table: str = "", target: str = "", unit: str = "") -> ImageListing:
    files = dict.fromkeys(names.split(), picture(0)) | ({"labels.csv": table.encode()} if table else {})
    return list_images(write_tree(folder, files), labels=LabelOptions(target=target, unit=unit))


def classes(listing: ImageListing) -> str:
    return " ".join(listing.class_names[entry.label] for entry in listing.entries)


def test_validation_images_are_held_out(tmp_path: Path) -> None:
    listing = listed(tmp_path, "test/a/0.png train/a/1.png val/a/2.png")
    assert [entry.part for entry in listing.entries] == ["test", "train", "test"]


def test_patient_is_the_same_unit_in_folders_and_in_a_table(tmp_path: Path) -> None:
    folders = listed(tmp_path / "f", "x/a/007/0.png x/a/007/study/series/1.png x/b/8/2.png")
    table = listed(tmp_path / "t", "0.png 1.png 2.png", "file,dx,Patient ID\n0,a,7\n1,a,7\n2,b,8")
    first, second, third = (entry.patient for entry in folders.entries)
    assert first == second != third
    assert [entry.patient for entry in table.entries] == [first, second, third]
    assert (classes(folders), folders.unit, table.unit) == ("a a b", "patient", "Patient ID")


@pytest.mark.parametrize(
    ("names", "table"),
    [("train/a/p1/0.png test/a/p1/1.png", ""), ("0.png 1.png", "file,dx,patient,split\n0,a,p1,train\n1,a,p1,Val")],
)
def test_patient_in_training_and_test_set_is_reported(tmp_path: Path, names: str, table: str) -> None:
    assert "1 patients are in both the training and the test set (p1)" in listed(tmp_path, names, table).notes[-1]


@pytest.mark.parametrize(
    ("names", "table", "target", "expected"),
    [
        ("part1/a.png part2/b.png", "image,label\nb.png,y\na.png,x", "", "x y"),
        ("i/A.JPG i/b.png", "Bild;Befund\na;+\nb.dcm;-", "", "+ -"),
        ("001.png 1.10.png", "id,age,ill\n1,50,1.0\n1.10,60,0.0", "ill", "1 0"),
        ("p/v.png q/v.png", "Path,class\nD:\\set\\p\\v.png,x\nset/q/v.png,None", "", "x None"),
        ("a.png total.png", "image,MEL,NV\na,0.0,1.0\ntotal,1.0,0.0", "MEL,NV", "NV MEL"),
        ("01/1.png 01/2.png 02/1.png", "patient_id,label\n1,x\n2,y", "", "x x y"),
        ("a.png b.png", "patientId,box,Target\na,5,1\na,9,1\nb,,0", "", "1 0"),
        ("test/c.png train/a.png train/b.png", "id,label\na,x\nb,y", "", "x y"),
        ("cat/a.png dog/b.png", "image,label\na,1\nb,0", "", "cat dog"),
        ("cat/a.png cat/c.png dog/b.png", "image,label\na,cat\nb,dog", "", "cat cat dog"),
        ("cat/a.png dog/b.png", "number,meaning\n0,cat\n1,dog", "", "cat dog"),
    ],
)
def test_labels_tables_of_usual_kinds(tmp_path: Path, names: str, table: str, target: str, expected: str) -> None:
    listing = listed(tmp_path, names, table, target)
    assert classes(listing) == expected
    assert {entry.part for entry in listing.entries} == {""}
    assert "labels.csv" in listing.notes[0]


@pytest.mark.parametrize("write", [write_tree, write_tar, write_zip])
def test_unmatched_rows_and_images_are_reported(tmp_path: Path, write: Callable[..., Path]) -> None:
    files = dict.fromkeys(("a.png", "b.png", "c.png"), b"") | {"export.csv": b"image,label\na,x\nb,\nd,x"}
    assert list_images(write(tmp_path / "data", files)).notes == [
        "classes are from column 'label' of export.csv; left out 1 images without a row (c.png); "
        "left out 1 images with an empty label (b.png); left out 1 rows without an image (d)"
    ]


@pytest.mark.parametrize(
    ("names", "table", "message"),
    [
        ("a.png", "image,label\na,x\na,y", "gives a.png several classes"),
        ("a.png", "image,label\na,x|y", "gives a.png several classes"),
        ("a.png masks/a.png", "image,label\na,x", "'a' matches several images"),
        ("a.png", "image,age,ill\na,5,1", "with --outcome.* age, ill"),
        ("a.png", "image,label\nb,x", "names none of the images.* --image-column"),
        ("a.png b.png", "image,label,patient\na,x,1\nb,x,", "is missing for b.png"),
        ("a.png", "image,label,split\na,x,3", "write train, val or test"),
        ("1/2/a.png", "patient,label\n1,x\n2,y", "names two patients"),
        ("train/a.png train/b.png test/c.png", "image,label\na,x\nb,x\nc,x", "test/c.png alone decides"),
        ("a/p/0.png a/q/0.png b/0.png", "", "b/0.png doesn't fit the layout"),
        ("a/0.nii.gz b/0.nii.gz", "", r"2 .nii.gz \(NIfTI volumes: export the slices"),
    ],
)
def test_unclear_labels_are_refused(tmp_path: Path, names: str, table: str, message: str) -> None:
    with pytest.raises(DatasetError, match=message):
        listed(tmp_path, names, table)


def test_required_unit_is_never_dropped(tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match="does not say which 'patient' each image belongs to"):
        listed(tmp_path, "a/0.png b/1.png", unit="patient")
