"""The same labels mean the same in tables, texts, image tables, folders and arrays."""

import csv
import zipfile
from collections import Counter

import numpy as np
import pytest
from PIL import Image

from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.samples import DatasetError, save_shard
from bflnode.fl.images.label_table import read_label_table
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.images.listing import list_images
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.loaders.texts import classes_of, read_texts
from bflnode.fl.tables.loading import TableOptions, draft_site
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.labels import LabelRules, doubtful_classes, read_labels
from bflnode.fl.tables.schemas.schema import LATEST_VERSION, Schema

COPIES = 6
"""Records per label: a table's draft lists only values of five persons."""


def write(path, rows):
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows(rows)
    return path


def picture(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.new("L", (2, 2)).save(path)


def counted(shard):
    return Counter(shard.train.class_names[label] for label in [*shard.train.labels, *shard.test.labels])


def listed(listing):
    return Counter(listing.class_names[entry.label] for entry in listing.entries)


def table(folder, labels, classes):
    path = write(folder / "t.csv", [("size", "label"), *((row % 17 + 0.5, one) for row, one in enumerate(labels))])
    if classes is None:
        schema = draft_site(path, TableOptions(target="label"), (), ())[1].schema
    else:
        targets = tuple(TargetClass(name=name, values=(name,)) for name in classes)
        schema = Schema(target="label", classes=targets, columns=(NumberColumn(name="size"),), version=LATEST_VERSION)
    return counted(load("table", path, LoadOptions(table=TableOptions(schema=schema))))


def texts(folder, labels, classes):
    path = write(folder / "t.csv", [("text", "label"), *((f"text {row}", one) for row, one in enumerate(labels))])
    rows = read_texts(path, LoadOptions(class_names=classes, text="text", table=TableOptions(target="label")))
    names = classes or classes_of(rows.labels, path)
    return Counter(names[label] for label in rows.numbered(names, "label"))


def image_table(folder, labels, classes):
    for row in range(len(labels)):
        picture(folder / f"{row}.png")
    write(folder / "labels.csv", [("image", "label"), *((f"{row}.png", one) for row, one in enumerate(labels))])
    return listed(list_images(folder, classes))


def folders(folder, labels, classes):
    for row, label in enumerate(labels):
        picture(folder / label / f"{row}.png")
    return listed(list_images(folder, classes))


def arrays(folder, labels, classes):
    np.savez(folder / "a.npz", x=np.zeros((len(labels), 1, 2, 2), np.uint8), y=np.array(labels))
    return counted(load("npz", folder / "a.npz", LoadOptions(class_names=classes)))


WITHOUT_SCHEMA = [texts, image_table, folders, arrays]
SOURCES = [table, *WITHOUT_SCHEMA]


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(
    ("classes", "labels", "expected"),
    [
        (("0", "1"), ["0.0", "1.0", "1", "+1", "nan", "unknown"], {"0": 1, "1": 3}),
        (("-1", "1"), ["-1", "-1.0", "\N{MINUS SIGN}1", "1"], {"-1": 3, "1": 1}),
        (("HER2", "HER2-", "HER2+"), ["her2", "her2-", "HER2+"], {"HER2": 1, "HER2-": 1, "HER2+": 1}),
        (("card", "fee"), ["Card", "CARD", "fee", "NA", "null", "-"], {"card": 2, "fee": 1}),
        (("nil", "NA", "-", "mild"), ["Nil", "NA", "-", "mild", "nan"], {"nil": 1, "NA": 1, "-": 1, "mild": 1}),
        (None, ["card", "card", "Card", "fee", "NA"], {"card": 3, "fee": 1}),
        (None, ["-1.0", "0.0", "1.0", "1", "nan"], {"-1": 1, "0": 1, "1": 2}),
        (None, ["+", "-", "nan"], {"+": 1, "-": 1}),
    ],
)
def test_labels_mean_the_same_in_every_source(tmp_path, source, classes, labels, expected):
    if source is folders:  # a folder's name is never a missing value
        labels = labels[: sum(expected.values())]
    assert source(tmp_path, labels * COPIES, classes) == {name: count * COPIES for name, count in expected.items()}


def test_a_class_folder_called_null_is_a_class(tmp_path):
    assert folders(tmp_path, ["crack", "null", "NA"] * COPIES, None) == dict.fromkeys(("crack", "null", "NA"), COPIES)
    with pytest.raises(DatasetError, match="has a folder 'null', which is not one of the classes"):
        list_images(tmp_path, ("crack", "NA"))


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(
    ("classes", "label"), [(("0", "1"), "-1"), (("HER2", "none"), "HER2-"), (("card", "fee"), "card|fee")]
)
def test_every_source_refuses_a_label_that_is_no_class(tmp_path, source, classes, label):
    with pytest.raises(DatasetError):
        source(tmp_path, [*classes, label] * COPIES, classes)


@pytest.mark.parametrize("source", WITHOUT_SCHEMA)
def test_a_multi_label_cell_is_not_drafted_as_a_class(tmp_path, source):
    with pytest.raises(DatasetError, match="several classes"):
        source(tmp_path, ["card", "fee", "card|fee"] * 2, None)


@pytest.mark.parametrize("source", WITHOUT_SCHEMA)
def test_a_task_keeps_classes_that_a_draft_no_longer_gives(tmp_path, source):
    classes = ("Card", "card", "0.0", "1.0", "NA", "card|fee")

    assert source(tmp_path, [*classes, "0"] * 2, classes) == dict.fromkeys(classes, 2) | {"0.0": 4}


def test_a_stored_dataset_keeps_its_classes(tmp_path):
    classes = ("Card", "card", "0.0", "NA")
    np.savez(tmp_path / "a.npz", x=np.zeros((8, 1, 2, 2), np.uint8), y=np.arange(8) % 4, class_names=classes)
    save_shard(tmp_path / "b.npz", load("npz", tmp_path / "a.npz"))

    assert counted(load("npz", tmp_path / "b.npz")) == dict.fromkeys(classes, 2)


def test_folders_that_keep_their_own_classes_still_know_the_tasks(tmp_path):
    for row, label in enumerate(["nil", "Card", "card"] * 2):
        picture(tmp_path / label / f"{row}.png")

    shard = load("imagefolder", tmp_path, LoadOptions(task_classes=("nil", "card", "Card")))

    assert counted(shard) == {"nil": 2, "Card": 2, "card": 2}


@pytest.mark.parametrize(
    ("name", "same"),
    [
        ("grade-1", "grade 1"),
        ("Grade_1", "grade 1"),
        ("grade - 1", "grade 1"),
        ("café-au-lait", "cafe au lait"),
        ("1.000000000000000000e+00", "1"),
        ("-0.0", "0"),
        *((name, None) for name in ("grade -1", "grade_-1", "-1", "1-", "--1", "1.5", "1,000", "10")),
    ],
)
def test_a_hyphen_is_a_space_only_between_words(name, same):
    classes = ("0", "1", "grade 1", "cafe au lait")

    assert number_of(name, classes) == (same and classes.index(same))


def test_merged_and_missing_labels_are_reported():
    read = read_labels(["card", "card", "Card", "NA", "NA", "", "A", "a"], LabelRules())

    assert read.names == ["card", "card", "card", "", "", "", "A", "a"]
    assert [note.partition(":")[0] for note in read.notes] == [
        "the label 'NA' (2) counts as missing",
        "the label 'Card' counts as 'card'",
        "the labels 'A' and 'a' are different classes",
    ]


def test_classes_that_an_earlier_version_misread_are_found():
    assert doubtful_classes(("Card", "NA", "card", "card|fee"), (5, 5, 5, 5)) == (
        "has the classes 'Card', 'card', which may be spellings of one class, and has the classes 'NA', which may be "
        "missing values, and has the classes 'card|fee', which may be several classes"
    )
    assert "labelled -1" in doubtful_classes(("0", "1"), (0, 24))
    assert [doubtful_classes(names, (5, 5)) for names in (("0", "1"), ("A", "a"), ("+", "-"))] == ["", "", ""]


def test_the_column_mapping_matches_labels_in_any_spelling():
    rules = LabelRules(renamed={"-1": "0", "Lost": "card"}, missing=("9",))

    assert read_labels(["-1.0", "LOST", "9.0", "NA"], rules).names == ["0", "card", "", "NA"]
    assert read_labels(["nil", ""], LabelRules(missing=())).names == ["nil", ""]


def test_an_array_of_floats_leaves_out_nan_and_refuses_minus_one(tmp_path, caplog):
    inputs, options = np.arange(5, dtype=np.uint8).reshape(5, 1, 1, 1), LoadOptions(class_names=("0", "1"))
    np.savez(tmp_path / "a.npz", x=inputs, y=[0.0, np.nan, 1.0, 0.0, 1.0])
    np.savez(tmp_path / "b.npz", x=inputs, y=[-1, 1, 1, -1, 1])

    shard = load("npz", tmp_path / "a.npz", options)

    pairs = [pair for part in (shard.train, shard.test) for pair in zip(part.inputs.ravel(), part.labels, strict=True)]
    assert sorted(pairs) == [(0, 0), (2, 1), (3, 0), (4, 1)]
    assert "left out 1 samples without a label" in caplog.text
    with pytest.raises(DatasetError, match="-1"):
        load("npz", tmp_path / "b.npz", options)
    assert counted(load("npz", tmp_path / "b.npz", LoadOptions(task_classes=("1", "-1")))) == {"-1": 2, "1": 3}


@pytest.mark.parametrize(
    "head",
    [
        "sep=,\nimage,site,label\n",
        "Export of 3 May\nimage,site,label\n",
        "Export of 3 May,,\n\nimage,site,label\n",
        "Scan,Origin,Reading\nimage,site,label\n",
        "Image,,Reading\nfile,site,label\n",
        "image,site,label\nfile name,hospital,class\n",
    ],
)
def test_a_labels_table_may_have_rows_above_its_records(tmp_path, head):
    picture(tmp_path / "a.png")
    picture(tmp_path / "b.png")
    (tmp_path / "labels.csv").write_text(f"{head}a.png,north,cat\nb.png,south,dog\n")

    assert listed(list_images(tmp_path)) == {"cat": 1, "dog": 1}


@pytest.mark.parametrize("is_packed", [False, True])
def test_a_labels_table_takes_a_column_mapping_file(tmp_path, is_packed):
    folder = tmp_path / "photos"
    for name in "abc":
        picture(folder / f"{name}.png")
    (folder / "labels.csv").write_text("x,y,z\n" * 4 + "scan,ok,outcome\na,yes,-1\nb,yes,1\nc,no,1\n")
    (folder / "labels.toml").write_text('header = 5\nvalue.outcome."-1" = "0"\nleave_out.ok = ["no"]\n')
    with zipfile.ZipFile(tmp_path / "photos.zip", "w") as archive:
        for path in folder.iterdir():
            archive.write(path, path.name)

    listing = list_images(tmp_path / "photos.zip" if is_packed else folder, ("0", "1"), LabelOptions(target="outcome"))

    assert (listed(listing), listing.others) == ({"0": 1, "1": 1}, [])
    assert "left out 1 images by the column mapping file (c.png)" in listing.notes[0]


def test_merged_spellings_are_reported_with_the_name_of_the_tasks_class():
    [note] = read_labels(["0.00", "0.00", "0", "1"], LabelRules(("0", "1"))).notes

    assert note.partition(":")[0] == "the label '0.00' counts as '0'"


def test_notes_of_the_table_reader_are_chosen_by_their_kind(tmp_path):
    path = tmp_path / "labels.csv"
    path.write_text(
        "Blank counts as healthy\n\nfile,label\n" + "a.png,ill\nb.png,ill\nc.png,Ill\nd.png,well\n" * COPIES
    )
    title = "Left out above the table: 'Blank counts as healthy'"

    assert read_table(path).notes == (title, "label: 'Ill', 'ill' count as one value.")
    assert read_label_table(path, LabelOptions())[0].notes == (title,)
    notes = read_texts(path, LoadOptions(text="file", table=TableOptions(target="label"))).table.notes
    assert (title in notes, "label: 'Ill', 'ill' count as one value." in notes) == (True, False)
