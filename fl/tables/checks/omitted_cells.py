"""The note in a shared model's column mapping that it may lack cells, and the warning of predictions about it.

Every shared mapping with a `value` or `missing` entry has the note, whether or not a cell was omitted. It therefore
depends on no row, and stays the same when a person joins or withdraws.
"""

from pathlib import Path

from bflnode.fl.tables.schemas.columns import comparable
from bflnode.fl.tables.schemas.derived import operands
from bflnode.fl.tables.schemas.findings import Finding
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.translation import distinct
from bflnode.fl.tables.values.table import MIN_PERSONS, Table

NOTE = "# Rare cells, if any, are omitted for privacy.\n"
"""The first line of such a mapping. Files store it, so it cannot change. Earlier versions skip it as a comment."""

WARNING_START = "For privacy, this model's column mapping omits"
"""Identifies the warning. It concerns the model rather than the rows, so a loaded model gives it once per source."""


def may_need_omitted_cells(table: Table, shared: ColumnMapping, own: ColumnMapping) -> bool:
    """Whether an omitted cell could be among a parsed table's inputs, in an entry that its own mapping lacks."""
    for name, column in table.parsed.items():
        for source in (column.name, *operands(column.name)):
            if shared.reading.missing_in(source) and own.reading.missing_in(source) is None:
                return True
        if name in shared.value and name not in own.value:
            kept = set(map(comparable, shared.value[name]))
            if not kept.issuperset(map(comparable, distinct(column)[0])):
                return True
    return False


def omission_finding(place: Path) -> Finding:
    """The warning, which names no column or value. `place` takes the table's own mapping."""
    return Finding(
        "",
        f"{WARNING_START} any codes that fewer than {MIN_PERSONS} persons are known to "
        "have, so such a code may be read as a real value. For a table with the exporting site's codes, put that "
        f"site's whole mapping into {place}; `bflnode data mapping DATASET` prints it there.",
    )
