"""SPSS, Stata and SAS files, with their value labels and user-defined missing values."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.native.process import ParserFailure, run_parser
from bflnode.fl.tables.values.cells import Cell, as_text, is_missing, match_key
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.raw import IndexedCells, NumericCells, cell_text
from bflnode.fl.tables.values.table import Column, Kind, Reading, Remarks, UnreadableTable

from .date_formats import date_unit, stored_date
from .formats import table_name
from .layout import UniqueNames
from .limits import check_shape
from .records import shown
from .short_floats import widened
from .source import Source
from .typed import index_cells, inferred_column, numeric_column

FORMAT_NAMES = {
    "sav": "an SPSS file",
    "por": "an SPSS portable file",
    "dta": "a Stata file",
    "sas7bdat": "a SAS file",
    "xport": "a SAS transport file",
}

MEMORY_PER_BYTE = 1000
"""The parser's memory limit per byte: a cell takes 40 bytes, and a .zsav file can hold 25 cells in a byte."""

XPORT_RECORD_BYTES = 80
"""A transport file has no row count, so only an incomplete record reveals truncation."""


def statistics_columns(
    source: Source, kind: str, reading: Reading, remarks: Remarks, progress: Progress
) -> tuple[Column, ...]:
    """Read all variables of a file whose `kind` is a key of `FORMAT_NAMES`.

    Raises:
        UnreadableTable: it is damaged or exceeds a limit, or pyreadstat is not installed.
    """
    if find_spec("pyreadstat") is None:
        raise UnreadableTable(f"is {FORMAT_NAMES[kind]}: install pyreadstat (pip install 'bflnode[stats]')")
    if _is_truncated(source, kind):
        raise UnreadableTable(f"is {FORMAT_NAMES[kind]} whose end is missing: copy or export it again")
    catalogue = _catalogue(source.path, remarks) if kind == "sas7bdat" else None
    arguments = (kind, None if kind == "por" else reading.encoding, catalogue)
    columns, names = list[Column](), UniqueNames(remarks)
    try:
        with (
            source.on_disk() as path,
            closing(run_parser("variables", MEMORY_PER_BYTE * source.size_bytes, str(path), *arguments)) as messages,
        ):
            rows, width = next(messages)
            check_shape(rows, width, reading.max_columns)
            for index, variable in enumerate(messages):
                width = max(width, index + 1)
                check_shape(len(variable["cells"]), width, reading.max_columns)
                if len(variable["cells"]) < rows:
                    raise ParserFailure(f"it has {len(variable['cells'])} of {rows} rows")
                columns.append(_column(names.add(variable["name"], index), variable, kind, reading, remarks))
                progress(index + 1, width)
    except ParserFailure as error:
        next_step = "copy it again, or export it as CSV" + (f"; also check {catalogue}" if catalogue else "")
        if any(word in str(error) for word in ("encoding", "codec", "character set")):
            next_step = 'name its encoding in the column mapping file, such as encoding = "cp1252"'
        raise UnreadableTable(f"cannot be read as {FORMAT_NAMES[kind]} ({error}): {next_step}") from error
    return tuple(columns)


def _is_truncated(source: Source, kind: str) -> bool:
    """Detect the truncation after which ReadStat would silently return fewer rows or value labels."""
    if kind == "xport":
        return source.size_bytes % XPORT_RECORD_BYTES != 0
    with source.open() as file:
        if file.read(11) != b"<stata_dta>":
            return False
        file.seek(max(0, source.size_bytes - 1024))
        return b"</stata_dta>" not in file.read()


def _catalogue(path: Path, remarks: Remarks) -> str | None:
    """Find the separate file in which SAS keeps value labels."""
    for name in (table_name(path), "formats"):
        if (catalogue := path.with_name(f"{name}.sas7bcat")).is_file():
            remarks.notes.append(f"Read value labels from {catalogue.name!r}.")
            return str(catalogue)
    return None


def _column(name: str, variable: Mapping[str, Any], kind: str, reading: Reading, remarks: Remarks) -> Column:
    stored, missing = variable["cells"], set(variable["missing"])
    cells = ["" if cell in missing else cell for cell in stored] if missing else stored
    if missing:
        count, codes = sum(cell in missing for cell in stored), shown(map(cell_text, variable["missing"]))
        remarks.notes.append(f"{name}: {count} cells have a code that the file declares as missing: {codes}.")
    labels = _distinct_labels(variable["labels"])
    used = [cell for cell in dict.fromkeys(cells) if cell != ""]
    is_labelled = bool(used) and all(cell in labels for cell in used)
    if is_labelled:
        listed = set(map(match_key, reading.missing_in(name) or ()))
        texts = {
            cell: labels[cell]
            for cell in used
            if not is_missing(labels[cell]) and not listed & {match_key(cell), match_key(labels[cell])}
        }
        column = Column(name, Kind.CATEGORY, texts=np.array([texts.get(cell) for cell in cells], dtype=np.object_))
    elif all(isinstance(cell, int | float) for cell in used):
        numbers = np.array([np.nan if cell == "" else cell for cell in cells], dtype=np.float64)
        if not labels and variable["type"] != "string" and (unit := date_unit(kind, variable["format"])):
            column = _date_column(name, numbers, unit, reading, remarks)
        elif (precision := _precision(variable, kind)) is not None:
            column = replace(numeric_column(name, widened(numbers, *precision), reading, remarks), stored=numbers)
        else:
            column = numeric_column(name, numbers, reading, remarks)
        if column.stored is not None:
            values, places = column.cells()
            cells = [values[place] for place in places.tolist()]
            stored = [cell if cell in missing else read for cell, read in zip(stored, cells, strict=True)]
    else:
        column = inferred_column(name, index_cells(cells), reading, remarks)
    if not is_labelled and (some := [f"{cell_text(cell)}={labels[cell]}" for cell in used if cell in labels]):
        remarks.notes.append(f"{name}: only some values have labels ({shown(some)}), so a draft uses the codes.")
    if labels:
        # The raw cell does not depend on other rows; `parsing` chooses between label and code by the schema.
        raw = index_cells(labels.get(cell, cell) for cell in cells)
        column = replace(column, raw=raw, stored=None, label_codes={label: code for code, label in labels.items()})
    if labels or missing:
        column = replace(
            column, display=index_cells(labels.get(cell, cell) if is_labelled else cell for cell in stored)
        )
    return column


def _precision(variable: Mapping[str, Any], kind: str) -> tuple[str, int] | None:
    """The arguments of `widened` for a variable with less than double precision."""
    if variable["type"] == "float":
        return "rounded", 4
    if kind in ("sas7bdat", "xport") and variable["size_bytes"] in range(2, 8):
        return kind, variable["size_bytes"]
    return None


def _date_column(name: str, numbers: NDArray[np.float64], unit: str, reading: Reading, remarks: Remarks) -> Column:
    values, codes = NumericCells(numbers).distinct()
    listed = set(map(number_in, reading.missing_in(name) or ()))
    dates = [stored_date(one, unit) if isinstance(one, float) and one not in listed else "" for one in values]
    return replace(inferred_column(name, IndexedCells(dates, codes), reading, remarks), stored=numbers)


def _distinct_labels(pairs: Sequence[tuple[Cell, str]]) -> dict[Cell, str]:
    """Map codes to labels, adding the code to a label that several codes share."""
    labels = {code: as_text(label) for code, label in pairs if code != "" and label and label.strip()}
    counts = Counter(map(match_key, labels.values()))
    return {
        code: label if counts[match_key(label)] == 1 else f"{label} ({cell_text(code)})"
        for code, label in labels.items()
    }
