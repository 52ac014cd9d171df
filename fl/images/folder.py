"""A folder or an archive of images as pixels in memory, for training or for prediction.

`image_listing` finds the images and their labels, and `image_reader` decodes them.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path, PurePosixPath

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import ANY_VERSION
from bflnode.fl.data.samples import DatasetError, Shard, printable
from bflnode.fl.models.architectures import MAX_SIDE
from bflnode.fl.support.progress import Progress, silent

from .intensity import Intensity
from .labels import NO_LABELS, LabelOptions
from .listing import ImageListing, list_images, list_unlabelled
from .pixels import MAX_IMAGE_PIXELS
from .reader import ImageFolder, ImageReader, Rows, require_channels

MAX_IMAGES = 2_000_000
"""ImageNet has 1.3 million."""

MAX_DATA_SIZE = 16 * 2**30
"""Bytes of all decoded images together, which are held in memory."""

MODEL_SIDE = 64
"""Pixels of the sides to which images are scaled for a new model, where they have several sizes or large ones."""


class _UnfitSizes(DatasetError):
    """Images have several sizes, or one that is too large for a model."""

    cause = ""


def load_image_folder(
    path: Path,
    *,
    input_shape: tuple[int, int, int] | None = None,
    class_names: tuple[str, ...] | None = None,
    progress: Progress = silent,
    is_for_new_model: bool = False,
    intensity: Intensity | None = None,
    labels: LabelOptions = NO_LABELS,
    version: int = ANY_VERSION,
    is_published: bool = False,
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
        intensity: the task's range for grey images of more than 8 bits; None for the default.
        labels: the labels table and its columns.
        version: as in `Preprocessing`.
        is_published: as in `ImageReader`.

    Raises:
        DatasetError: names the file, what is wrong and what to do.
    """
    if input_shape is not None:
        require_channels(input_shape[0])
    with _within_memory(path):
        listing = list_images(path, class_names, labels)
        reader = ImageReader(listing, input_shape, intensity, version=version, is_published=is_published)
        try:
            rows = _read(listing, reader, progress, MAX_SIDE if is_for_new_model else MAX_IMAGE_PIXELS)
        except _UnfitSizes as error:
            if not is_for_new_model:
                raise
            reader = ImageReader(
                listing, (0, MODEL_SIDE, MODEL_SIDE), intensity, version=version, is_published=is_published
            )
            return replace(reader.labelled(_read(listing, reader, progress, MODEL_SIDE)), _resize_cause=error.cause)
        return reader.labelled(rows)


def load_images(
    path: Path,
    input_shape: tuple[int, int, int],
    progress: Progress = silent,
    *,
    intensity: Intensity | None = None,
    version: int = ANY_VERSION,
) -> tuple[list[str], NDArray[np.uint8], dict[int, tuple[str, ...]]]:
    """Read a folder, an archive or one image without labels. Unreadable images are left out, and a warning names them.

    Returns:
        The sorted paths, the pixels as (samples, channels, height, width), and the images' `prediction_notes`.

    Raises:
        DatasetError: there is no readable image.
    """
    with _within_memory(path):
        listing = list_unlabelled(path)
        reader = ImageReader(listing, input_shape, intensity, version=version)
        # Each image goes straight into its row: stacking them afterwards would take twice the memory.
        places = {entry.path: place for place, entry in enumerate(listing.entries)}
        pixels: NDArray[np.uint8] = np.empty(0, np.uint8)
        rows: dict[PurePosixPath, NDArray[np.uint8]] = {}
        for name, image in _decoded(listing, reader, progress, MAX_IMAGE_PIXELS):
            if not rows:
                pixels = np.empty((len(listing.entries), *image.shape), np.uint8)
            rows[name] = pixels[places[name]]
            rows[name][:] = image
        paths = reader.unlabelled_paths(rows)
        for place, name in enumerate(paths):  # closes the gaps of unreadable files
            pixels[place] = rows[name]
        names = list(map(str, paths))
        return names, pixels[: len(names)], reader.notes(names)


def resized_images(path: Path, shard: Shard, input_shape: tuple[int, int, int]) -> Shard:
    """A dataset with each image decoded again from its file in `path`, in another shape.

    Files are found by their content, so the samples keep their order, labels, persons and split, and other files are
    left out. Scaling the stored pixels instead would give a model other inputs than it gets from files in prediction.

    Raises:
        DatasetError: a file is missing or modified, or the pixels do not fit into memory.
    """
    parts = (shard.train, shard.test)
    digests = np.concatenate([part.record_digests() for part in parts]).tolist()
    if len(digests) * math.prod(input_shape) > MAX_DATA_SIZE:
        raise DatasetError(f"{path} has over {MAX_DATA_SIZE} bytes of pixels at this size: use fewer images")
    missing: dict[int, list[int]] = {}
    for row, digest in enumerate(digests):
        missing.setdefault(digest, []).append(row)
    with _within_memory(path):
        pixels, stated = np.empty((len(digests), *input_shape), np.uint8), shard.preprocessing
        reader = ImageReader(list_unlabelled(path), input_shape, stated.intensity, version=stated.version)
        for image in reader.images():
            assert image.pixels is not None, "no image is skipped"
            if rows := missing.pop(reader.record_digest(image.path), None):
                pixels[rows] = image.pixels
    if missing:
        raise DatasetError(
            f"{len(missing)} of the imported images {'are' if len(missing) > 1 else 'is'} gone from {path}, or modified"
        )
    train, test = np.split(pixels, [len(shard.train)])
    return replace(shard, train=replace(shard.train, inputs=train), test=replace(shard.test, inputs=test))


@contextmanager
def _within_memory(path: Path) -> Iterator[None]:
    try:
        yield
    except MemoryError as error:
        raise DatasetError(f"{path} does not fit into memory: use fewer images, or a smaller input size") from error


def _read(listing: ImageListing, reader: ImageReader, progress: Progress, largest_side: int) -> Rows:
    return dict(_decoded(listing, reader, progress, largest_side))


def _decoded(
    listing: ImageListing, reader: ImageReader, progress: Progress, largest_side: int
) -> Iterator[tuple[PurePosixPath, NDArray[np.uint8]]]:
    """Decode all images. They must have one size, so the first one shows whether the dataset is too large."""
    size: tuple[int, ...] = ()
    first = ""
    for image in reader.images(progress):
        assert image.pixels is not None, "no image is skipped"
        height, width = image.pixels.shape[1:]
        size, first = size or (height, width), first or printable(str(image.path))
        if (height, width) != size or max(size) > largest_side:
            cause = f"{printable(str(image.path))} is {width}x{height} pixels"
            cause += f", but {first} is {size[1]}x{size[0]}" * ((height, width) != size)
            sizes = [one for one in dict.fromkeys((size, (height, width))) if max(one) <= MAX_SIDE]
            shapes = (f"{len(image.pixels)}x{one[0]}x{one[1]}" for one in sizes or [(MODEL_SIDE, MODEL_SIDE)])
            error = _UnfitSizes(
                f"{listing.path}: {cause}. To resize all images, import them with --task. If the task states no "
                "image size, or is not published yet, give the model's channels, height and width instead, such as "
                f"--input-shape {' or '.join(shapes)}"
            )
            error.cause = cause
            raise error
        if len(listing.entries) > MAX_IMAGES or len(listing.entries) * image.pixels.nbytes > MAX_DATA_SIZE:
            raise DatasetError(
                f"{listing.path} has over {MAX_IMAGES} images or {MAX_DATA_SIZE} bytes of pixels: use fewer, or a "
                "task with a smaller input size"
            )
        yield image.path, image.pixels
