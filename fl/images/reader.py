"""Decoding the images of a listing as a stream, and assembling their pixels or embeddings into a dataset."""

import logging
import os
import re
import warnings
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from pathlib import PurePosixPath
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import ANY_VERSION, FIRST_VERSION, LATEST_VERSION, Preprocessing
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, content_digest, naming, printable
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.checks.kept_values import NO_FILTER, FilterRecord

from .dicom_patients import with_dicom_patients
from .file import DecodedImage, UnreadableImage, decode_image
from .file_tree import is_image_file, read_files
from .intensity import Intensity, Remark, suggest_range
from .listing import ImageEntry, ImageListing
from .pixels import MODES
from .report import (
    IDENTIFYING,
    describe_default_scaling,
    describe_identifying,
    describe_left_out,
    describe_remarks,
    describe_unknown_depth,
    examples,
    prediction_notes,
    rules_out_range,
)

MAX_THREADS = 4
"""Threads that decode images: a photograph takes up to 200 MiB meanwhile."""

Rows = Mapping[PurePosixPath, NDArray[Any]]
"""The model input, (channels, height, width), for each image that was read."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ImageFolder:
    """A dataset of images.

    Attributes:
        train: all images if the files give no split.
        test: None if the files give no split.
        unit: the name of the privacy unit; empty if each image is its own.
        suggested_intensity: a range for a new task, if images of more than 8 bits were read without one.
        version: the input version that gave the pixels; `ANY_VERSION` if all versions give them.
        rules_out_intensity: whether a range would spoil these images, so that a new task must have none.
        _mapping: the labels table's column mapping, as in `Shard.answers`.
        _resize_cause: as in `Shard`.
        _record: of the mapping's `leave_out` rules.
    """

    train: LabelledData
    test: LabelledData | None
    unit: str = ""
    suggested_intensity: Intensity | None = None
    version: int = ANY_VERSION
    rules_out_intensity: bool = False
    _mapping: bytes = b""
    _resize_cause: str = ""
    _record: FilterRecord = NO_FILTER

    def describe(self, shard: Shard) -> Shard:
        """Add the unit, the mapping, the suggested range and the input version to a shard of these images."""
        stamp = Preprocessing(version=self.version)
        shard = replace(shard, unit=self.unit, suggested_intensity=self.suggested_intensity, preprocessing=stamp)
        shard = self._record.added_to(replace(shard, _resize_cause=self._resize_cause))
        return replace(shard, rules_out_intensity=self.rules_out_intensity, answers=self._mapping)


@dataclass(frozen=True, slots=True)
class StreamedImage:
    """An image's path, the SHA-256 of its file, and its (channels, height, width) pixels unless it was skipped."""

    path: PurePosixPath
    digest: bytes
    pixels: NDArray[np.uint8] | None


