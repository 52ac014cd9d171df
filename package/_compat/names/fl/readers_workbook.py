"""Retired names of `bflnode.fl.tables.readers.workbook`."""

import shutil
import tempfile
from pathlib import Path
from typing import BinaryIO

from bflnode.fl.tables.readers.workbook import read_workbook
from bflnode.fl.tables.values.cells import Cell
from bflnode.fl.tables.values.table import Reading, Remarks


def rows_of_workbook(file: BinaryIO, sheet: str | None, remarks: Remarks) -> list[list[Cell]]:
    """Like `read_workbook`, for an open file and with percentages as the stored fractions."""
    with tempfile.NamedTemporaryFile(prefix="bflnode-table-") as copy:
        shutil.copyfileobj(file, copy)
        copy.flush()
        return read_workbook(Path(copy.name), Reading(sheet=sheet, stored_units=True), remarks)
