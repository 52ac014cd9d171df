"""Texts to classify with an encoder: a table's column, or the lines of a text file."""

from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.data.text_flags import TextFlags
from bflnode.fl.encoders import Encoder
from bflnode.fl.support.progress import Progress
from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.fl.tables.checks.questions import open_questions
from bflnode.fl.tables.mapping_file import table_mapping
from bflnode.fl.tables.prediction_rows import Rows
from bflnode.fl.tables.readers.in_memory import MemoryTable
from bflnode.fl.tables.readers.reading import read_source
from bflnode.fl.tables.values.table import SpellingNote, Table

DEFAULT_COLUMN = "text"

_COLUMN_ADVICE = "name the text column with --text, or in Python with `model.read(table, text=COLUMN)`"

MAX_TEXT_FILE_BYTES = 2**26
"""About a million sentences, whose embeddings take 1.5 GB."""


def read_lines(path: Path) -> list[str]:
    """Every line of a text file, empty ones too, so that line numbers match. Raises `DatasetError`."""
    try:
        content = read_text(path, MAX_TEXT_FILE_BYTES)
    except TextFileError as error:
        raise DatasetError(f"{path} {error}") from error
    if not content.strip():
        raise DatasetError(f"{path} is empty: write one text per line")
    return [line.removesuffix("\r") for line in content.removesuffix("\n").split("\n")]


def read_flagged_rows(
    path: Path, column: str, encoder: Encoder, progress: Progress, keep: tuple[str, ...] = (), *, trained: str = ""
) -> tuple[Rows, TextFlags]:
    """Encode one column of every row, and flag the truncated and the unreadable texts.

    The default column is `text`; else `trained`, that of the training data, or the only one. The columns in `keep` are
    looked up first, so that a misspelt name is reported before the slow part.

    Raises:
        DatasetError: the table cannot be read, or lacks a column.
    """
    return encode_text_column(path, column, encoder, progress, keep, trained=trained)


def encode_text_column(
    source: Path | MemoryTable,
    column: str,
    encoder: Encoder,
    progress: Progress,
    keep: tuple[str, ...] = (),
    *,
    trained: str = "",
) -> tuple[Rows, TextFlags]:
    """`read_flagged_rows`, also for a table in memory."""
    mapping = table_mapping(source)[0]
    usual = mapping.column.get(DEFAULT_COLUMN) or mapping.column.get(trained) or trained
    wanted = mapping.column.get(column) or column or usual
    names = (wanted, *keep) if wanted else ()
    table = read_source(source, replace(mapping.reading, for_prediction=True, known_names=names), progress)
    is_named = column or mapping.column.get(DEFAULT_COLUMN)
    name, warnings = (wanted, ()) if is_named else _default_column(table, usual or DEFAULT_COLUMN)
    for kept in keep:
        table.column(kept)
    texts = table.column(name).verbatim()
    # Questions about a column concern its numbers and dates, which are not parsed here.
    table = replace(table, doubts=tuple(doubt for doubt in table.doubts if doubt.column is None))
    notes = {row: ("the text is empty",) for row, text in enumerate(texts) if not text.strip()}
    remarks = (*warnings, *(note for note in table.notes if not isinstance(note, SpellingNote)), *open_questions(table))
    return Rows(table, (), encoder.encode_texts(texts, progress), remarks, notes), encoder.text_flags(texts)


def _default_column(table: Table, usual: str) -> tuple[str, tuple[str, ...]]:
    """The column to classify, with a warning if another may be meant."""
    present = [table.column(name).name for name in (usual, DEFAULT_COLUMN) if table.has(name)]
    if len(set(present)) > 1:
        return present[1], (f"classifying the column {DEFAULT_COLUMN!r}, not {usual!r}: to choose, {_COLUMN_ADVICE}",)
    if present:
        return present[0], ()
    if len(table.columns) > 1:
        found = printable(", ".join(one.name for one in table.columns))
        raise DatasetError(f"{table.path} has no column {usual!r}: {_COLUMN_ADVICE}; it has {found}")
    only = table.columns[0].name
    return only, (f"there is no column {usual!r}, so {only!r} is classified: if that is right, {_COLUMN_ADVICE}",)
