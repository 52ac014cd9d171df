"""Listing a dataset's images with their label, part and patient, before any of them is decoded for use."""

import re
import unicodedata
import warnings
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

import numpy as np

from bflnode.fl.data.class_names import number_of, unknown
from bflnode.fl.data.samples import DatasetError, content_digest
from bflnode.fl.tables.checks.kept_values import NO_FILTER, FilterRecord, filter_record
from bflnode.fl.tables.checks.mapped_cells import anonymous_filters, without_cells
from bflnode.fl.tables.mapping_file import after_stored
from bflnode.fl.tables.schemas.labels import LabelRules, read_labels
from bflnode.fl.tables.schemas.mapping import NO_UNIT, declares_no_unit
from bflnode.fl.tables.schemas.persons import BLANK, hash_identifiers
from bflnode.fl.tables.schemas.stored_mapping import with_no_unit
from bflnode.fl.tables.values.table import Column, Kind

from .arrangement import IMAGE_FOLDERS, Arrangement, infer_arrangement
from .file import IMAGE_SUFFIXES, UnreadableImage, decode_image
from .file_tree import list_files, read_files
from .formats import REMEDIES, full_suffix
from .label_table import mapping_name, read_label_member, read_label_table
from .labels import DICOM_UNIT, NO_LABELS, LabelOptions, place_by_table
from .layout import SPLITS, Placement, infer_layout, part_in_path
from .report import describe_left_out, examples

TABLE_SUFFIXES = frozenset({".csv", ".csv.gz", ".tsv", ".xlsx", ".xls", ".ods", ".parquet"})
"""Files among images that may be a labels table."""

FOLDER_UNIT = "patient"
"""The name of the privacy unit where each patient has a folder."""

_SPLIT_WORD = re.compile(rf"(?<![a-z])(?:{'|'.join(SPLITS)})(?:set|data)?(?![a-z])", re.IGNORECASE)

_Placed = dict[PurePosixPath, Placement]


@dataclass(frozen=True, slots=True)
class ImageEntry:
    """One image of a listing.

    Attributes:
        path: relative to the folder or archive.
        label: index into the listing's class names.
        part: `train` or `test`; empty if the files give no split.
        patient: hash of the identifier, as in `LabelledData.units`; None if each image is its own unit.
    """

    path: PurePosixPath
    label: int = 0
    part: str = ""
    patient: int | None = None


