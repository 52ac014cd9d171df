"""Labels tables: the class, patient and split of each image, from a table with a row per image or per patient.

Columns other than the split are chosen by name, and cells are read one by one, so no row changes the label of another.
"""

import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.tables.checks.questions import open_questions
from bflnode.fl.tables.checks.rules import check_row_rules
from bflnode.fl.tables.schemas.labels import SEPARATOR, LabelRules, ReadLabels, read_labels
from bflnode.fl.tables.schemas.mapping import EMPTY_MAPPING, NO_UNIT, ColumnMapping
from bflnode.fl.tables.schemas.persons import find_unit
from bflnode.fl.tables.schemas.stored_mapping import StoredMapping
from bflnode.fl.tables.schemas.translation import left_out_rows
from bflnode.fl.tables.values.cells import as_text
from bflnode.fl.tables.values.table import Column, Table, name_key, setting_for

from .file import IMAGE_SUFFIXES
from .layout import SPLITS, Placement
from .report import examples

IMAGE_COLUMNS = (
    *("path", "filepath", "imagepath", "imgpath", "imagefilepath", "filename", "file", "fname", "imagefile"),
    *("imagefilename", "image", "imagename", "imageid", "imageindex", "img", "imgname", "imgid", "isicid", "dicomid"),
    *("sopinstanceuid", "idcode"),
)
"""Usual names as `name_key` gives them, the most specific first."""

PATIENT_COLUMNS = (
    *("patientid", "patient", "patientnumber", "patientno", "patid", "subjectid", "participantid", "personid", "mrn"),
    *("pseudonym", "caseid", "lesionid"),
)

LABEL_COLUMNS = (
    "label",
    "labels",
    "class",
    "classname",
    "target",
    "category",
    "diagnosis",
    "dx",
    "finding",
    "findinglabels",
)

DICOM_UNIT = "dicom_patient_id"
"""The name of the privacy unit where the files' headers name the patients."""

SPLIT_COLUMNS = ("split", "subset", "partition")

_Key = tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelOptions:
    """Where the labels of images are. Empty fields are found by their usual names.

    Attributes:
        table: the labels table.
        target: the column with the class, or several one-hot columns separated by commas.
        unit: the column that identifies the patient. If it is set, images without patients are refused, unless it
            is `NO_UNIT`. `DICOM_UNIT` stands for the patient ID in the files.
        finds_unit: False for images that no task trains on, whose DICOM patient IDs then do not matter.
        image_column: the column with the file names.
        task_classes: as `LoadOptions.task_classes`.
        stored: as in `TableOptions`.
        _stored_mapping: applies to a labels table that has no column mapping file.
    """

    table: Path | None = None
    target: str = ""
    unit: str = ""
    finds_unit: bool = True
    image_column: str = ""
    task_classes: tuple[str, ...] = ()
    stored: bytes = field(default=b"", kw_only=True, repr=False)
    _stored_mapping: StoredMapping | None = field(default=None, compare=False, repr=False)


NO_LABELS = LabelOptions()


