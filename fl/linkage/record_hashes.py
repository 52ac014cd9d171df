"""Hashes of whole records, by which a person is recognised in a later export that has other identifiers."""

from collections.abc import Sequence

import numpy as np

from bflnode.fl.data.samples import Shard, content_digest
from bflnode.fl.data.splitting import all_records

from .table_matching import Tokens, Trace, row_values

Columns = tuple[tuple[str, ...], ...]
"""The names of each column that a hash covers; none for images, texts and arrays."""

MAX_SHARED = 0.01
"""The proportion of records that several people may share. It estimates the chance that a stranger has a given
person's record, so with more an equal record identifies nobody."""


def hashed_columns(trace: Trace) -> Columns:
    """The columns of a stored table."""
    return tuple(tuple(sorted(column.names)) for column in trace if column.names)


def row_hashes(trace: Trace, columns: Columns) -> Tokens | None:
    """An unkeyed hash of each row of a table; None if it lacks one of the columns."""
    values = row_values(trace, [frozenset(names) for names in columns])
    return None if values is None else np.array([content_digest(row.tobytes()) for row in values], np.uint64)


def sample_hashes(shard: Shard) -> Tokens:
    """An unkeyed hash of each sample of `all_records`."""
    return all_records(shard).record_digests()


def identifying_records(hashes: Tokens, persons: Sequence[int]) -> dict[int, int]:
    """The person of each record that only one person has; nothing if too many records are shared."""
    pairs = np.unique(np.stack([hashes, np.array(persons, np.uint64)], axis=1), axis=0)
    _, first, counts = np.unique(pairs[:, 0], return_index=True, return_counts=True)
    unique = pairs[first[counts == 1]]
    return dict(unique.tolist()) if len(unique) >= (1 - MAX_SHARED) * len(pairs) else {}