class ImageReader:
    """One pass over a listing: consume `images`, then call `labelled` or `unlabelled`. All raise `DatasetError`."""

    def __init__(
        self,
        listing: ImageListing,
        shape: tuple[int, int, int] | None,
        intensity: Intensity | None = None,
        *,
        decode: Callable[[bytes], DecodedImage] | None = None,
        version: int = ANY_VERSION,
        is_published: bool = False,
    ) -> None:
        """Take the shape, range and version of `decode_image`, or a thread-safe function to call in its place.

        With `is_published`, images whose headers say that they may show the patient's name are left out.
        Screenshots and dose reports are left out of all labelled images.
        """
        if shape is not None and shape[0]:
            require_channels(shape[0])
        self._listing = listing
        self._decode = decode or partial(decode_image, shape=shape, intensity=intensity, version=version)
        self._is_published = is_published
        self._identifying: list[PurePosixPath] = []
        self._unread = dict(listing.unread)
        self._digests: dict[PurePosixPath, bytes] = {}
        self._record_digests: dict[PurePosixPath, int] = {}
        self._copies: dict[PurePosixPath, PurePosixPath] = {}
        self._remarks: dict[Remark, list[PurePosixPath]] = {}
        self._extents: dict[PurePosixPath, Intensity] = {}
        self._header_patients: dict[PurePosixPath, str] = {}

    def images(
        self, progress: Progress = silent, skip: Callable[[bytes], bool] = lambda _: False
    ) -> Generator[StreamedImage, None, None]:
        """Yield the readable images in storage order. A file whose hash `skip` accepts is not decoded."""
        threads = min(os.cpu_count() or 1, MAX_THREADS)
        waiting: deque[tuple[PurePosixPath, Future[DecodedImage] | None]] = deque()
        # Warning filters are shared by all threads, so the decoder cannot set them.
        with warnings.catch_warnings(action="ignore"), ThreadPoolExecutor(threads) as pool:
            for file in read_files(self._listing.path, {entry.path for entry in self._listing.entries}, progress):
                if file.fault:
                    self._unread[file.path] = file.fault
                    continue
                digest = self._digests[file.path] = sha256(file.content).digest()
                self._record_digests[file.path] = content_digest(file.content)
                job = None if skip(digest) else pool.submit(self._decode, file.content)
                waiting.append((file.path, job))
                if len(waiting) > threads:
                    yield from self._collect(*waiting.popleft())
            for name, job in waiting:
                yield from self._collect(name, job)

    def record_digest(self, path: PurePosixPath) -> int:
        """The `content_digest` of a file that `images` has yielded."""
        return self._record_digests[path]

    def unlabelled(self, rows: Rows) -> tuple[list[str], NDArray[Any]]:
        """Return the paths in ascending order and their stacked rows, and log the warnings."""
        names = self.unlabelled_paths(rows)
        return [str(name) for name in names], np.stack([rows[name] for name in names])

    def unlabelled_paths(self, rows: Rows) -> list[PurePosixPath]:
        """As `unlabelled`, for a caller that has the rows in one array already."""
        names = [entry.path for entry in self._entries(rows)]
        self._remarks.pop(Remark.BURNED_IN, None)
        self._warn(len(names), describe_unknown_depth(self._remarks))
        return names

    def notes(self, names: Sequence[str]) -> dict[int, tuple[str, ...]]:
        """The `prediction_notes` for the paths that `unlabelled` has returned."""
        return prediction_notes(self._remarks, names)

    def labelled(self, rows: Rows) -> ImageFolder:
        """Return the dataset without copies, and log the warnings."""
        listing = self._listing = with_dicom_patients(self._listing, self._entries(rows), self._header_patients)
        entries = listing.entries
        self._find_copies(entries)
        entries = [entry for entry in entries if entry.path not in self._copies]
        used = {entry.label for entry in entries}
        lost = [name for label, name in enumerate(listing.class_names) if label not in used]
        if lost and listing.has_own_classes:
            raise DatasetError(
                f"{listing.path}: no image of {examples(lost, 20)} can be used: replace or convert them, "
                f"or remove the folder; {self._left_out()}"
            )
        train = [entry for entry in entries if entry.part != "test"]
        test = [entry for entry in entries if entry.part == "test"]
        if entries[0].part and not (train and test):
            raise DatasetError(
                f"{listing.path} has only one of train and test: add the other, or put the class folders at the top "
                "level, without a train or test folder (in a labels table, remove the split column)"
                + (f"; left out: {self._left_out()}" if self._copies or self._unread or self._identifying else "")
            )
        shape = max(row.shape for row in rows.values())

        def stacked(chosen: Sequence[ImageEntry]) -> LabelledData:
            # Among colour images, a grey one has the same value in all channels.
            inputs = np.stack([np.broadcast_to(rows[entry.path], shape) for entry in chosen])
            labels = np.array([entry.label for entry in chosen], np.int64)
            units = np.array([entry.patient for entry in chosen], np.uint64) if listing.unit else None
            digests = np.array([self._record_digests[entry.path] for entry in chosen], np.uint64)
            with naming(listing.path):
                return LabelledData(inputs, labels, listing.class_names, units=units, digests=digests)

        scaling = describe_default_scaling(self._remarks, len(entries))
        self._warn(len(entries), scaling)
        counts = {remark: len(set(names) - self._extents.keys()) for remark, names in self._remarks.items()}
        is_ruled_out = rules_out_range(self._remarks, len(entries))
        suggested = None if is_ruled_out else suggest_range(counts, list(self._extents.values()))
        versions = {Remark.MISREAD: FIRST_VERSION, Remark.CORRECTED: LATEST_VERSION}
        version = next((number for remark, number in versions.items() if remark in self._remarks), ANY_VERSION)
        parts = stacked(train), stacked(test) if test else None
        folder = ImageFolder(*parts, listing.unit, suggested, version, rules_out_intensity=is_ruled_out)
        return replace(folder, _mapping=listing._mapping, _record=listing._record)

    def _collect(self, name: PurePosixPath, job: Future[DecodedImage] | None) -> Iterator[StreamedImage]:
        if job is None:
            yield StreamedImage(name, self._digests[name], None)
            return
        try:
            decoded = job.result()
        except UnreadableImage as error:
            self._unread[name] = str(error)
            return
        if self._is_published and IDENTIFYING.intersection(decoded.remarks):
            self._identifying.append(name)
            return
        if self._listing.class_names and Remark.SCREENSHOT in decoded.remarks:
            self._unread[name] = "is a screenshot or dose report, not a slice, and may show the patient's name"
            return
        for remark in decoded.remarks:
            self._remarks.setdefault(remark, []).append(name)
        if decoded.extent is not None:
            self._extents[name] = decoded.extent
        if decoded.patient:
            self._header_patients[name] = decoded.patient
        yield StreamedImage(name, self._digests[name], decoded.pixels)

    def _entries(self, rows: Rows) -> list[ImageEntry]:
        if rows:
            return [entry for entry in self._listing.entries if entry.path in rows]
        path, left_out = self._listing.path, self._left_out()
        if self._unread and is_image_file(path):
            raise DatasetError(f"{path} {next(iter(self._unread.values()))}")
        raise DatasetError(f"{path} has no image that can be read" + (f"; there are {left_out}" if left_out else ""))

    def _find_copies(self, entries: Iterable[ImageEntry]) -> None:
        """Find "0 (1).png" and "Copy of 0.png" where they equal "0.png" of the same class and patient.

        Equal files with unrelated names stay: the owner may oversample a rare class, or have many blank images.

        Raises:
            DatasetError: one file decides whether several others are used, which differential privacy does not allow.
        """
        groups: dict[tuple[int, int | None, bytes], list[PurePosixPath]] = {}
        parts = {}
        for entry in sorted(entries, key=lambda entry: (len(entry.path.name), entry.path)):
            groups.setdefault((entry.label, entry.patient, self._digests[entry.path]), []).append(entry.path)
            parts[entry.path] = entry.part
        for first, *others in (group for group in groups.values() if len(group) > 1):
            copies = _named_after(first, others)
            # Only the first file matters to the others. Compare the images of each part with and without it.
            change = Counter(parts[name] for name in copies)
            change.subtract(parts[name] for name in (first, *_named_after(others[0], others[1:])))
            if not self._listing.unit and any(abs(count) > 1 for count in change.values()):
                raise DatasetError(
                    f"{self._listing.path}: {printable(str(first))} alone decides whether {len(others)} identical "
                    f"files, such as {printable(str(others[-1]))}, count as copies: remove the duplicates"
                )
            self._copies |= dict.fromkeys(copies, first)

    def _left_out(self) -> str:
        readable = len(self._digests.keys() - self._unread.keys())
        unusable = describe_left_out(self._listing.others, self._copies, self._unread, readable)
        return ", ".join(filter(None, (unusable, describe_identifying(self._identifying))))

    def _warn(self, images: int, more: Iterable[str] = ()) -> None:
        if left_out := self._left_out():
            _log.warning("%s: %d images; left out: %s", self._listing.path, images, left_out)
        for text in (*self._listing.notes, *describe_remarks(self._remarks, images + len(self._copies)), *more):
            _log.warning("%s: %s", self._listing.path, text)


def require_channels(channels: int) -> None:
    """Raise `DatasetError` unless images can have this many channels."""
    if channels not in MODES:
        raise DatasetError(f"images cannot have {channels} channels: state 1 for grey or 3 for colour")


def _named_after(original: PurePosixPath, names: Iterable[PurePosixPath]) -> list[PurePosixPath]:
    """The names that contain the original's. Its own copy number is ignored, so "0 (2)" is named after "0 (1)"."""
    stem = re.sub(r"(?<=\S) ?\(\d+\)$", "", original.stem)
    return [name for name in names if re.search(rf"(?<!\w){re.escape(stem)}(?!\w)", name.stem)]
