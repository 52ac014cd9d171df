"""Applies a site's column mapping before a draft, so that levels and classes are the values that training will see."""

from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.translation import distinct
from bflnode.fl.tables.values.cells import match_key
from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.table import Column, Kind, Table, text_column

from .semantics import with_limits


def value_mapping(table: Table, mapping: ColumnMapping) -> dict[str, Mapping[str, str]]:
    """The `value` entries for columns that keep their name. The others belong to an existing schema."""
    names = {column.name for column in table.columns} - mapping.column.keys()
    return {name: values for name, values in mapping.value.items() if name in names}


def with_mapped_names(table: Table, mapping: ColumnMapping) -> Table:
    """The table with the names of the mapping's `column` entries. Computed columns are not added."""
    names = {table.column(own).name: name for name, own in mapping.column.items() if own and table.has(own)}
    kept = (one for one in table.columns if one.name in names or one.name not in names.values())
    return replace(table, columns=tuple(replace(one, name=names.get(one.name, one.name)) for one in kept))


def with_mapped_values(table: Table, values: Mapping[str, Mapping[str, str]]) -> Table:
    """The table with the replacements of a mapping's `value` entries, in which "" is a missing value."""
    table = table.in_units(stored=False)
    decimal = table.structure.likely_decimal
    columns = (_mapped(one, values[one.name], decimal) if one.name in values else one for one in table.columns)
    return replace(table, columns=tuple(columns))


def _mapped(own: Column, values: Mapping[str, str], decimal: str) -> Column:
    meant = {match_key(old): new for old, new in values.items()}
    codes = {match_key(label): match_key(code) for label, code in own.label_codes.items()}
    meant = {label: meant[code] for label, code in codes.items() if code in meant} | meant
    texts, places = distinct(with_limits(own, decimal))
    cells, cell_places = own.cells()
    # A cell is also matched as written, because the reader makes "n.d." or "-" a missing value.
    written = [meant.get(match_key(cell)) for cell in cells]
    is_mapped = np.array([text is not None for text in written], np.bool_)[cell_places]
    candidates = [*(meant.get(match_key(text), text) for text in texts), *written, None]
    used, places = np.unique(np.where(is_mapped, len(texts) + cell_places, places), return_inverse=True)
    found = [candidates[place] or None for place in used]
    if all(text is None or not np.isnan(number_in(text)) for text in found):
        numbers = np.array([np.nan if text is None else number_in(text) for text in found])
        return Column(own.name, Kind.NUMBER, numbers[places], is_date=own.is_date)
    return text_column(own.name, np.array(found, dtype=np.object_), places)