@dataclass(slots=True)
class ImageListing:
    """The images of a folder or archive.

    Attributes:
        path: the folder or archive.
        entries: in the order of their paths.
        others: files that are not images.
        class_names: empty for unlabelled images.
        unit: the patient column or `FOLDER_UNIT`; empty without patients.
        stated_unit: the `LabelOptions.unit` that the owner has given, also by the column mapping; empty if the files
            decide. `NO_UNIT` if nothing is looked for.
        has_own_classes: whether the class names come from the files instead of from a task.
        unread: unreadable images outside the layout, with the cause.
        notes: warnings for the owner.
        _mapping: the labels table's column mapping, as in `Shard.answers`.
        _record: of its `leave_out` rules.
    """

    path: Path
    entries: list[ImageEntry]
    others: list[PurePosixPath]
    class_names: tuple[str, ...] = ()
    unit: str = ""
    stated_unit: str = field(default=NO_UNIT, kw_only=True)
    has_own_classes: bool = False
    unread: dict[PurePosixPath, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    _mapping: bytes = field(default=b"", repr=False)
    _record: FilterRecord = field(default=NO_FILTER, repr=False)


def list_unlabelled(path: Path) -> ImageListing:
    """List all images in a folder or an archive, or a single image file; raises `DatasetError`."""
    images, others = list_files(path)
    return ImageListing(path, [ImageEntry(name) for name in images], others)


def list_images(
    path: Path, class_names: tuple[str, ...] | None = None, labels: LabelOptions = NO_LABELS
) -> ImageListing:
    """List labelled images.

    Args:
        path: a folder or an archive.
        class_names: the task's classes; without them, the names that occur, in ascending order.
        labels: the labels table and its columns.

    Raises:
        DatasetError: there are no images, or their classes or patients are unclear.
    """
    names, others = list_files(path)
    if not names:
        found = describe_left_out(others, {}, {})
        if any(full_suffix(name) in REMEDIES for name in others):
            raise DatasetError(f"{path} has no image that can be read; there are {found}")
        if any(full_suffix(name) in TABLE_SUFFIXES for name in others):
            raise DatasetError(
                f"{path} has no images, and is not a table: there are {found}. Give one table's file, or with --sites "
                "keep only that file in the site's folder. For a labels table, add its images"
            )
        raise DatasetError(
            f"{path} has no images in class folders: arrange it as train/<class>/<image> and test/<class>/<image>, "
            f"or <class>/<image>; images end in {', '.join(sorted(IMAGE_SUFFIXES))}"
            + (f"; there are {found}" if found else "")
        )
    if class_names is not None:  # macOS encodes accents differently, and its copy must give the same dataset
        names.sort(key=lambda name: [unicodedata.normalize("NFC", part) for part in name.parts])
    listing = ImageListing(
        path, [], others, class_names or (), has_own_classes=class_names is None, stated_unit=labels.unit
    )
    names_column = labels.unit not in ("", NO_UNIT, DICOM_UNIT)
    labels = replace(labels, task_classes=class_names or labels.task_classes)
    layout = infer_arrangement(names, listing.class_names)
    from_table = _from_table(listing, names, labels, layout)
    if not (labels.unit or from_table) and labels._stored_mapping and declares_no_unit(labels._stored_mapping.text):
        listing.stated_unit = NO_UNIT
    if names_column and not from_table and layout.steps and not layout.layout.has_patients:
        # A dataset that was stored with wrapper folders as its patients keeps that unit, and must stay replaceable.
        layout = Arrangement(infer_layout(names, listing.class_names), (), (), None)
        listing.notes.append(f"{labels.unit!r} is the privacy unit, so no folder is skipped")
    placed = from_table or _with_folder_labels(listing, _from_folders(listing, names, layout), labels.task_classes)
    if names_column and not listing.unit:
        raise DatasetError(
            f"{path} does not say which {labels.unit!r} each image belongs to: arrange it as "
            "<class>/<patient>/<image>, or give --labels a table with that column"
        )
    if listing.stated_unit == NO_UNIT:
        listing._mapping = with_no_unit(listing._mapping)
    elif not labels.finds_unit:
        listing.stated_unit = NO_UNIT
    label_of = _number_classes(listing, placed, "label" if from_table else "folder")
    inspect_node = _hash_patients(listing, placed, is_column=bool(from_table)) if listing.unit else {}
    listing.entries = [
        ImageEntry(name, label_of[one.class_name], one.part, inspect_node.get(one.patient))
        for name, one in placed.items()
    ]
    return listing


def _from_table(
    listing: ImageListing, names: Sequence[PurePosixPath], options: LabelOptions, found: Arrangement
) -> _Placed:
    """Place the images by a labels table; empty if the folders give the classes."""
    layout, masks = found.layout, set(found.masks)
    folder_of = {name: one.class_name for name in names if name not in masks and (one := found.place(name))}
    folders = set(folder_of.values())
    needs_column = options.unit not in ("", NO_UNIT, DICOM_UNIT) and not layout.has_patients
    is_asked = bool(options.table or options.target or options.image_column or needs_column)
    has_task_folders = bool(folders) and not unknown(folders, listing.class_names)
    tables = [name for name in listing.others if full_suffix(name) in TABLE_SUFFIXES]
    chosen = [name for name in tables if _is_called_labels(name)]
    if is_asked or not folders:
        chosen = chosen or tables
    if options.table is None and (len(chosen) != 1 or (has_task_folders and not is_asked)):
        if options.target or options.image_column:
            raise DatasetError(f"{listing.path} has {len(chosen)} tables: name the labels table with --labels")
        return {}
    notes: list[str] = []
    try:
        if options.table:
            table, mapping = read_label_table(options.table, options)
        else:
            table, mapping = read_label_member(listing.path, chosen[0], listing.others, options)
        mapping = after_stored(mapping, options.stored, table)
        placed, unit, left_out = place_by_table(table, names, options, notes, mapping)
    except DatasetError as error:
        if is_asked or len(folders) < 2 or options._stored_mapping is not None:
            raise
        listing.notes.append(f"the labels table is not used: {error}")
        return {}
    if not is_asked and _are_class_folders(placed, folder_of):
        return {}
    listing.stated_unit = options.unit or mapping.unit
    if not (unit or listing.stated_unit) and layout.has_patients:
        notes.append("the table has no patient column, so each image is its own privacy unit: name one with --unit")
    listing.unit, listing.notes = unit, notes
    if unit:
        table = replace(table, unit=unit, units=hash_identifiers(table.column(unit)))
    listing._mapping = without_cells(mapping._text, kept_filters=anonymous_filters(table, mapping))
    record = filter_record(table, mapping)
    digests = np.array([content_digest(file.content) for file in read_files(listing.path, left_out)], np.uint64)
    # A row can stand for all images of a patient, and the site may have deleted those that it leaves out.
    listing._record = replace(record, filtered=max(record.filtered, len(digests)), filtered_keys=digests)
    read = (table.path.name, mapping_name(PurePosixPath(table.path.name)).name)
    listing.others = [name for name in listing.others if name.name not in read]
    return placed if any(one.part for one in placed.values()) else _split_by_folders(listing.path, placed)


def _is_called_labels(name: PurePosixPath) -> bool:
    return name.name.lower().startswith("labels.")


def _are_class_folders(placed: _Placed, folder_of: Mapping[PurePosixPath, str]) -> bool:
    """Whether the folders are named after a table's classes, or the table merely gives each folder a number."""
    if folder_of and not unknown(set(folder_of.values()), sorted({one.class_name for one in placed.values()})):
        return True
    pairs = {(folder_of.get(name, "0"), one.class_name) for name, one in placed.items()}
    is_one_to_one = 1 < len(pairs) == len(dict(pairs)) == len({label for _, label in pairs})
    return is_one_to_one and all(label.isdecimal() and not folder.isdecimal() for folder, label in pairs)


def _split_by_folders(path: Path, placed: _Placed) -> _Placed:
    """Take the parts from the paths, unless all labelled images are in one: competitions label only `train/`."""
    split = {name: replace(one, part=part_in_path(name) or "train") for name, one in placed.items()}
    sides = [{one.patient or name for name, one in split.items() if one.part == part} for part in ("train", "test")]
    smaller = min(sides, key=len)
    if len(smaller) == 1:
        raise DatasetError(
            f"{path}: {examples(list(smaller))} alone decides that the folders give the train/test split: "
            "add a column `split` to the labels table"
        )
    return split if smaller else placed


def _from_folders(listing: ImageListing, names: Sequence[PurePosixPath], layout: Arrangement) -> _Placed:
    masks = set(layout.masks)
    placed = {name: one for name in names if name not in masks and (one := layout.place(name))}
    placed = _without_unlabelled_tests(placed, listing.class_names)
    tables = [name for name in listing.others if full_suffix(name) in TABLE_SUFFIXES]
    hint = f"if {examples(tables) or 'a table'} has the labels or patients, give it with --labels"
    has_labels = any(map(_is_called_labels, tables))
    hint += "" if has_labels else ", or save it as labels.csv"
    astray = set(names) - placed.keys() - masks
    for file in read_files(listing.path, astray):
        try:
            with warnings.catch_warnings(action="ignore"):
                decode_image(file.content, (1, 1, 1), (0, 1))
        except UnreadableImage as error:
            listing.unread[file.path] = file.fault or str(error)
            continue
        # Files at another depth are misplaced for another reason, which the same refusal should show.
        by_depth = {len(name.parts): name for name in sorted(astray - listing.unread.keys(), reverse=True)}
        others = [name for depth, name in sorted(by_depth.items()) if depth != len(file.path.parts)]
        raise DatasetError(
            f"{listing.path}: {examples([file.path])} doesn't fit the layout {layout}: move or remove it"
            + (f" and {len(astray) - 1} more" if len(astray) > 1 else "")
            + (f", including {examples(others)}" if others else "")
            + _training_folder_advice(listing.path, placed, astray)
            + (f"; {hint}" if tables or not placed else "")
        )
    folders = {one.class_name for one in placed.values()}
    if masks and all(folder.lower() in IMAGE_FOLDERS for folder in folders):
        raise DatasetError(
            f"{listing.path} has images and their masks, such as {examples(layout.masks[:1])}, but no class folders: "
            f"segmentation needs a recipe, which reads folder:{listing.path}. To classify the images, move the masks "
            "away and give a labels table with --labels"
        )
    has_patients = layout.layout.has_patients and listing.stated_unit not in (NO_UNIT, DICOM_UNIT)
    if not has_patients:
        placed = {name: replace(one, patient="") for name, one in placed.items()}
    listing.notes += _layout_notes(layout, placed, listing.class_names, has_patients=has_patients)
    are_splits = len(folders) > 1 and all(folder.lower() in SPLITS for folder in folders)
    if has_labels or ((tables or are_splits) and unknown(folders, listing.class_names)):
        listing.notes.append(f"the classes are the folders' names ({examples(sorted(folders))}): {hint}")
    if listing.has_own_classes:
        # A class with only unsupported files must not vanish unnoticed: the reader refuses an empty class.
        unsupported = (layout.place(name) for name in listing.others if full_suffix(name) in REMEDIES)
        listing.class_names = tuple(unknown({one.class_name for one in unsupported if one}, sorted(folders)))
    listing.unit = FOLDER_UNIT if has_patients else ""
    return placed


def _without_unlabelled_tests(placed: _Placed, class_names: Sequence[str]) -> _Placed:
    """Folders such as `test/images` and `test/test` hold unlabelled images, unless they are a class elsewhere."""
    trained = {one.class_name for one in placed.values() if one.part != "test"}
    only_tested = unknown({one.class_name for one in placed.values()}, [*class_names, *sorted(trained)])
    unlabelled = {name for name in only_tested if name.lower() in IMAGE_FOLDERS or name.lower() in SPLITS}
    return {name: one for name, one in placed.items() if one.class_name not in unlabelled}


def _training_folder_advice(path: Path, placed: _Placed, astray: Collection[PurePosixPath]) -> str:
    """For a dataset whose held-out images have no class folders, as in competitions and Tiny ImageNet."""
    first = next((name for name, one in placed.items() if one.part == "train"), None)
    if first is None or any(part_in_path(name) != "test" for name in astray):
        return ""
    end = next(level for level, folder in enumerate(first.parts, 1) if SPLITS.get(folder.lower()) == "train")
    folder = PurePosixPath(*first.parts[:end])
    if any(one.part == "train" and not name.is_relative_to(folder) for name, one in placed.items()):
        return ""
    step = f"give only {path / folder}" if path.is_dir() else f"unpack the archive and give only {examples([folder])}"
    return f"; if the test images have no class folders, {step}"


def _layout_notes(
    found: Arrangement, placed: _Placed, class_names: Sequence[str], *, has_patients: bool
) -> Iterator[str]:
    """State each inference beyond `<class>/<image>`, and how to correct it."""
    if has_patients:
        count = len({one.patient for one in placed.values()})
        yield (
            f"the layout is {found}, with {count} {'patient' if count == 1 else 'patients'}: if the folders inside the "
            f"classes are not people, give --unit {NO_UNIT}"
        )
    elif found.steps and not found.layout.has_patients:
        yield f"the layout is {found}, so each image is its own privacy unit"
    if found.skipped is not None:
        yield f"folders such as {examples([found.skipped])} count as neither a class nor a patient"
    if found.masks:
        yield f"left out {len(found.masks)} masks ({examples(found.masks)}): rename them if they are samples"
    folders = sorted({one.class_name for one in placed.values()})
    splits = [folder for folder in unknown(folders, class_names) if _SPLIT_WORD.search(folder)]
    if found.layout.has_patients and not found.layout.has_splits and len(splits) > 1:
        yield f"{examples(splits)} count as classes: if they are the split, rename them to train and test"


def _with_folder_labels(listing: ImageListing, placed: _Placed, classes: tuple[str, ...]) -> _Placed:
    """Read the folders' names as labels, none of which is a missing value. The training set's spelling is kept."""
    trained = sorted({one.class_name for one in placed.values() if one.part != "test"})
    tested = unknown(sorted({one.class_name for one in placed.values()}), classes)
    same = {name: trained[found] for name in tested if (found := number_of(name, trained)) is not None}
    spellings = [same.get(one.class_name, one.class_name) for one in placed.values()]
    read = read_labels(spellings, LabelRules(classes, missing=()))
    if read.multiple:
        raise DatasetError(f"{listing.path}: the folder {examples(read.multiple)} names several classes: rename it")
    labelled = {
        name: replace(one, class_name=label)
        for (name, one), label in zip(placed.items(), read.names, strict=True)
        if label
    }
    if placed and not labelled:
        raise DatasetError(f"{listing.path} has no labelled images; {'; '.join(read.notes)}")
    listing.notes += read.notes
    return labelled


def _number_classes(listing: ImageListing, placed: _Placed, source: str) -> dict[str, int]:
    """Complete the listing's class names, and return the label for each spelling that occurs."""
    spellings = sorted({one.class_name for one in placed.values()})
    if listing.has_own_classes:
        trained = sorted({one.class_name for one in placed.values() if one.part != "test"})
        listing.class_names = tuple(sorted({*listing.class_names, *trained, *unknown(spellings, trained)}))
    found = {name: label for name in spellings if (label := number_of(name, listing.class_names)) is not None}
    if others := [repr(name) for name in spellings if name not in found]:
        raise DatasetError(
            f"{listing.path} has a {source} {examples(others, 20)}, which is not one of the classes "
            f"{examples(listing.class_names, 20)}: rename it if it means one of them. Otherwise the task, or "
            "--classes, must list the classes of all sites" + "".join(f"; {note}" for note in listing.notes)
        )
    return found


def _hash_patients(listing: ImageListing, placed: _Placed, *, is_column: bool) -> dict[str, int]:
    """Hash the identifiers as those of tables are, and report patients that are in both parts or several classes."""
    patients = sorted({one.patient for one in placed.values()})
    column = Column(listing.unit, Kind.CATEGORY, texts=np.array(patients, dtype=object))
    hashes: dict[str, int] = dict(zip(patients, hash_identifiers(column).tolist(), strict=True))
    if blank := [name for name, one in placed.items() if hashes[one.patient] == BLANK]:
        raise DatasetError(
            f"{listing.path}: {listing.unit!r} is the privacy unit, but is missing for {examples(blank)}: "
            "name the patient, or remove these images"
        )
    first = {hashes[one.patient]: one for one in placed.values()}
    pairs = [(first[hashes[one.patient]], one) for one in placed.values()]
    if leaked := sorted({one.patient for one, other in pairs if one.part != other.part}):
        listing.notes.append(
            f"{len(leaked)} patients are in both the training and the test set ({examples(leaked)}), which inflates "
            "test accuracy: keep each patient in one of them"
        )
    shared = sorted({one.patient for one, other in pairs if one.class_name.lower() != other.class_name.lower()})
    if shared and not is_column:
        listing.notes.append(
            f"{len(shared)} patients are in several classes ({examples(shared)}): rename these folders if they are "
            "different people"
        )
    return hashes
