"""Keep the encoding of schemas and column mappings that were written for a file's numbers exactly as stored.

Version 0.3.0 read a float32's 99.9 as 99.9000015258789, and dates in many display formats as numbers. Models were
trained with schemas that name such values.
"""

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from bflnode.fl.tables.values.numerals import number_in
from bflnode.fl.tables.values.raw import NumericCells
from bflnode.fl.tables.values.table import Column, Kind

from .columns import DATE, CategoryColumn, NumberColumn, SchemaColumn, TargetClass
from .findings import Finding


def as_stored(
    own: Column, entry: SchemaColumn | tuple[TargetClass, ...], mapped: Iterable[str]
) -> tuple[Column, list[Finding]]:
    """Undo the reader's conversion where the schema's entry, or a `mapped` value, asks for the stored number."""
    if own.stored is None:
        return own, []
    named = [*map(number_in, mapped), *_named_numbers(entry)]
    if isinstance(own.raw, NumericCells):
        is_named = np.isin(own.stored, named)
        if not is_named.any():
            return own, []
        numbers = np.where(is_named, own.stored, own.raw.numbers)
        return replace(own, numbers=numbers, raw=NumericCells(numbers)), []
    if isinstance(entry, NumberColumn) and entry.unit == DATE:
        return own, []
    text = (
        "has dates here and numbers in the schema, so the numbers that the file stores count. Other programs store "
        f'dates differently: a new schema should have unit = "{DATE}", or compute a duration'
    )
    return Column(own.name, Kind.NUMBER, own.stored, raw=NumericCells(own.stored)), [Finding(own.name, text)]


def _named_numbers(entry: SchemaColumn | tuple[TargetClass, ...]) -> list[float]:
    if isinstance(entry, NumberColumn):
        return [*entry.missing, *entry.suspect]
    if isinstance(entry, CategoryColumn):
        return [number_in(text) for text in (*entry.levels, *entry.missing)]
    return [number_in(value) for one in entry for value in one.values]
