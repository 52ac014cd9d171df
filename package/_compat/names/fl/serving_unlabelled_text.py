"""Retired names of `bflnode.fl.serving.unlabelled_text`."""

from pathlib import Path

from bflnode.fl.encoders import Encoder
from bflnode.fl.serving.unlabelled_text import read_flagged_rows
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.loading import Rows


def read_text_rows(path: Path, column: str, encoder: Encoder, progress: Progress, keep: tuple[str, ...] = ()) -> Rows:
    """Encode one column of every row: by default the column `text`, or the only one.

    The columns in `keep` are looked up first, so that a misspelt name is reported before the slow part.

    Raises:
        DatasetError: the table cannot be read, or lacks a column.
    """
    return read_flagged_rows(path, column, encoder, progress, keep)[0]
