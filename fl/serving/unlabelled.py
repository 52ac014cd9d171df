"""Samples to classify, from a file as somebody has it: an image, a folder of them, an .npz, a table, or text.

Here belongs telling these apart, and what each sample is called. How a file is read is for `datasets`, `images`
and `tables`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import numpy as np

from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.samples import DatasetError, Inputs
from bflnode.fl.data.text_flags import TextFlags, text_warnings
from bflnode.fl.encoders import Encoder, load_encoder
from bflnode.fl.images.file import decode_shrunk
from bflnode.fl.images.file_tree import is_image_file
from bflnode.fl.images.folder import load_images
from bflnode.fl.images.formats import refuse_unsupported
from bflnode.fl.images.intensity import Intensity
from bflnode.fl.images.listing import list_unlabelled
from bflnode.fl.images.reader import ImageReader
from bflnode.fl.loaders.datasets import read_inputs
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.prediction_rows import Rows, load_rows
from bflnode.fl.tables.readers.formats import is_table
from bflnode.fl.tables.schemas.schema import Schema

from .unlabelled_text import read_flagged_rows, read_lines

ARRAY_SUFFIX = ".npz"

ARCHIVE_SUFFIXES = frozenset({".zip", ".tar", ".tgz", ".gz", ".bz2", ".xz"})


@dataclass(frozen=True, slots=True)
class Unlabelled:
    """Samples without classes.

    Attributes:
        kind: what one of them is, in a word.
        names: what each is called: an image's path in its folder, or its number.
        inputs: (samples, channels, height, width).
        rows: the table that they are from; None for other samples.
        text_flags: which texts are truncated or unreadable; None for other samples.
        notes: reasons to distrust an image's prediction, by its index.
    """

    kind: str
    names: Sequence[object]
    inputs: Inputs
    rows: Rows | None = None
    text_flags: TextFlags | None = None
    notes: Mapping[int, Sequence[str]] = field(default_factory=dict)

    @property
    def warnings(self) -> list[str]:
        """The counts of truncated and unreadable texts."""
        return text_warnings(self.text_flags)

    @classmethod
    def of_rows(cls, rows: Rows, text_flags: TextFlags | None = None) -> "Unlabelled":
        """A table's rows, numbered from 1, with a note on those that have no values."""
        return cls("row", range(1, rows.table.rows + 1), rows.inputs, _with_empty_rows_noted(rows), text_flags)


def read_unlabelled(
    path: Path,
    input_shape: tuple[int, int, int],
    schema: Schema | None = None,
    mapping: bytes = b"",
    progress: Progress = silent,
    *,
    preprocessing: Preprocessing = NO_PREPROCESSING,
    text: str = "",
    keep: tuple[str, ...] = (),
    encoder: Encoder | None = None,
    intensity: Intensity | None = None,
    trained_column: str = "",
) -> Unlabelled:
    """Read samples to classify.

    Args:
        path: of a file or a folder.
        input_shape: that a model takes.
        schema: for a model of tables.
        mapping: what the site has said about a table before, where nothing is said about this one.
        progress: of long reading.
        preprocessing: the task's encoder and intensity range. With an encoder, the inputs are embeddings.
        text: the column that a text encoder reads. Without it, a .txt file has one text per line.
        keep: columns that the caller will copy from the table.
        encoder: the task's encoder, if it is loaded already.
        intensity: the range of the training images, for a model whose task has none.
        trained_column: the text column of the training data, which is the default for `text` in a table.

    Raises:
        DatasetError: it holds nothing that the model takes; says what to do.
    """
    if not path.exists():
        raise DatasetError(f"{path} does not exist: check the path")
    if intensity is not None:
        if schema is not None or takes_text(preprocessing) or preprocessing.intensity not in (None, intensity):
            raise DatasetError("--intensity applies only to image models whose task has no range: leave it out")
        if not 0 < intensity[1] - intensity[0] < float("inf"):
            raise DatasetError("--intensity needs a low and a higher bound, such as 0 65535")
    suffix = path.suffix.lower()
    is_tabular = is_table(path)
    has_images = not is_tabular and (path.is_dir() or suffix in ARCHIVE_SUFFIXES or is_image_file(path))
    if takes_text(preprocessing):
        if has_images or suffix == ARRAY_SUFFIX:
            raise DatasetError(f"{path} is not text, which this model classifies: give a table or a .txt file")
        encoder = encoder or _encoder(preprocessing)
        if suffix == ".txt" and not text and not keep:
            lines = read_lines(path)
            embeddings = encoder.encode_texts(lines, progress)
            return Unlabelled("line", range(1, len(lines) + 1), embeddings, text_flags=encoder.text_flags(lines))
        return Unlabelled.of_rows(*read_flagged_rows(path, text, encoder, progress, keep, trained=trained_column))
    if text:
        raise DatasetError("this model has no text encoder: leave out --text")
    if schema is not None and suffix != ARRAY_SUFFIX:
        if has_images:
            raise DatasetError(
                f"{path} is not a table, but this model needs tabular data: give a file such as .csv or .xlsx"
            )
        return Unlabelled.of_rows(load_rows(path, schema, mapping, progress))
    if is_tabular:
        raise DatasetError(f"{path} is a table, but this model has no schema: give images or an .npz file")
    if keep:
        raise DatasetError(f"{path} is not a table: leave out --keep")
    if suffix != ARRAY_SUFFIX:
        refuse_unsupported(path)
    intensity = preprocessing.intensity or intensity
    if preprocessing.encoder is not None:
        encoder = encoder or _encoder(preprocessing)
        if has_images:
            return _encode_files(path, encoder, intensity, preprocessing.version, progress)
        pixels = read_inputs(path, (3, encoder.spec.size, encoder.spec.size), intensity=intensity)
        if pixels.shape[1:] == input_shape:
            raise DatasetError(f"{path} holds embeddings, whose encoder cannot be verified: give the images")
        return Unlabelled("sample", range(len(pixels)), encoder.encode_images(pixels, progress))
    if has_images:
        names, images, notes = load_images(
            path, input_shape, progress, intensity=intensity, version=preprocessing.version
        )
        return Unlabelled("image", names, images, notes=notes)
    inputs = read_inputs(path, input_shape, intensity=intensity)
    return Unlabelled("sample", range(len(inputs)), inputs)


