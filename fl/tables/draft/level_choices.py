"""Choices about the levels of a drafted category: its reference level, and levels that may mean "missing"."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.tables.readers.gaps import missing_line
from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn
from bflnode.fl.tables.values.cells import is_missing_word, match_key
from bflnode.fl.tables.values.table import Column, Table

from .events import spellings


def with_reference(column: SchemaColumn, level: str) -> CategoryColumn:
    """Put the level first, which makes it the reference level of analyses.

    Raises:
        DatasetError: the column has no such level.
    """
    assert isinstance(column, CategoryColumn), "a column with a reference level is drafted as a category"
    keys = [match_key(one) for one in column.levels]
    first = next((keys.index(key) for key in map(match_key, spellings(level)) if key in keys), None)
    if first is None:
        levels = ", ".join(map(repr, column.levels))
        raise DatasetError(f"{column.name} has no level {printable(level)!r}: give --reference one of {levels}")
    return replace(column, levels=(column.levels[first], *column.levels[:first], *column.levels[first + 1 :]))


def without_na(table: Table, column: Column) -> Column:
    """Make R's NA missing, unless the column mapping lists the column's missing values; else return the same object.

    The reader keeps NA among other codes of two capitals, which may be countries but also genotypes.
    """
    if column.texts is None or table.reading.missing_in(column.name) is not None:
        return column
    is_na = column.texts == "NA"
    return replace(column, texts=np.where(is_na, np.array(None), column.texts)) if is_na.any() else column


def na_remark(name: str) -> str:
    """The draft's remark on a column for which `without_na` made a difference."""
    return (
        f"NA counts as missing; if it is a real value, such as Namibia, write {missing_line(name, ())} in the column "
        "mapping file and draft again"
    )


def missing_word_remark(table: Table, name: str, levels: Sequence[str]) -> str:
    """Ask about a level or class such as "unknown", unless the column mapping settles it. "None" is a usual level."""
    words = [level for level in levels if is_missing_word(level) and match_key(level) != "none"]
    if not words or table.reading.missing_in(name) is not None:
        return ""
    return (
        f"{words[0]!r} counts as a real value; if it means missing, write {missing_line(name, words)} in the column "
        "mapping file and draft again"
    )
