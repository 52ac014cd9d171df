"""Choose between a value label and its code by the schema, one cell at a time."""

import math
from dataclasses import replace

from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn, TargetClass, comparable
from bflnode.fl.tables.schemas.translation import OTHER
from bflnode.fl.tables.values.cells import Cell, as_text, match_key
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.raw import IndexedCells
from bflnode.fl.tables.values.table import Column

from .cell_parser import CellParser


def resolve_labels(
    column: Column, entry: SchemaColumn | tuple[TargetClass, ...], parser: CellParser, missing: tuple[str, ...] | None
) -> Column:
    """Keep each label that the schema or the mapping names; use the code where they name it or expect a number."""
    if not column.label_codes:
        return column
    levels = list(entry.levels) if isinstance(entry, CategoryColumn) else []
    if isinstance(entry, tuple):
        levels = [value for target in entry for value in target.values]
    is_numeric = not any(math.isnan(number_in(level)) for level in levels if comparable(level) != OTHER)
    listed = set(map(match_key, missing or ()))

    def resolve(cell: Cell) -> Cell:
        code = column.label_codes.get(cell, cell)
        if listed & {match_key(cell), match_key(code)}:
            return ""
        # Dose levels labelled 1, 2 and 4 must not be confused with their codes 1, 2 and 3.
        if parser.known(cell) is not None or not math.isnan(number_in(as_text(cell))):
            return cell
        return code if is_numeric or parser.known(code) is not None else cell

    cells, codes = column.cells()
    return replace(column, raw=IndexedCells([resolve(cell) for cell in cells], codes))
