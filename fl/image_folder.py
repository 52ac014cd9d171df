"""Images sorted into folders by class, on disk or inside an archive, as labelled data.

Here belongs which images make up a data set, and which class each is of. Layouts: `train/<class>/<image>` with
`test/<class>/<image>`, or `<class>/<image>` alone; any of them may lie in one folder more. What is left out is said
in one warning.
"""

import logging
import os
import re
import unicodedata
import warnings
from collections import Counter, deque
from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from pathlib import Path, PurePosixPath

import numpy as np
from numpy.typing import NDArray

from .architectures import MAX_SIDE
from .class_names import number_of, unknown
from .file_tree import MAX_ARCHIVE_SIZE, MAX_IMAGE_FILE_SIZE, MAX_NAMED, File, Progress, files_of, silent
from .image_file import (
    FAINT,
    GREY_MODES,
    HEIC_SUFFIXES,
    IMAGE_FORMATS,
    IMAGE_SUFFIXES,
    MAX_IMAGE_PIXELS,
    MODES,
    UnreadableImage,
    decode,
)
from .samples import DatasetError, LabelledData, printable

__all__ = [
    "GREY_MODES",
    "IMAGE_FORMATS",
    "IMAGE_SUFFIXES",
    "MAX_ARCHIVE_SIZE",
    "MAX_DATA_SIZE",
    "MAX_IMAGES",
    "MAX_IMAGE_FILE_SIZE",
    "MAX_IMAGE_PIXELS",
    "ImageFolder",
    "load_image_folder",
    "load_images",
]

MAX_IMAGES = 2_000_000
"""ImageNet has 1.3 million."""

MAX_DATA_SIZE = 16 * 2**30
"""Bytes of all decoded images together, which are held in memory."""

MODEL_SIDE = 64
"""Pixels of the sides to which images are scaled for a new model, where they have several sizes or large ones."""

MAX_THREADS = 4
"""That decode images: a photograph takes up to 200 MiB meanwhile."""

UNREAD_SUFFIXES = HEIC_SUFFIXES | frozenset(
    {".avif", ".jp2", ".jxl", ".dng", ".cr2", ".cr3", ".nef", ".arw", ".psd", ".svg", ".tga", ".dcm"}
)
"""How images end that other programs must convert first."""

SPLITS = {"train": "train", "training": "train", "test": "test", "testing": "test"}
"""Names, in small letters, of the folders that part training from test data."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ImageFolder:
    """What a folder holds.

    Attributes:
        train: all images where there is no test folder.
        test: None where the classes lie at the top.
    """

    train: LabelledData
    test: LabelledData | None


class _UnfitSizes(DatasetError):
    """Images have several sizes, or one that is too large for a model."""


_Seen = tuple[bytes, NDArray[np.uint8]]
"""Hash of an image's file, and its pixels."""


