"""Draws a validation set from several sites' datasets, so that no person is on both sides."""

from collections.abc import Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from .samples import DatasetError, LabelledData, Shard
from .splitting import held_out

MIN_SAMPLES = 10
"""The smallest validation set, and the number of training samples that each site keeps."""

FEW_SAMPLES = 100
"""The size of the demo's validation set. Small datasets give up to a fifth of their samples to approach it."""

MAX_COPIES = 10
"""Inputs that occur more often are taken for a common combination of values, and not for copies of one record."""

_MAX_ROW_NUMBER = 2**32
"""A row without an identifier has its row number or 0 as its unit. The 64-bit hash of an identifier is larger."""


def validation_rows(shards: Sequence[Shard], limit: int, seed: int) -> list[NDArray[np.bool_]]:
    """Choose random persons with about a tenth of all samples, and at most `limit`.

    Rows belong to one person if they have the same unit or the same inputs, at any site.

    Returns:
        For each shard, the mask of the chosen rows among its `all_records`.

    Raises:
        DatasetError: the sites cannot spare `MIN_SAMPLES`.
    """
    parts = [part for shard in shards for part in (shard.train, held_out(shard))]
    sizes = np.array([len(part) for part in parts])
    total, part_of = int(sizes.sum()), np.repeat(np.arange(len(parts)), sizes)
    wanted = min(limit, max(total // 10, min(FEW_SAMPLES, total // 5)))
    spare = np.maximum(sizes - np.tile([MIN_SAMPLES, 1], len(shards)), 0)
    persons = _persons(parts, wanted)
    order = np.argsort(persons, kind="stable")
    _, starts, counts = np.unique(persons[order], return_index=True, return_counts=True)
    is_chosen, chosen = np.zeros(total, np.bool_), 0
    for person in np.random.default_rng(seed).permutation(len(starts)):
        if chosen + counts[person] > wanted:
            continue
        rows = order[starts[person] : starts[person] + counts[person]]
        taken = np.bincount(part_of[rows], minlength=len(parts))
        if (taken <= spare).all():
            is_chosen[rows], spare, chosen = True, spare - taken, chosen + len(rows)
    if chosen < MIN_SAMPLES:
        raise DatasetError(
            f"a validation set needs {MIN_SAMPLES} samples, but only {chosen} of {total:,} can be held out by person"
        )
    return np.split(is_chosen, np.cumsum(sizes)[1:-1:2])


def _persons(parts: Sequence[LabelledData], wanted: int) -> NDArray[np.intp]:
    """A number per row, equal within a person. Equal inputs are ignored if they chain too many persons together."""
    units = np.concatenate([np.zeros(len(part), np.uint64) if part.units is None else part.units for part in parts])
    units = np.where(units > _MAX_ROW_NUMBER, units, np.arange(len(units), dtype=np.uint64))
    persons = np.unique(units, return_inverse=True)[1]
    digests = np.concatenate([part.record_digests() for part in parts if len(part)])
    _, records, counts = np.unique(digests, return_inverse=True, return_counts=True)
    copies = np.flatnonzero((counts[records] > 1) & (counts[records] <= MAX_COPIES))
    parents = list(range(len(persons)))

    def root(person: int) -> int:
        while parents[person] != person:
            parents[person] = parents[parents[person]]
            person = parents[person]
        return person

    for one, other in pairwise(copies[np.argsort(records[copies], kind="stable")]):
        if records[one] == records[other]:
            parents[root(int(persons[one]))] = root(int(persons[other]))
    linked = np.array([root(person) for person in persons.tolist()], np.intp)
    is_too_large = np.bincount(linked)[linked] > wanted
    return persons if is_too_large.mean() > 0.5 else linked