def takes_text(preprocessing: Preprocessing) -> bool:
    """Whether a task's samples are texts."""
    return preprocessing.encoder is not None and preprocessing.encoder.modality == "text"


def encode_sentence(sentence: str, preprocessing: Preprocessing) -> Unlabelled:
    """One text, which is its own name. Raises `DatasetError`."""
    if not takes_text(preprocessing):
        raise DatasetError("this model has no text encoder: give a file, without --sentence")
    if not sentence.strip():
        raise DatasetError("the text is empty: give a sentence in quotes")
    name = sentence.encode(errors="replace").decode()  # a command line can hold invalid UTF-8
    encoder = _encoder(preprocessing)
    return Unlabelled("text", [name], encoder.encode_texts([name]), text_flags=encoder.text_flags([name]))


def _encoder(preprocessing: Preprocessing) -> Encoder:
    assert preprocessing.encoder is not None, "callers check this"
    return load_encoder(preprocessing.encoder)


def _with_empty_rows_noted(rows: Rows) -> Rows:
    gaps = [np.isnan(found.values) for found in rows.columns]
    if not gaps or not (empty := np.flatnonzero(np.all(gaps, axis=0)).tolist()):
        return rows
    noted = rows.table.structure.row_notes
    notes = {row: (*rows.notes.get(row, ()), "all values are missing") for row in empty if row not in noted}
    remark = (
        f"All of the model's inputs are missing in {len(empty)} of {rows.table.rows} rows, first in row "
        f"{empty[0] + 1}: do not use the predictions for these rows."
    )
    return replace(rows, remarks=(*rows.remarks, remark), notes={**rows.notes, **notes})


def _encode_files(
    path: Path, encoder: Encoder, intensity: Intensity | None, version: int, progress: Progress
) -> Unlabelled:
    """Decode and encode in batches. The embedding cache is not used, so predictions leave no trace on disk."""
    decode = partial(decode_shrunk, side=encoder.spec.size, intensity=intensity, version=version)
    reader, paths = ImageReader(list_unlabelled(path), None, decode=decode), []

    def images() -> Iterator[Inputs]:
        for image in reader.images(progress):
            assert image.pixels is not None, "no image is skipped"
            paths.append(image.path)
            yield image.pixels

    embeddings = encoder.encode_images(images())
    names, inputs = reader.unlabelled(dict(zip(paths, embeddings, strict=True)))
    return Unlabelled("image", names, inputs, notes=reader.notes(names))
