"""Recognises files of samples: images, tables, arrays and archives."""

import io
from pathlib import Path

from bflnode.fl.tables.readers.dialect import SPACES, separator_of
from bflnode.fl.tables.readers.formats import TABLE_SUFFIXES, format_suffix, is_documentation

from .file_tree import is_image_file
from .formats import REMEDIES, full_suffix

_DATA_SUFFIXES = (TABLE_SUFFIXES - {".txt"}) | {".npz", ".npy", ".h5", ".hdf5", ".mat", ".zip", ".tar", ".tgz"}
"""Besides images. A folder of code often has a `requirements.txt`."""

HEAD_BYTES = 2**16
"""Enough of a text file to recognise a table."""

MIN_TABLE_LINES = 10
"""In fewer lines, separators are regular by chance."""

MIN_SEPARATED = 0.75
"""The proportion of a table's lines that have its separator. The others may be a title or quoted line breaks."""


def is_data_file(file: Path) -> bool:
    """Whether a file has a format for samples, by its suffix or by DICOM's signature."""
    return format_suffix(file) in _DATA_SUFFIXES or full_suffix(file) in REMEDIES or is_image_file(file)


def is_text_table(file: Path) -> bool:
    """Whether a file, other than a README or the like, starts like delimited text; raises `OSError`."""
    with file.open("rb") as content:
        head = content.read(HEAD_BYTES)
    text = head.decode("utf-16" if head.startswith((b"\xff\xfe", b"\xfe\xff")) else "latin-1", "replace")
    lines = [line.strip() for line in io.StringIO(text, newline=None) if not line.isspace()]
    if "\0" in text or len(lines) < MIN_TABLE_LINES or is_documentation(file):
        return False
    separator = separator_of(text)
    # A line of JSON only ends with its comma.
    return separator == SPACES or sum(separator in line[:-1] for line in lines) >= MIN_SEPARATED * len(lines)
