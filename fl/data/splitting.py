"""The keyed train/test split, in which adding or removing one unit moves no other.

A unit is all rows with the same identifier, or a single row in data without identifiers. Differential privacy needs
this split: under the stratified shuffle of `options.split_off_tests`, one record decides the side of many others.
"""

import logging
from collections import Counter
from dataclasses import replace
from hashlib import blake2b, sha256

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.bulk import short_hashes, sorted_distinct, stable_order

from .samples import EXPLICIT_SPLIT, DatasetError, LabelledData, Shard, concatenated, inputs_bytes

TEST_THRESHOLD = np.uint64(2**64 // 5)
"""A unit with a lower 64-bit hash is test data: one in five, as in the seeded split."""

_NO_TEST_ROWS = b"/no test rows"
"""Ends `Shard.split` if the test side is only a copy of a training row, because a shard cannot have an empty side."""

_BLOCK_ROWS = 1024
"""Rows that are copied at once."""

_log = logging.getLogger(__name__)


def split_by_key(shard: Shard, key: bytes) -> Shard:
    """Pool training and test data, and assign each unit to a side by a keyed hash.

    The hash covers the unit identifier. Without identifiers it covers the row's inputs, its target and its occurrence
    number, so equal rows are assigned independently. A shard for which `is_split_by` holds is returned unchanged.
    An embedding varies with the other records of its batch, so the digest of its raw content takes its place.
    If no unit falls on the test side, a copy of a training row stands in for it and a warning is logged.

    Raises:
        DatasetError: no unit falls on the training side, which has probability 0.2^units.
    """
    if is_split_by(shard.split, key):
        return shard
    data = light_records(shard)
    hashes = privacy_unit_hashes(shard, data, key)
    return with_sides(shard, data, hashes, hashes < TEST_THRESHOLD, key)


def privacy_unit_hashes(shard: Shard, data: LabelledData, key: bytes) -> NDArray[np.uint64]:
    """For each of the shard's records in `data`, the keyed hash of its unit, as `split_by_key` describes it."""
    if data.units is not None:
        return unit_hashes(data.units, subkey(key, "split units"))
    if shard.preprocessing.encoder is None and data.trees is None:
        return _record_hashes(data, input_hashes(data, subkey(key, "split inputs")), key)
    if data.digests is None:
        raise DatasetError("the embeddings have no digests of their records: add the raw data with `bflnode data add`")
    return _record_hashes(data, data.digests, key)


def with_sides(
    shard: Shard, data: LabelledData, hashes: NDArray[np.uint64], is_test: NDArray[np.bool_], key: bytes
) -> Shard:
    """The last step of `split_by_key`: put each record of `data` on its side, in the order of `hashes`.

    `data` may be the shard's `light_records`.
    """
    order = stable_order(hashes)
    is_test = is_test[order]
    train, test, split = order[~is_test], order[is_test], subkey(key, "split fingerprint")
    if not len(train):
        raise DatasetError(f"the train/test split leaves none of the {len(data)} records for training: add more data")
    if not len(test):
        _log.warning("none of the %d records is test data, so local accuracy is meaningless: add more data", len(data))
        test, split = train[:1], split + _NO_TEST_ROWS
    return replace(shard, train=_taken(shard, data, train), test=_taken(shard, data, test), split=split)


def _taken(shard: Shard, data: LabelledData, rows: NDArray[np.intp]) -> LabelledData:
    """Some records of `data`, with the shard's exact values if `light_records` has left them out."""
    train, test = shard.train.exact, held_out(shard).exact
    if data.exact is not None or train is None or test is None or train.shape[1:] != test.shape[1:]:
        return data.take(rows)
    exact = (train if len(train) else test).take(rows, axis=0, mode="clip")
    from_test = np.flatnonzero(rows >= len(train))
    for start in range(0, len(from_test), _BLOCK_ROWS):
        places = from_test[start : start + _BLOCK_ROWS]
        exact[places] = test[rows[places] - len(train)]
    return replace(data.take(rows), exact=exact)


def split_mark(split: bytes, *, has_test_rows: bool) -> bytes:
    """A `Shard.split` for other rows of the same split, whose test side may be only a stand-in."""
    return split.removesuffix(_NO_TEST_ROWS) + (b"" if has_test_rows else _NO_TEST_ROWS)


def is_split_by(split: bytes, key: bytes) -> bool:
    """Whether a `Shard.split` marks a split by this key, or one that the owner's files give explicitly."""
    return split.removesuffix(_NO_TEST_ROWS) in (EXPLICIT_SPLIT, subkey(key, "split fingerprint"))


def unit_count(data: LabelledData) -> int:
    """The number of distinct unit identifiers, or of rows in data without identifiers."""
    return len(data if data.units is None else sorted_distinct(data.units))


def all_records(shard: Shard) -> LabelledData:
    """Training and test data together, each record once."""
    return shard.train if shard.split.endswith(_NO_TEST_ROWS) else concatenated([shard.train, shard.test])


def light_records(shard: Shard) -> LabelledData:
    """As `all_records`, but without a copy of the exact values, which make up most of a table."""
    return all_records(replace(shard, train=replace(shard.train, exact=None), test=replace(shard.test, exact=None)))


def held_out(shard: Shard) -> LabelledData:
    """The test data without the stand-in row, so possibly none."""
    return shard.test.take(np.arange(0)) if shard.split.endswith(_NO_TEST_ROWS) else shard.test


def subkey(key: bytes, purpose: str) -> bytes:
    """Derive an independent 32-byte key for one purpose from a key of any length."""
    return blake2b(purpose.encode(), key=sha256(key).digest(), digest_size=32).digest()


def unit_hashes(units: NDArray[np.uint64], key: bytes) -> NDArray[np.uint64]:
    """A hash of each unit identifier under a `subkey`."""
    return short_hashes(blake2b(key=key, digest_size=8), units.astype(">u8").view("V8").tolist())


def input_hashes(data: LabelledData, key: bytes) -> NDArray[np.uint64]:
    """A hash of each row's inputs under a `subkey`; independent of dtype, byte order and the sign of zero."""
    return short_hashes(blake2b(key=key, digest_size=8), inputs_bytes(data.inputs))


def _record_hashes(data: LabelledData, inputs: NDArray[np.uint64], key: bytes) -> NDArray[np.uint64]:
    record_key = subkey(key, "split records")
    occurrences, hashes = Counter[str](), []
    names = [data.class_names[label] for label in data.labels.tolist()]
    outcomes = names if data.targets is None else (data.targets + np.float32(0)).tolist()
    for row, outcome in zip(inputs.tolist(), outcomes, strict=True):
        record = f"{row} {outcome!a}"
        occurrences[record] += 1
        hashes.append(_hash(f"{occurrences[record]} {record}".encode(), record_key))
    return np.array(hashes, dtype=np.uint64)


def _hash(content: bytes, key: bytes) -> int:
    return int.from_bytes(blake2b(content, key=key, digest_size=8).digest(), "big")


def units_per_label(shard: Shard) -> dict[int, int]:
    """The number of units that have each label that occurs."""
    labels = np.concatenate([shard.train.labels, shard.test.labels])
    if shard.train.units is not None and shard.test.units is not None:
        units = np.concatenate([shard.train.units, shard.test.units]).astype(np.int64)
        labels = np.unique(np.stack([labels, units]), axis=1)[0]
    return {label: count for label, count in enumerate(np.bincount(labels).tolist()) if count}
