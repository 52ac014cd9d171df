"""Finds a person's rows in a dataset that lacks their identifier, and removes rows from a dataset."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from bflnode.fl.data.samples import DatasetError, Shard, input_digests
from bflnode.fl.data.splitting import all_records, held_out, light_records, split_mark, unit_count
from bflnode.fl.tables.checks.kept_values import without_persons
from bflnode.fl.tables.checks.mapped_cells import orphaned_cells, stored_anonymous_filters, without_cells
from bflnode.fl.tables.schemas.persons import hash_identifiers
from bflnode.fl.tables.values.table import Column, Kind

from .people import People
from .table_matching import Tokens, linked_values

NOBODY = -1
"""The owner of a row that belongs to none of the people who are searched for."""

Owners = list[int]
"""For each row of `all_records`, the index of its person among those searched for, or `NOBODY`."""


@dataclass(frozen=True, slots=True, eq=False)
class RowMatch:
    """The result of searching a dataset for the records of some people.

    Attributes:
        owners: of its rows. A row that could also be another person's has none.
        ambiguous: the number of such rows.
        unmatched: the number of rows that equal no known record, so that they could be anybody's.
    """

    owners: Owners
    ambiguous: int
    unmatched: int


def identifier_hashes(identifiers: Sequence[str]) -> Tokens:
    """The hashes of typed identifiers, as in `LabelledData.units`."""
    return hash_identifiers(Column("", Kind.CATEGORY, texts=np.array(identifiers, dtype=object)))


def match_rows(known: People, owners: Owners, searched: People) -> RowMatch | None:
    """Transfer the owners of records to equal records of another dataset; None if the two cannot be linked."""
    values = _comparable_values(known, searched)
    if values is None:
        return None
    groups = np.unique(np.concatenate(values), axis=0, return_inverse=True)[1].ravel()
    own, theirs, size = groups[: len(owners)], groups[len(owners) :], int(groups.max()) + 1
    lowest, highest = np.full(size, np.iinfo(np.int64).max), np.full(size, NOBODY)
    np.minimum.at(lowest, own, owners)
    np.maximum.at(highest, own, owners)
    own_counts, their_counts = np.bincount(own, minlength=size), np.bincount(theirs, minlength=size)
    # Equal records are one person's only if nobody else has them, and the other dataset has no more of them.
    is_certain = ((lowest == highest) & (their_counts <= own_counts))[theirs]
    return RowMatch(
        np.where(is_certain, highest[theirs], NOBODY).tolist(),
        ambiguous=int(np.count_nonzero(~is_certain & (highest[theirs] != NOBODY))),
        unmatched=int(np.maximum(their_counts - own_counts, 0).sum()),
    )


def is_renumbered(known: People, other: People) -> bool:
    """Whether most of the records that two datasets share have different identifiers in them."""
    own, theirs = (None if one.shard is None else all_records(one.shard).units for one in (known, other))
    if own is None or theirs is None:
        return False
    match = match_rows(known, np.searchsorted(known.units, own).tolist(), other)
    if match is None:
        return False
    owners = np.array(match.owners)
    differs = (known.units[owners] != theirs)[owners != NOBODY]
    return 2 * int(differs.sum()) > len(differs)


def without_rows(shard: Shard, is_removed: Sequence[bool]) -> Shard:
    """A dataset without these rows of `all_records`; the others keep their order and their side of the split.

    Its column mapping loses the cells that only these rows have, its comments, and filters that may name people.
    Its `kept_values` lose those that may have become rare.

    Raises:
        DatasetError: no training row would remain.
    """
    train, test = map(np.flatnonzero, np.split(~np.array(is_removed, dtype=bool), [len(shard.train)]))
    if not len(train):
        raise DatasetError("no training row would remain")
    kept = replace(
        shard,
        train=shard.train.take(train),
        test=held_out(shard).take(test) if len(test) else shard.train.take(train[:1]),
        split=split_mark(shard.split, has_test_rows=bool(len(test))),
    )
    if shard.kept_values:
        removed = unit_count(light_records(shard)) - unit_count(light_records(kept))
        kept = replace(kept, kept_values=without_persons(shard.kept_values, removed))
    return replace(
        kept, answers=without_cells(shard.answers, orphaned_cells(shard, kept), stored_anonymous_filters(shard))
    )


def _comparable_values(known: People, searched: People) -> tuple[Tokens, Tokens] | None:
    """Tables are compared by their common columns, and images by their files or pixels."""
    if known.shard is None or searched.shard is None:
        return None
    if known.traces or searched.traces:
        return linked_values(known.traces[0], searched.traces[0]) if known.traces and searched.traces else None
    one, other = all_records(known.shard), all_records(searched.shard)
    if one.digests is not None and other.digests is not None and np.isin(one.digests, other.digests).any():
        return one.digests[:, None], other.digests[:, None]
    if one.input_shape != other.input_shape:
        return None
    own, theirs = input_digests(one.inputs), input_digests(other.inputs)
    return (own[:, None], theirs[:, None]) if np.isin(own, theirs).any() else None