@dataclass(slots=True)
class _Reading:
    """What was found in a folder so far."""

    path: Path
    largest_side: int
    """Pixels of an image."""

    pixels_of: dict[PurePosixPath, NDArray[np.uint8]] = field(default_factory=dict)
    others: list[PurePosixPath] = field(default_factory=list)
    """Files that aren't called like images which can be read."""

    broken: dict[PurePosixPath, str] = field(default_factory=dict)
    """Images that can't be read, and why."""

    copies: dict[PurePosixPath, PurePosixPath] = field(default_factory=dict)
    """Images that are the same file as another and called after it, and which."""

    digest_of: dict[PurePosixPath, bytes] = field(default_factory=dict)
    """Hashes of the files of all images that were read."""

    size_bytes: int = 0
    """Of all pixels."""

    def add(self, file: File, seen: Future[_Seen] | None) -> None:
        """Take a file, and what was seen in it if it is called like an image."""
        if file.path in self.digest_of or file.path in self.broken:
            raise DatasetError(f"{self.path} has {file.path} twice: pack the archive again")
        if seen is None:
            self.others.append(file.path)
            return
        try:
            digest, pixels = seen.result()
        except UnreadableImage as error:
            self.broken[file.path] = str(error)
            return
        height, width = pixels.shape[1:]
        size = next(iter(self.pixels_of.values()), pixels).shape[1:]
        if (height, width) != size or max(size) > self.largest_side:
            raise _UnfitSizes(
                f"{self.path}: {printable(str(file.path))} is {width}x{height} pixels, others are "
                f"{size[1]}x{size[0]}: give --task to scale all images to the input size of that task's model"
            )
        self.size_bytes += pixels.nbytes
        if len(self.pixels_of) == MAX_IMAGES or self.size_bytes > MAX_DATA_SIZE:
            raise DatasetError(
                f"{self.path} has over {MAX_IMAGES} images or {MAX_DATA_SIZE} bytes of pixels: use fewer"
            )
        self.pixels_of[file.path], self.digest_of[file.path] = pixels, digest

    def set_copies_apart(self) -> None:
        """Leave out "0 (1).png" and "Copy of 0.png" where they are the same file as "0.png" of the same class.

        Equal files with names of their own stay: somebody may show a rare class more often, or have many blank images.

        Raises:
            DatasetError: one file decides whether several others are used, which differential privacy does not allow.
        """
        groups: dict[tuple[str, bytes], list[PurePosixPath]] = {}
        for name in sorted(self.pixels_of, key=lambda name: (len(name.name), name)):
            groups.setdefault((name.parent.name.lower(), self.digest_of[name]), []).append(name)
        for first, *others in (group for group in groups.values() if len(group) > 1):
            copies = _named_after(first, others)
            # Only the first file matters to the others. Compare the images of each folder with and without it.
            change = Counter(name.parent for name in copies)
            change.subtract(name.parent for name in (first, *_named_after(others[0], others[1:])))
            if any(abs(count) > 1 for count in change.values()):
                raise DatasetError(
                    f"{self.path}: {printable(str(first))} alone decides whether {len(others)} identical files, such "
                    f"as {printable(str(others[-1]))}, count as copies: remove the duplicates"
                )
            for name in copies:
                self.copies[name] = first
                del self.pixels_of[name]

    def left_out(self) -> str:
        """All that isn't used; empty if there is nothing."""
        kinds = Counter(name.suffix.lower() or f"called {printable(name.name)}" for name in self.others)
        parts = [f"{count} {kind}{_remedy(kind)}" for kind, count in sorted(kinds.items())]
        copies = [f"{printable(str(name))} of {printable(str(kept))}" for name, kept in sorted(self.copies.items())]
        broken = [f"{printable(str(name))} {why}" for name, why in sorted(self.broken.items())]
        for what, named in (("copy" if len(copies) == 1 else "copies", copies), ("broken", broken)):
            if named:
                more = f"; and {len(named) - MAX_NAMED} more" if len(named) > MAX_NAMED else ""
                parts.append(f"{len(named)} {what}: {'; '.join(named[:MAX_NAMED])}{more}")
        return ", ".join(parts)


def _named_after(original: PurePosixPath, names: Iterable[PurePosixPath]) -> list[PurePosixPath]:
    """The names that contain the original's. Its own copy number is ignored, so "0 (2)" is named after "0 (1)"."""
    stem = re.sub(r"(?<=\S) ?\(\d+\)$", "", original.stem)
    return [name for name in names if re.search(rf"(?<!\w){re.escape(stem)}(?!\w)", name.stem)]


def _remedy(kind: str) -> str:
    """What to do about images of a kind that isn't read."""
    if kind in HEIC_SUFFIXES:
        return " (install bflnode[heic], or convert them to .jpg or .png)"
    return " (convert them to .jpg or .png)" if kind in UNREAD_SUFFIXES else ""


def load_image_folder(
    path: Path,
    *,
    input_shape: tuple[int, int, int] | None = None,
    class_names: tuple[str, ...] | None = None,
    progress: Progress = silent,
    is_for_new_model: bool = False,
) -> ImageFolder:
    """Read images as uint8.

    Samples are in the order of their paths, so a folder and an archive of it give the same data. Images that can't be
    read are left out, and so are copies, which would be in training and test data both; a warning names them.

    Args:
        path: a folder, or a .zip, .tar, .tar.gz, .tar.bz2 or .tar.xz.
        input_shape: channels (1 or 3), height, width to convert to; without it all images must be of one size, and
            they are grey if all of them are. Photographs of 4:3 are squeezed into a square.
        class_names: all classes in the order of the task, which folders may write in other letter case; without it, the
            folders' names in ascending order.
        progress: of long reading.
        is_for_new_model: without an `input_shape`, scale images of several sizes, or of one that is too large for a
            model, to `MODEL_SIDE`.

    Raises:
        DatasetError: names the file, what is wrong and what to do.
    """
    if input_shape is not None and input_shape[0] not in MODES:
        raise DatasetError(f"images cannot have {input_shape[0]} channels: state 1 for grey or 3 for colour")
    try:
        reading = _read(path, input_shape, progress, largest_side=MAX_SIDE if is_for_new_model else MAX_IMAGE_PIXELS)
    except _UnfitSizes:
        if not is_for_new_model:
            raise
        input_shape = (0, MODEL_SIDE, MODEL_SIDE)
        reading = _read(path, input_shape, progress)
    reading = _with_grey_depth(reading, input_shape, progress)
    if not reading.pixels_of:
        left_out = reading.left_out()
        if reading.broken:
            raise DatasetError(f"{path} has no image that can be read: replace them; {left_out}")
        raise DatasetError(
            f"{path} has no images in class folders: arrange it as train/<class>/<image> and test/<class>/<image>, "
            f"or <class>/<image>; images end in {', '.join(sorted(IMAGE_SUFFIXES))}"
            + (f"; there are {left_out}" if left_out else "")
        )
    folder = _arrange(reading, class_names)
    left_out = reading.left_out()
    if left_out:
        _warn(f"{path}: {len(reading.pixels_of)} images; left out: {left_out}")
    return folder


