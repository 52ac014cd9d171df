"""DICOM's patient ID as the privacy unit of images."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import PurePosixPath

import numpy as np

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.mapping import NO_UNIT
from bflnode.fl.tables.schemas.persons import BLANK, hash_identifiers
from bflnode.fl.tables.values.table import Column, Kind

from .labels import DICOM_UNIT
from .listing import ImageEntry, ImageListing
from .report import examples


def with_dicom_patients(
    listing: ImageListing, entries: Sequence[ImageEntry], patient_ids: Mapping[PurePosixPath, str]
) -> ImageListing:
    """The listing of these images, with their patient IDs as the privacy unit unless it has or states another.

    One ID in all files counts as none, because anonymisers often write a constant.

    Raises:
        DatasetError: some images lack an ID, or an ID spans several of the patients that folders or a table give.
    """
    listing, is_required = replace(listing, entries=list(entries)), listing.stated_unit == DICOM_UNIT
    if not is_required and (listing.stated_unit or not patient_ids):
        return listing
    texts = np.array([patient_ids.get(entry.path, "") for entry in entries], dtype=object)
    hashes: list[int] = hash_identifiers(Column(DICOM_UNIT, Kind.CATEGORY, texts=texts)).tolist()
    patients, pairs = set(hashes) - {BLANK}, list(zip(entries, hashes, strict=True))
    if len(patients) < 2 and not is_required:
        note = "the files have only one DICOM patient ID, so each image is its own privacy unit"
        return listing if listing.unit or not patients else replace(listing, notes=[*listing.notes, note])
    if listing.unit:
        if len({(entry.patient, patient) for entry, patient in pairs if patient != BLANK}) > len(patients):
            raise DatasetError(
                f"{listing.path}: images with the same DICOM patient ID belong to different patients by the folders or "
                f"the labels table: give --unit {DICOM_UNIT} if the IDs identify the persons, or else --unit "
                f"{listing.unit}"
            )
        return listing
    if lacking := [entry.path for entry, patient in pairs if patient == BLANK]:
        raise DatasetError(
            f"{listing.path}: DICOM's patient ID is the privacy unit, but is missing in {examples(lacking)}: remove "
            f"these images, name the patients by folders or a labels table, or give --unit {NO_UNIT}"
        )
    notes = [
        f"DICOM's patient ID is taken as the privacy unit: {len(entries)} images belong to {len(patients)} patients. "
        f"If it does not identify the person, give --unit {NO_UNIT}"
    ] * (not is_required)
    sides = [{patient for entry, patient in pairs if entry.part == part} for part in ("train", "test")]
    if leaked := len(sides[0] & sides[1]):
        notes.append(f"{leaked} patients are in both the training and the test set, which inflates test accuracy")
    entries = [replace(entry, patient=patient) for entry, patient in pairs]
    return replace(listing, entries=entries, unit=DICOM_UNIT, notes=[*listing.notes, *notes])
