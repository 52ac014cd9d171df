"""The content of registered tables and views: their digests, their empty columns, and whether any row has changed."""

from hashlib import sha256

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.tables.schemas.schema import Schema

BLOCK_ROWS = 4096
"""Rows that are read at once."""


def view_digest(view: Shard) -> str:
    """A hash of all that a task can compute from a view. The secret row keys in it prevent guessing the values."""
    digest = sha256(repr((view.schema, view.unit, view.dropped)).encode())
    for part in (view.train, held_out(view)):
        for array in (part.row_keys, part.person_keys, part.labels, part.changes, part.exact):
            assert array is not None, "a view has keys and exact values"
            digest.update(repr(array.shape).encode())
            for start in range(0, len(array), BLOCK_ROWS):
                digest.update(array[start : start + BLOCK_ROWS].tobytes())
    return digest.hexdigest()


def empty_columns(table: Shard) -> tuple[str, ...]:
    """The columns of a table that have no value in any row."""
    columns = Schema.from_bytes(table.schema).columns
    empty = np.arange(len(columns))
    for exact in (part.exact for part in (table.train, held_out(table)) if part.exact is not None):
        for start in range(0, len(exact), BLOCK_ROWS):
            empty = empty[np.isnan(exact[start : start + BLOCK_ROWS, empty]).all(axis=0)]
    return tuple(columns[position].name for position in empty)


def has_same_rows(before: Shard, now: Shard) -> bool:
    """Whether two tables have the same rows, with the same values in the columns that both offer."""
    old, new = (Schema.from_bytes(table.schema).columns for table in (before, now))
    places = {column.name: position for position, column in enumerate(new)}
    pairs = [(position, places[column.name]) for position, column in enumerate(old) if column.name in places]
    for first, second in ((before.train, now.train), (held_out(before), held_out(now))):
        if first.exact is None or second.exact is None or first.row_keys is None or second.row_keys is None:
            return False
        if not np.array_equal(first.row_keys, second.row_keys):
            return False
        if not all(np.array_equal(first.exact[:, one], second.exact[:, two], equal_nan=True) for one, two in pairs):
            return False
    return True