@lru_cache
def load_images(
    path: Path, input_shape: tuple[int, int, int], progress: Progress = silent
) -> tuple[list[str], NDArray[np.uint8]]:
    """Images without classes: their paths in a folder or an archive, ascending, and (samples, channels, height, width).

    Images that can't be read are left out, and a warning names them.

    Raises:
        DatasetError: there is none, or the folder can't be read.
    """
    reading = _read(path, input_shape, progress)
    if reading.pixels_of and all(pixels.max() < FAINT for pixels in reading.pixels_of.values()):
        reading = _read(path, input_shape, progress, grey_bits=12)
    left_out = reading.left_out()
    if not reading.pixels_of:
        raise DatasetError(f"{path} has no image that can be read" + (f"; there are {left_out}" if left_out else ""))
    if left_out:
        _warn(f"{path}: {len(reading.pixels_of)} images; left out: {left_out}")
    names = sorted(reading.pixels_of)
    return [str(name) for name in names], np.stack([reading.pixels_of[name] for name in names])


def _warn(text: str) -> None:
    """Say something once, also where a folder is read again, such as for a model that was chosen by it."""
    _log.warning(text)


def _read(
    path: Path,
    input_shape: tuple[int, int, int] | None,
    progress: Progress,
    *,
    grey_bits: int = 16,
    largest_side: int = MAX_IMAGE_PIXELS,
) -> _Reading:
    """All images, in the given shape or in their own, which is then the same for all but for colour."""

    def look(file: File) -> _Seen:
        if file.fault:
            raise UnreadableImage(file.fault)
        return sha256(file.content).digest(), decode(file.content, input_shape, grey_bits=grey_bits)

    reading = _Reading(path, largest_side)
    threads = min(os.cpu_count() or 1, MAX_THREADS)
    # Filters of warnings are those of all threads, so `decode` can't set them.
    with warnings.catch_warnings(action="ignore"), ThreadPoolExecutor(threads) as pool:
        waiting: deque[tuple[File, Future[_Seen] | None]] = deque()
        for file in files_of(path, progress):
            waiting.append((file, pool.submit(look, file) if file.is_image else None))
            if len(waiting) > threads:
                reading.add(*waiting.popleft())
        for found in waiting:
            reading.add(*found)
    return reading


def _with_grey_depth(reading: _Reading, input_shape: tuple[int, int, int] | None, progress: Progress) -> _Reading:
    """Read 16-bit greys again as 12-bit if all images are faint.

    Raises:
        DatasetError: a single image decides the depth of the others, which differential privacy does not allow.
    """
    bright = {reading.digest_of[name]: name for name, pixels in reading.pixels_of.items() if pixels.max() >= FAINT}
    faint = [name for name in reading.pixels_of if reading.digest_of[name] not in bright]
    if len(bright) > 1 or not faint:
        return reading
    twelve_bit = _read(reading.path, input_shape, progress, grey_bits=12)
    if not bright:
        return twelve_bit
    if any(not np.array_equal(reading.pixels_of[name], twelve_bit.pixels_of.get(name, ())) for name in faint):
        raise DatasetError(
            f"{reading.path}: {printable(str(*bright.values()))} alone decides that the other images have 16-bit "
            "greys and not 12-bit: remove it, or save all images with 8 bits"
        )
    return reading


