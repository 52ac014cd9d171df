"""Datasets as embeddings.

Records are first read, labelled and split, and only then encoded. So a mistake in the data is reported before the slow
part, and a caller that needs a subset pays only for that. Records are identified by `LabelledData.digests`.
"""

import logging
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path, PurePosixPath

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import (
    DatasetError,
    LabelledData,
    Shard,
    content_digest,
    naming,
)
from bflnode.fl.data.text_flags import text_warnings
from bflnode.fl.encoders.cached import embed_images, embed_texts
from bflnode.fl.encoders.checkpoint import EncoderError
from bflnode.fl.encoders.encoder import Embeddings, Encoder, load_encoder
from bflnode.fl.images.file import DecodedImage, check_image, decode_shrunk
from bflnode.fl.images.folder import MAX_IMAGES
from bflnode.fl.images.listing import ImageListing, list_images
from bflnode.fl.images.reader import ImageReader
from bflnode.fl.support.progress import Progress, silent

from .options import LoadOptions, split_images, split_off_tests
from .texts import classes_of, read_texts

MAX_HELD_BYTES = 256 * 2**20
"""Pixels that are held from reading a folder until it is encoded: 1,783 photographs at 224 px, or 87,381 images of 32
px. Further files are only checked at first, and decoded when they are encoded."""

Pixels = NDArray[np.uint8]

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Records:
    """A dataset that is ready to be encoded.

    Attributes:
        shard: its labels, units, digests and split. The inputs may be placeholders.
        preprocessing: the stamp of the result.
        embed: gives the embeddings of the records with these digests, in their order.
    """

    shard: Shard
    preprocessing: Preprocessing
    embed: Callable[[Sequence[int]], Embeddings]

    def encode(self, subset: Shard | None = None) -> Shard:
        """Encode all records, or a subset that was taken from `shard`."""
        shard = subset or self.shard
        train, test = np.split(self.embed(_digests(shard)), [len(shard.train)])
        return replace(
            shard,
            train=replace(shard.train, inputs=train),
            test=replace(shard.test, inputs=test),
            preprocessing=self.preprocessing.with_version(self.shard.preprocessing.version),
        )


def prepare_records(kind: str, path: Path | None, options: LoadOptions, load: Callable[..., Shard]) -> Records:
    """Read a dataset for the encoder of `options.preprocessing`; `load` reads the kinds that hold pixels."""
    preprocessing = options.preprocessing
    encoder = _encoder(preprocessing, "text" if kind == "table" else "image")
    if kind == "table" and path is not None:
        return _text_records(encoder, path, options)
    plain = replace(options, preprocessing=replace(preprocessing, encoder=None), input_shape=None)
    if kind == "imagefolder" and path is not None and path.exists():  # `load` reports a missing path
        return _file_records(encoder, path, options)
    return _pixel_records(encoder, load(kind, path, plain), preprocessing, options.progress)


def encode_shard(shard: Shard, preprocessing: Preprocessing, progress: Progress = silent) -> Shard:
    """Encode images that are already in memory."""
    return _pixel_records(_encoder(preprocessing, "image"), shard, preprocessing, progress).encode()


def _encoder(preprocessing: Preprocessing, modality: str) -> Encoder:
    assert preprocessing.encoder is not None, "callers read other data with datasets.load"
    encoder = load_encoder(preprocessing.encoder)
    encoder.require_modality(modality)
    return encoder


def _digests(shard: Shard) -> list[int]:
    assert shard.train.digests is not None, "records have digests"
    assert shard.test.digests is not None, "records have digests"
    return [*shard.train.digests.tolist(), *shard.test.digests.tolist()]


def _text_records(encoder: Encoder, path: Path, options: LoadOptions) -> Records:
    rows = read_texts(path, options)
    names = options.class_names or classes_of(rows.labels, path)
    labels = rows.numbered(names, options.table.target)
    rows.report()
    flags = encoder.text_flags(rows.texts)
    for warning in text_warnings(flags):
        _log.warning("%s: %s", path, warning)
    digests = [content_digest(text.encode()) for text in rows.texts]
    texts, placeholders = dict(zip(digests, rows.texts, strict=True)), np.zeros((len(labels), 1, 1, 1), np.uint8)
    with naming(path):
        data = LabelledData(
            placeholders, labels, names, units=rows.table.units, digests=np.array(digests, np.uint64), text_flags=flags
        )
        shard = split_off_tests(data, options.seed, options.test_share)
    return Records(
        rows.record.added_to(replace(shard, unit=rows.table.unit, answers=rows.mapping, text_column=rows.column)),
        options.preprocessing,
        lambda wanted: embed_texts(encoder, [texts[digest] for digest in wanted], options.progress),
    )


