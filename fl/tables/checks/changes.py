"""Records what an import did to each value of a table, so that an analysis can count it in its result.

`LabelledData.changes` has a column for each column of `LabelledData.exact`, and a last one for repeated persons.
"""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.tables.schemas.mapping import ColumnMapping
from bflnode.fl.tables.schemas.persons import likely_persons
from bflnode.fl.tables.schemas.translation import Translated, distinct
from bflnode.fl.tables.values.table import Table

from .losses import unread_cells

MERGED = 1
"""The schema does not list the value, so it became the level `other`."""

MADE_MISSING = 2
"""The value is unlisted, unreadable or out of range, so it became a missing value."""

REPEATED = 3
"""In the last column: the row's person has other rows."""

UNLISTED = 4
"""Only in a registered table: the value is no level of the dictionary. A view makes it `other`, or else missing."""


def value_changes(
    table: Table, found: Translated, mapping: ColumnMapping, unlisted: int = MADE_MISSING
) -> NDArray[np.uint8]:
    """(rows,): `MERGED`, `MADE_MISSING` or 0. A value that the site has mapped itself is not a change.

    `unlisted` is the code of an unlisted value that became missing.
    """
    changes = np.zeros(table.rows, np.uint8)
    if found.own is None:
        return changes
    if found.strange:
        texts, places = distinct(found.own)
        is_unlisted = np.isin(places, [place for place, text in enumerate(texts) if text in found.strange])
        changes[is_unlisted] = np.where(np.isnan(found.values[is_unlisted]), unlisted, MERGED)
    changes[found.outside_rows] = MADE_MISSING
    changes[list(unread_cells(table, found.own, mapping))] = MADE_MISSING
    return changes


def is_repeated(table: Table, is_kept: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """For each kept row, whether another one has its declared unit, or else its apparent person identifier."""
    _, persons, rows = np.unique(likely_persons(table)[is_kept], return_inverse=True, return_counts=True)
    return np.asarray(rows[persons] > 1)
