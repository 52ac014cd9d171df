"""Draws a validation set from several sites' datasets, so that no person is on both sides."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from .samples import DatasetError, LabelledData, Shard
from .splitting import held_out, light_records, privacy_unit_hashes, subkey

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
    _require_enough(chosen, total)
    return np.split(is_chosen, np.cumsum(sizes)[1:-1:2])


def keyed_validation_rows(shards: Sequence[Shard], limit: int, key: bytes) -> list[NDArray[np.bool_]]:
    """`validation_rows` for a private task: a person who stays out of the set changes nobody else's place.

    Persons are taken in the order of their keyed hashes. The rule that ends this reads only the hash and the samples
    taken so far, never the total, so the set has the size of `validation_rows` only on average.
    """
    hashes = [_person_hashes(shard, subkey(key, "validation")) for shard in shards]
    total = sum(map(len, hashes))
    _require_enough(total // 5, total)
    persons, counts = np.unique(np.concatenate(hashes), return_counts=True)
    taken, chosen = [], 0
    for person, count in zip(persons.tolist(), counts.tolist(), strict=True):
        rank = person / 2**64
        if chosen >= (limit if rank < 1 / 10 else FEW_SAMPLES if rank < 1 / 5 else MIN_SAMPLES):
            break
        if chosen + count <= limit:
            taken.append(person)
            chosen += count
    _require_enough(chosen, total)
    return [np.isin(own, np.array(taken, np.uint64)) for own in hashes]


def shuffled(samples: LabelledData, key: bytes) -> LabelledData:
    """The samples in an order that a secret key draws, and that therefore says nothing about other samples."""
    return samples.take(np.random.default_rng(list(key)).permutation(len(samples)))


def _require_enough(chosen: int, total: int) -> None:
    if chosen < MIN_SAMPLES:
        raise DatasetError(
            f"a validation set needs {MIN_SAMPLES} samples, but only {chosen} of {total:,} can be held out by person"
        )


def _person_hashes(shard: Shard, key: bytes) -> NDArray[np.uint64]:
    """A row number depends on the rows before it, so a row without an identifier is hashed by its content."""
    data = light_records(shard)
    hashes = privacy_unit_hashes(shard, data, key)
    if data.units is not None and (is_numbered := data.units <= _MAX_ROW_NUMBER).any():
        numbered = replace(data.take(np.flatnonzero(is_numbered)), units=None)
        hashes[is_numbered] = privacy_unit_hashes(shard, numbered, key)
    return hashes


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