def _pixel_records(encoder: Encoder, shard: Shard, preprocessing: Preprocessing, progress: Progress) -> Records:
    if shard.input_shape[:2] == (1, 1):
        raise EncoderError(
            f"the dataset holds rows of numbers, and {encoder.spec.name} encodes images: omit the encoder"
        )
    train, test = (replace(part, digests=part.record_digests()) for part in (shard.train, shard.test))
    shard = replace(shard, train=train, test=test)
    images = dict(zip(_digests(shard), (*train.inputs, *test.inputs), strict=True))
    return Records(
        shard,
        preprocessing,
        lambda wanted: embed_images(encoder, (images[digest] for digest in wanted), len(wanted), progress),
    )


def _file_records(encoder: Encoder, path: Path, options: LoadOptions) -> Records:
    listing = list_images(path, options.class_names, options.image_labels)
    if len(listing.entries) > MAX_IMAGES:
        raise DatasetError(f"{path} has over {MAX_IMAGES} images: use fewer")
    intensity, held, held_bytes = options.preprocessing.intensity, dict[int, Pixels](), 0

    def decode(content: bytes) -> DecodedImage:
        if held_bytes < MAX_HELD_BYTES:
            return decode_shrunk(content, encoder.spec.size, intensity, options.preprocessing.version)
        return check_image(content, intensity, options.preprocessing.version)

    reader = ImageReader(listing, None, decode=decode, is_published=options.is_published)
    paths: dict[PurePosixPath, int] = {}
    for image in reader.images(options.progress):
        assert image.pixels is not None, "no image is skipped"
        digest = paths[image.path] = reader.record_digest(image.path)
        if image.pixels.size and held_bytes < MAX_HELD_BYTES:
            held[digest] = image.pixels
            held_bytes += image.pixels.nbytes
    images = reader.labelled(dict.fromkeys(paths, np.zeros((1, 1, 1), np.uint8)))
    return Records(
        split_images(path, images, options),
        options.preprocessing,
        partial(_embed_files, encoder, _Files(listing, paths, held), options),
    )


@dataclass(frozen=True, slots=True)
class _Files:
    """A folder or an archive after its first reading: each readable file's digest, and the pixels held by digest."""

    listing: ImageListing
    digests: Mapping[PurePosixPath, int]
    held: Mapping[int, Pixels]


def _embed_files(encoder: Encoder, files: _Files, options: LoadOptions, digests: Sequence[int]) -> Embeddings:
    """Encode the held images, then decode the others in the order in which they are stored: an archive is a stream."""
    wanted, rows = set(digests), dict[int, int]()
    missing = wanted - files.held.keys()
    entries = [entry for entry in files.listing.entries if files.digests.get(entry.path) in missing]
    intensity, version = options.preprocessing.intensity, options.preprocessing.version
    decode = partial(decode_shrunk, side=encoder.spec.size, intensity=intensity, version=version)
    reader = ImageReader(replace(files.listing, entries=entries), None, decode=decode)

    def images() -> Generator[Pixels, None, None]:
        for digest, pixels in files.held.items():
            if digest in wanted:
                rows[digest] = len(rows)
                yield pixels
        for image in reader.images():
            assert image.pixels is not None, "no image is skipped"
            if (digest := reader.record_digest(image.path)) in wanted and digest not in rows:
                rows[digest] = len(rows)
                yield image.pixels
        if len(rows) < len(wanted):
            raise DatasetError(
                f"{files.listing.path} changed while it was encoded: run the command again, which resumes"
            )

    with closing(images()) as stream:
        embeddings = embed_images(encoder, stream, len(wanted), options.progress)
    return embeddings[[rows[digest] for digest in digests]]
