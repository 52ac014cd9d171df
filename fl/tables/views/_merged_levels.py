"""Mapping lines with which prediction, which has only a task's schema, reads merged levels as the task's view did.

A cell's meaning depends on the listed levels: "unknown" is a value beside the level "A1", but missing among numeric
codes. The lines follow from the dictionary, the task's schema and the mapping, and from no row.
"""

from collections.abc import Iterator

from bflnode.fl.tables.checks.cell_parser import CellParser, Notation
from bflnode.fl.tables.schemas.columns import CategoryColumn, comparable
from bflnode.fl.tables.schemas.findings import mapping_line
from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.translation import OTHER
from bflnode.fl.tables.values.cells import WORDS

from .derivation import Derivation

_MARKERS = ("NA", *sorted(word.replace("_", " ") for word in WORDS - {"na"}))
"""Texts that are missing values beside some levels only. Mappings ignore letter case, so "NA" stands for "na" too."""


def merged_level_lines(derived: Derivation, mapping: ColumnMapping) -> Iterator[str]:
    """Map to `other` each unlisted text that the task's schema alone would read differently than the view."""
    offered = {column.name: column for column in derived.dictionary.columns}
    for column in derived.schema.columns:
        own = offered[column.name]
        if not isinstance(column, CategoryColumn) or not isinstance(own, CategoryColumn) or column == own:
            continue
        renamed, missing = (
            mapping.value.get(own.name, {}),
            mapping.reading.missing_in(mapping.column.get(own.name, own.name)),
        )
        imported, predicted = (CellParser(one, renamed, missing) for one in (own, column))
        has_other = OTHER in map(comparable, column.levels)
        for text in {comparable(text): text for text in (*_MARKERS, *own.levels)}.values():
            before, now = imported.parse(text, Notation()), predicted.parse(text, Notation())
            is_unlisted = predicted.known(text) is None and imported.known(text) not in own.missing
            if is_unlisted and before not in (None, now) and (has_other or now is not None):
                yield mapping_line("value", own.name, OTHER, text)
