"""Raw images as a stream of blocks after a recorded transform, so that memory does not grow with their number."""

import io
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import ImageTransform
from bflnode.fl.data.image_transform import replay
from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.images.file import IMAGE_FORMATS, UnreadableImage, add_heic_decoder
from bflnode.fl.images.file_tree import is_image_file, read_files
from bflnode.fl.images.listing import ImageListing, list_unlabelled
from bflnode.fl.images.pixels import MAX_IMAGE_PIXELS, PARSER_FAILURES
from bflnode.fl.images.report import describe_left_out
from bflnode.fl.support.progress import Progress, silent

if TYPE_CHECKING:
    from PIL.Image import Image

MAX_BLOCK_IMAGES = 256
"""Images in a block, however small they are: a model's activations may be much larger."""

Block = NDArray[np.float32]

_log = logging.getLogger(__name__)


class TransformedImages:
    """Images that are decoded and transformed while `blocks` is iterated.

    Attributes:
        names: after an iteration, each image's path in its folder, or else its name or number, in the result's order.
        order: after an iteration, the positions in the stream that give that order. An archive is read as it is stored.
    """

    def __init__(
        self,
        transform: ImageTransform,
        sources: Sequence[Any],
        shape: tuple[int, ...],
        warn: Callable[[str], object],
        progress: Progress = silent,
    ) -> None:
        """Read nothing yet.

        Args:
            transform: the recorded steps.
            sources: paths of images, folders or archives, listings, contents of files, PIL images, or uint8 arrays
                with their channels first.
            shape: the shape in which the model takes a sample; empty if it is unknown.
            warn: receives a warning, maybe many times.
            progress: of the reading of a folder.
        """
        self._transform, self._sources, self._shape = transform, sources, shape
        self._warn, self._progress = warn, progress
        self.names: list[str] = []
        self.order: list[int] = []

    def of(self, sources: Sequence[Any]) -> "TransformedImages":
        """Other images with the same transform."""
        return TransformedImages(self._transform, sources, self._shape, self._warn, self._progress)

    def blocks(self, max_values: int) -> Iterator[Block]:
        """Consecutive samples of equal shape, with up to `max_values` values; raises `DatasetError`."""
        keys: list[tuple[int, int]] = []
        names: list[str] = []
        block: list[Block] = []
        for key, name, sample in self._samples():
            is_full = len(block) >= min(MAX_BLOCK_IMAGES, max_values // sample.size)
            if block and (is_full or sample.shape != block[0].shape):
                yield np.stack(block)
                block = []
            block.append(sample)
            keys.append(key)
            names.append(name)
        self.order = sorted(range(len(keys)), key=keys.__getitem__)
        self.names = [names[place] for place in self.order]
        yield np.stack(block)

    def apply(self, function: Callable[[Block], NDArray[Any]], max_values: int) -> NDArray[Any]:
        """The rows that a function returns for each block, in the order of `names`."""
        parts = [function(block) for block in self.blocks(max_values)]
        if len({part.shape[1:] for part in parts}) > 1:
            raise DatasetError("the images have several sizes, which the transform keeps: give one size at a time")
        return np.concatenate(parts)[self.order]

    def stacked(self) -> Block:
        """All samples in one array."""
        return self.apply(lambda block: block, 2**20)

    def _samples(self) -> Iterator[tuple[tuple[int, int], str, Block]]:
        for number, source in enumerate(self._sources):
            if isinstance(source, Path) and not source.exists():
                raise DatasetError(f"{source} does not exist: check the path")
            if isinstance(source, ImageListing) or (isinstance(source, Path) and not is_image_file(source)):
                listing = list_unlabelled(source) if isinstance(source, Path) else source
                yield from (((number, place), name, sample) for place, name, sample in self._listed(listing))
                continue
            try:
                sample = self._sample(source)
            except UnreadableImage as error:
                raise DatasetError(f"{source if isinstance(source, Path) else f'image {number}'} {error}") from error
            yield (number, 0), source.name if isinstance(source, Path) else str(number), sample

    def _listed(self, listing: ImageListing) -> Iterator[tuple[int, str, Block]]:
        """Unreadable files are left out with a warning, as for a model of imported images."""
        places = {entry.path: place for place, entry in enumerate(listing.entries)}
        unread, count = dict(listing.unread), 0
        for name, source in self._files(listing.path, places, unread):
            try:
                sample = self._sample(source)
            except UnreadableImage as error:
                unread[name] = str(error)
                continue
            count += 1
            yield places[name], str(name), sample
        left_out = describe_left_out(listing.others, {}, unread, count)
        if not count:
            others = f"; there are {left_out}" if left_out else ""
            raise DatasetError(f"{listing.path} has no image that can be read{others}")
        if left_out:
            _log.warning("%s: %d images; left out: %s", listing.path, count, left_out)

    def _files(
        self, path: Path, names: dict[PurePosixPath, int], unread: dict[PurePosixPath, str]
    ) -> Iterable[tuple[PurePosixPath, Path | bytes]]:
        if path.is_dir():  # `read_files` would list the folder again, which costs as much as decoding small images
            for name, done in names.items():
                self._progress(done, len(names))
                yield name, path / name
            self._progress(len(names), len(names))
            return
        for file in read_files(path, names, self._progress):
            if file.fault:
                unread[file.path] = file.fault
            else:
                yield file.path, file.content

    def _sample(self, source: Any) -> Block:
        from PIL import Image

        if isinstance(source, Path) and not source.is_file():
            raise UnreadableImage("is missing or not a regular file")
        try:
            if isinstance(source, np.ndarray):
                return self._replayed(Image.fromarray(source[0] if len(source) == 1 else source.transpose(1, 2, 0)))
            if isinstance(source, Image.Image):
                return self._replayed(source)
            with open_image(source) as image:
                return self._replayed(image)
        except UnreadableImage:
            raise
        except (SyntaxError, *PARSER_FAILURES) as error:
            cause = printable(str(error)) or "its file is closed"
            raise UnreadableImage(f"is not a readable image ({cause})") from error

    def _replayed(self, image: "Image") -> Block:
        if image.width * image.height > MAX_IMAGE_PIXELS:
            raise UnreadableImage(f"is {image.width}x{image.height} pixels: scale it down")
        transform, shape = self._transform, self._shape
        sample = replay(transform, image)
        if not shape or transform.size:
            return np.asarray(with_added_axes(sample[None], shape)[0])
        if transform.is_flattened and sample.size != shape[-1]:
            raise UnreadableImage(f"gives {sample.size} values, but the model takes {shape[-1]}: resize it")
        if not transform.is_flattened and len(shape) == 3 and sample.shape[1:] != shape[1:]:
            self._warn(
                f"the recorded transform does not give all images the training size of {shape[1]}x{shape[2]}, so they "
                "are resized to it: crop or resize them first, or apply the transform yourself and give the floats"
            )
            sample = replay(replace(transform, resize=shape[1:]), image)
        return np.asarray(with_added_axes(sample[None], shape)[0])


def open_image(source: Path | bytes) -> "Image":
    """Open a file, or its content, with the listed decoders only; raises `UnreadableImage`."""
    from PIL import Image, UnidentifiedImageError

    add_heic_decoder()
    try:
        return Image.open(source if isinstance(source, Path) else io.BytesIO(source), formats=IMAGE_FORMATS)
    except UnidentifiedImageError as error:
        raise UnreadableImage(f"is not a readable image (none of {', '.join(IMAGE_FORMATS)})") from error
    except Image.DecompressionBombError as error:
        raise UnreadableImage(f"has over {MAX_IMAGE_PIXELS} pixels: scale it down") from error
    except (SyntaxError, *PARSER_FAILURES) as error:
        raise UnreadableImage(f"is not a readable image ({printable(str(error))})") from error


def with_added_axes(samples: NDArray[Any], shape: tuple[int, ...]) -> NDArray[Any]:
    """Samples with the leading axes that storing them adds, if that gives `shape`; otherwise as they are."""
    fits = (1,) * (len(shape) + 1 - samples.ndim) + samples.shape[1:] == shape
    return samples.reshape(len(samples), *shape) if fits else samples