def _arrange(reading: _Reading, class_names: tuple[str, ...] | None) -> ImageFolder:
    """Sort decoded images into splits and classes."""
    path, pixels_of = reading.path, reading.pixels_of
    names = sorted(pixels_of)
    outer = _outer_folders(names, class_names or ())
    if class_names is not None:  # a copy that a Mac made has its accents encoded otherwise, and is the same data
        names.sort(key=lambda name: [unicodedata.normalize("NFC", part) for part in name.parts])
    has_splits = any(len(name.parts) == outer + 3 and name.parts[outer].lower() in SPLITS for name in names)
    _require_layout(path, names, outer, has_splits=has_splits)
    reading.set_copies_apart()
    names = [name for name in names if name in pixels_of]
    splits = {name: SPLITS[name.parts[outer].lower()] if has_splits else "train" for name in names}
    train, test = ([name for name in names if splits[name] == split] for split in ("train", "test"))
    if class_names is None:
        class_names = _classes_of((name.parent.name for name in train), (name.parent.name for name in test))
        _refuse_lost_classes(reading, class_names, outer + has_splits)
    label_of = _labels_of(path, {name.parent.name for name in names}, class_names)
    channels = max(len(pixels) for pixels in pixels_of.values())

    def labelled(chosen: list[PurePosixPath]) -> LabelledData:
        if not chosen:
            only = f"{path} has only one of train and test: add the other, or put the class folders at the top level"
            raise DatasetError(f"{only}; left out: {reading.left_out()}" if reading.copies else only)
        labels = np.array([label_of[name.parent.name] for name in chosen], dtype=np.int64)
        # Grey has the same value in all channels.
        pixels = [np.broadcast_to(pixels_of[name], (channels, *pixels_of[name].shape[1:])) for name in chosen]
        return LabelledData(np.stack(pixels), labels, class_names)

    return ImageFolder(labelled(train), labelled(test) if has_splits else None)


def _require_layout(path: Path, names: Iterable[PurePosixPath], outer: int, *, has_splits: bool) -> None:
    """Refuse images that lie elsewhere than in a class folder, itself in a split where there are some."""

    def is_astray(name: PurePosixPath) -> bool:
        return len(name.parts) != outer + 2 + has_splits or (has_splits and name.parts[outer].lower() not in SPLITS)

    astray = [name for name in names if is_astray(name)]
    if astray:
        layout = "train/<class>/<image> and test/<class>/<image>" if has_splits else "<class>/<image>"
        more = f" and {len(astray) - 1} more" if len(astray) > 1 else ""
        raise DatasetError(
            f"{path}: {printable(str(astray[0]))} doesn't fit the layout {layout}: move or remove it{more}"
        )


def _labels_of(path: Path, folders: Iterable[str], class_names: tuple[str, ...]) -> dict[str, int]:
    """The label that each class folder's images get."""
    found = {folder: number_of(folder, class_names) for folder in sorted(folders)}
    others = [folder for folder, label in found.items() if label is None]
    if others:
        raise DatasetError(
            f"{path} has a folder {', '.join(map(repr, others[:20]))}, which is not one of the classes "
            f"{', '.join(class_names[:20])}: rename or remove it"
        )
    return {folder: label for folder, label in found.items() if label is not None}


def _outer_folders(names: list[PurePosixPath], class_names: tuple[str, ...]) -> int:
    """How many folders lie around all classes, as in an archive of a folder."""
    first, last = names[0].parts, names[-1].parts  # in ascending order, so what they share is shared by all
    least = min(len(name.parts) for name in names)
    outer = 0
    while (
        outer < least - 2
        and first[outer] == last[outer]
        and first[outer].lower() not in SPLITS
        and number_of(first[outer], class_names) is None
    ):
        outer += 1
    return outer


def _classes_of(train: Iterable[str], test: Iterable[str]) -> tuple[str, ...]:
    """The folders' names in ascending order; test folders may write those of the training data otherwise."""
    names = set(train)
    return tuple(sorted(names | set(unknown(set(test), sorted(names)))))


def _refuse_lost_classes(reading: _Reading, class_names: tuple[str, ...], depth: int) -> None:
    """Refuse to number classes where one has images of which none can be read: all after it would move up."""
    unread = [*reading.broken, *(name for name in reading.others if name.suffix.lower() in UNREAD_SUFFIXES)]
    folders = {name.parts[depth] for name in unread if len(name.parts) == depth + 2}
    lost = unknown(sorted(folders), class_names)
    if lost:
        raise DatasetError(
            f"{reading.path}: no image of {', '.join(map(printable, lost[:20]))} can be used: replace or convert them, "
            f"or remove the folder; {reading.left_out()}"
        )
