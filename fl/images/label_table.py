"""Reading the file of a labels table, with its column mapping file. `image_labels` interprets the columns."""

import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path, PurePosixPath

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.support.anonymous_file import anonymous_file
from bflnode.fl.tables.mapping_file import load_mapping
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.mapping import ColumnMapping, mapping_beside
from bflnode.fl.tables.values.table import PreambleNote, Table

from .file_tree import read_files
from .formats import full_suffix
from .labels import IMAGE_COLUMNS, LABEL_COLUMNS, PATIENT_COLUMNS, LabelOptions
from .report import examples

LATER_HEADERS = (None, 2, 3)
"""Where the column names are sought if row 1 lacks them: as in any table, and then below one or two full rows."""


def read_label_table(path: Path, options: LabelOptions) -> tuple[Table, ColumnMapping]:
    """Read a labels table and the column mapping file beside it. The table's notes are those about skipped rows.

    Raises:
        DatasetError: one of the files cannot be read.
    """
    beside = mapping_beside(path)
    place = beside if beside.is_file() else options._stored_mapping or beside
    text, column_mapping = load_mapping(place, is_needed=False)
    column_mapping = replace(column_mapping, _text=text)
    reading = replace(column_mapping.reading, keep_all_rows=True)

    def read(header: int | None) -> Table:
        table = read_table(path, replace(reading, header=header))
        return replace(table, notes=tuple(note for note in table.notes if isinstance(note, PreambleNote)))

    if reading.header is not None or reading.names:
        return read(reading.header), column_mapping
    found: dict[int | None, Table] = {}
    for header in (1, *LATER_HEADERS):
        with suppress(DatasetError):
            table = found[header] = read(header)
            if all(_usual_columns(table, options)):
                return table, column_mapping
    first, detected = found.get(1), found.get(None)
    if first is not None and (_usual_columns(first, options)[0] or detected is None or not detected.notes):
        return first, column_mapping
    return detected or read(None), column_mapping


def read_label_member(
    path: Path, name: PurePosixPath, others: Sequence[PurePosixPath], options: LabelOptions
) -> tuple[Table, ColumnMapping]:
    """As `read_label_table`, for a table among the `others` in a folder or an archive of images."""
    if path.is_dir():
        return read_label_table(path / name, options)
    mapping = mapping_name(name)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        copy = Path(folder, f"labels{full_suffix(name)}")
        copies = {name: copy} | ({mapping: mapping_beside(copy)} if mapping in others else {})
        for file in read_files(path, set(copies)):
            if file.fault:
                raise DatasetError(
                    f"{path}: {examples([file.path])} is damaged or too large: unpack it, and give it with --labels"
                )
            stack.enter_context(anonymous_file(copies[file.path])).write_bytes(file.content)
        try:
            table, column_mapping = read_label_table(copy, options)
        except DatasetError as error:
            text = str(error).replace(str(copy), str(path / name))
            raise DatasetError(text.replace(str(mapping_beside(copy)), str(path / mapping))) from error
    return replace(table, path=path / name), column_mapping


def mapping_name(table: PurePosixPath) -> PurePosixPath:
    """The path of a table's column mapping file."""
    return table.with_name(mapping_beside(Path(table)).name)


def _usual_columns(table: Table, options: LabelOptions) -> tuple[bool, bool]:
    """Whether the table has a stated or usual name for the images or patients, and one for the labels."""
    keys = (options.image_column,) if options.image_column else (*IMAGE_COLUMNS, *PATIENT_COLUMNS, options.unit or "id")
    labels = (options.target, *options.target.split(",")) if options.target else LABEL_COLUMNS
    return any(map(table.has, keys)), any(map(table.has, labels))
