"""The columns of a table that could be its outcome, for a user who has named none."""

import re

import numpy as np

from bflnode.fl.tables.schemas.persons import is_personal
from bflnode.fl.tables.schemas.translation import distinct
from bflnode.fl.tables.values.table import MIN_PERSONS, Table, name_key

from .semantics import is_record_identifier

_USUAL_NAME = re.compile(r"y|class|.*(?:outcome|target|label|category|diagnos|result|event|died|death|surviv).*")


def outcome_candidates(table: Table) -> dict[str, str]:
    """A few words on the values of each candidate. Usual names come first, then the last column, then few values."""
    ranked = []
    for column in table.columns:
        if column.name == table.unit or column.is_date or is_personal(column) or is_record_identifier(column):
            continue
        values, places = distinct(column)
        counts = np.bincount(places[places >= 0])
        if len(values) < 2 or (column.numbers is None and counts[counts >= MIN_PERSONS].sum() < counts.sum() / 2):
            continue
        rank = not _USUAL_NAME.fullmatch(name_key(column.name)), column is not table.columns[-1], len(values)
        ranked.append((rank, column.name, f"{len(values)} {'values' if column.numbers is None else 'numbers'}"))
    return {name: text for _, name, text in sorted(ranked, key=lambda entry: entry[0])}