def place_by_table(
    table: Table,
    names: Sequence[PurePosixPath],
    options: LabelOptions,
    notes: list[str],
    mapping: ColumnMapping = EMPTY_MAPPING,
) -> tuple[dict[PurePosixPath, Placement], str, set[PurePosixPath]]:
    """Return the placement of each image that has a label, the patient column, and the images that a rule leaves out.

    Images without a label and rows without an image are reported in `notes`. `mapping` is the column mapping file.

    Raises:
        DatasetError: a column is missing, or rows are ambiguous or contradict each other.
    """
    stated = options.unit or mapping.unit
    names_no_column = stated in (NO_UNIT, DICOM_UNIT)
    patient = _column(table, "" if names_no_column else stated, PATIENT_COLUMNS)
    key = _column(table, options.image_column, IMAGE_COLUMNS) or patient or _column(table, "", ("id", "name"))
    key = key or table.columns[0]
    keys = _texts(key)
    rows_of = _match(table.path, keys, names, is_per_patient=key is patient)
    if not rows_of:
        raise DatasetError(
            f"{table.path}: column {key.name!r} names none of the images, such as {examples(names[:1])}: "
            "name the column with the file names with --image-column"
        )
    if patient is None and not stated and options.finds_unit:
        without_key = replace(table, columns=tuple(column for column in table.columns if column is not key))
        patient = _column(table, find_unit(without_key, [options.target]), ())
    used = {row for rows in rows_of.values() for row in rows}
    excluded = _excluded_rows(table, mapping, notes)
    left_out = {name for name, rows in rows_of.items() if not excluded.isdisjoint(rows)}
    split = _column(table, "", SPLIT_COLUMNS) or _split_column(table, options.target)
    target, read = _labels(table, options, (key, patient, split), mapping, used - excluded)
    labels, patient = read.names, None if names_no_column else patient
    patients, parts = ([""] * table.rows if column is None else _texts(column) for column in (patient, split))
    placed = {}
    for name, rows in rows_of.items():
        if name in left_out:
            continue
        (label, part, person), *others = {(labels[row], parts[row].lower(), patients[row]) for row in rows}
        if others or label in read.multiple:
            raise DatasetError(
                f"{table.path} gives {examples([name])} several classes, patients or splits: keep one per image"
            )
        if label and split is not None and part not in SPLITS:
            raise DatasetError(
                f"{table.path}: column {split.name!r} has {printable(part)!r}: write train, val or test, or rename it"
            )
        if label:
            placed[name] = Placement(label, SPLITS.get(part, ""), person)
    if not placed:
        raise DatasetError(f"{table.path}: column {target!r} is empty for all images: name another with --outcome")
    unmatched: dict[str, Sequence[object]] = {
        "images without a row": [name for name in names if name not in rows_of],
        "images with an empty label": [name for name in rows_of if name not in placed and name not in left_out],
        "images by the column mapping file": sorted(left_out),
        "rows without an image": [text or "(empty)" for row, text in enumerate(keys) if row not in used],
    }
    notes.append(
        f"classes are from column {target!r} of {printable(table.path.name)}"
        + ("" if patient is None else f", patients from {patient.name!r}")
        + ("" if split is None or name_key(split.name) in SPLIT_COLUMNS else f", the split from {split.name!r}")
        + "".join(f"; left out {len(found)} {kind} ({examples(found)})" for kind, found in unmatched.items() if found)
    )
    notes += (*table.notes, *read.notes)
    return placed, "" if patient is None else patient.name, left_out


def _column(table: Table, stated: str, usual: Iterable[str]) -> Column | None:
    name = stated or next(filter(table.has, usual), "")
    return table.column(name) if name else None


def _split_column(table: Table, target: str) -> Column | None:
    """The column of any name, such as `fold`, whose cells mostly say `train` or `test`."""
    found = []
    for column in table.columns:
        if column.texts is not None and name_key(column.name) not in (name_key(target), *LABEL_COLUMNS):
            parts = Counter(SPLITS.get(text.lower()) for text in _texts(column))
            if parts["train"] and parts["test"] and parts[None] < table.rows / 2:
                found.append(column)
    if found[1:]:
        names = examples([column.name for column in found])
        raise DatasetError(f"{table.path}: each of the columns {names} gives a train/test split: call one `split`")
    return found[0] if found else None


def _texts(column: Column) -> list[str]:
    cells, codes = column.cells()
    texts = [as_text(cell) for cell in cells]
    return [texts[code] for code in codes.tolist()]


def _excluded_rows(table: Table, mapping: ColumnMapping, notes: list[str]) -> set[int]:
    """The rows that `leave_out` matches. Raises `DatasetError` if a rule misses rows that it evidently means."""
    for finding in check_row_rules(table, mapping):
        (text,) = open_questions(replace(table, doubts=()), [finding])
        if finding.is_serious:
            raise DatasetError(f"{table.path}: {text}")
        notes.append(text)
    return set(left_out_rows(table, mapping).nonzero()[0].tolist())


