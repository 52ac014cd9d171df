"""Samples to classify, from a file as somebody has it: an image, a folder of them, an .npz, or a table.

Here belongs telling these apart, and what each sample is called. How a file is read is for `datasets`, `image_folder`
and `tables`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .datasets import read_inputs
from .file_tree import Progress, silent
from .image_file import IMAGE_SUFFIXES
from .image_folder import load_images
from .samples import DatasetError, Inputs
from .tables.loading import Rows, load_rows
from .tables.schema import Schema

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
    """

    kind: str
    names: Sequence[object]
    inputs: Inputs
    rows: Rows | None = None


def read_unlabelled(
    path: Path,
    input_shape: tuple[int, int, int],
    schema: Schema | None = None,
    answers: bytes = b"",
    progress: Progress = silent,
) -> Unlabelled:
    """Read samples to classify.

    Args:
        path: of a file or a folder.
        input_shape: that a model takes.
        schema: for a model of tables.
        answers: what the site has said about a table before, where nothing is said about this one.
        progress: of long reading.

    Raises:
        DatasetError: it holds nothing that the model takes; says what to do.
    """
    if not path.exists():
        raise DatasetError(f"{path} does not exist: check the path")
    suffix = path.suffix.lower()
    is_folder = path.is_dir() or suffix in ARCHIVE_SUFFIXES
    if schema is not None and suffix != ARRAY_SUFFIX:
        if is_folder or suffix in IMAGE_SUFFIXES:
            raise DatasetError(
                f"{path} is not a table, but this model needs tabular data: give a file such as .csv or .xlsx"
            )
        rows = load_rows(path, schema, answers, progress)
        return Unlabelled("row", range(1, rows.table.rows + 1), rows.inputs, rows)
    if is_folder:
        return Unlabelled("image", *load_images(path, input_shape, progress))
    inputs = read_inputs(path, input_shape)
    if suffix in IMAGE_SUFFIXES:
        return Unlabelled("image", [path.name], inputs)
    return Unlabelled("sample", range(len(inputs)), inputs)