def _labels(
    table: Table, options: LabelOptions, taken: Iterable[Column | None], mapping: ColumnMapping, used: set[int]
) -> tuple[str, ReadLabels]:
    """The name of the label column and each row's class; empty for rows that are not used."""

    def read(name: str, classes: tuple[str, ...]) -> ReadLabels:
        column = table.column(mapping.column.get(name) or name)
        cells = [text if row in used else "" for row, text in enumerate(_texts(column))]
        rules = LabelRules(classes, setting_for(name, mapping.value) or {}, mapping.reading.missing_in(column.name))
        return read_labels(cells, rules)

    target = options.target
    if "," in target and not table.has(target):
        flags = {table.column(name).name: read(name, ()).names for name in target.split(",")}
        if any(set(values) - {"", "0", "1"} for values in flags.values()):
            raise DatasetError(f"{table.path}: the columns {target} are not all 0 or 1: give --outcome one column")
        names = [SEPARATOR.join(name for name in flags if flags[name][row] == "1") for row in range(table.rows)]
        return target, ReadLabels(names, sorted(set(names) - {"", *flags}), [])
    if not target:
        excluded = {*SPLIT_COLUMNS, *(name_key(column.name) for column in taken if column is not None)}
        free = [column.name for column in table.columns if name_key(column.name) not in excluded]
        found = [name for name in free if name_key(name) in LABEL_COLUMNS] or free
        found = [name for name in found if name_key(name) == "label"] or found
        if len(found) != 1:
            raise DatasetError(
                f"{table.path}: name the column with the class with --outcome, or call it `label`; "
                f"the candidates are {examples(found, 20) or 'none'}"
            )
        target = found[0]
    return target, read(target, options.task_classes)


def _match(
    path: Path, keys: Sequence[str], names: Sequence[PurePosixPath], *, is_per_patient: bool
) -> dict[PurePosixPath, list[int]]:
    """The rows of each image that has any, in time linear in rows and images."""
    index: dict[_Key, list[int]] = {}
    for row, text in enumerate(keys):
        for form, parts in _forms(text):
            index.setdefault((form, "whole", *parts), []).append(row)
            for start in range(1, len(parts)):
                index.setdefault((form, "end", *parts[start:]), []).append(row)
    rows_of: dict[PurePosixPath, list[int]] = {}
    image_of: dict[int, PurePosixPath] = {}
    for name in names:
        found = (index[key] for key in _lookups(name, is_per_patient=is_per_patient) if key in index)
        rows = next(found, [])
        if is_per_patient and any(rows[0] not in others for others in found):
            raise DatasetError(f"{path}: the path {examples([name])} names two patients: add a column `path`")
        for row in () if is_per_patient else rows:
            if image_of.setdefault(row, name) != name:
                raise DatasetError(
                    f"{path}: {printable(keys[row])!r} matches several images ({examples([image_of[row], name])}): "
                    "write paths with folder and suffix, or move the other images away"
                )
        if rows:
            rows_of[name] = rows
    return rows_of


def _lookups(name: PurePosixPath, *, is_per_patient: bool) -> Iterator[_Key]:
    """The keys under which an image's row may be, the most specific first."""
    for form, parts in _forms(str(name)):
        if is_per_patient:
            # Slices are often numbered like patients, so a number names a patient only outside any folder.
            is_slice = len(parts) > 1 and parts[-1].isdecimal()
            yield from ((form, "whole", part) for part in (parts[:-1] if is_slice else parts))
        else:
            yield from ((form, "whole", *parts[start:]) for start in range(len(parts)))
            yield form, "end", *parts


def _forms(text: str) -> Iterator[tuple[str, _Key]]:
    """A path's parts as written, and without letter case, image suffix and the leading zeros that spreadsheets drop."""
    path = PurePosixPath(" ".join(unicodedata.normalize("NFC", text).replace("\\", "/").split()))
    yield "exact", path.parts
    parts = (*path.parts[:-1], path.stem) if path.suffix.lower() in IMAGE_SUFFIXES else path.parts
    yield "loose", tuple((part.lstrip("0") or "0") if part.isdecimal() else part.casefold() for part in parts)
