"""Person keys and row keys, which depend on no task, schema or split; and the train/test split of a registered table.

With identifiers, the person key is a keyed hash of the identifier, and the row key one of the person and the row's
occurrence number. Without identifiers, both are a keyed hash of the row's values and its occurrence number.

The keyed step is a permutation of the identifier's unkeyed 64-bit hash: a Feistel network with AES as its round
function (Luby and Rackoff, 1988). With the key, the node can therefore compare a table with datasets and fingerprints
that have unkeyed hashes. That discloses nothing more, because a key also allows trying all identifiers.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, LabelledData, Shard, content_digest
from bflnode.fl.data.splitting import TEST_THRESHOLD, held_out, light_records, subkey, unit_hashes, with_sides
from bflnode.fl.support.bulk import stable_order
from bflnode.fl.tables.schemas.columns import CategoryColumn, comparable
from bflnode.fl.tables.schemas.schema import Schema

Keys = NDArray[np.uint64]

FEISTEL_ROUNDS = 10
"""As in NIST's FF1, for a block that is this small."""

NO_IDENTIFIER_WARNING = (
    "no column identifies the person, so each row counts as one person and is recognised by its values. In a later "
    "export, or with other offered columns, a changed row counts as a new person: it can move between training and "
    "test data, and a withdrawal no longer covers it. Give --unit COLUMN if the file has an identifier"
)

_BATCH_KEYS = 4096
"""Keys that pass all rounds together: few enough for a processor's cache."""

_MIXERS = (np.uint64(0xBF58476D1CE4E5B9), np.uint64(0x94D049BB133111EB))
"""The multipliers of SplitMix64."""


def person_keys(units: Keys, key: bytes) -> Keys:
    """The person keys of identifiers, from their unkeyed hashes as in `LabelledData.units`."""
    return _permuted(units, subkey(key, "persons"))


def with_keys(shard: Shard, key: bytes) -> Shard:
    """A dataset with person and row keys; unchanged if it has them, or has neither identifiers nor exact values."""
    if shard.train.person_keys is not None or (shard.train.units is None and shard.train.exact is None):
        return shard
    parts = (shard.train, held_out(shard))
    if shard.train.units is not None:
        hashes = np.concatenate([part.units for part in parts if part.units is not None])
    else:
        hashes = np.concatenate([_content_hashes(part, Schema.from_bytes(shard.schema)) for part in parts])
    rows = _permuted(_mixed(_mixed(hashes) + _occurrences(hashes)), subkey(key, "rows"))
    persons = rows if shard.train.units is None else person_keys(hashes, key)
    count = len(shard.train)
    test = slice(count, None) if len(parts[1]) else slice(0, len(shard.test))
    return replace(
        shard,
        train=replace(shard.train, person_keys=persons[:count], row_keys=rows[:count]),
        test=replace(shard.test, person_keys=persons[test], row_keys=rows[test]),
    )


def registered(shard: Shard, key: bytes, split_key: bytes, previous: Shard | None = None) -> Shard:
    """Rows that were read with a data dictionary, as a registered table: with keys, and without unkeyed identifiers.

    A person with an identifier is on the same side of the split as in `split_by_key`.

    Args:
        shard: the rows.
        key: of the person and row keys.
        split_key: of the split.
        previous: the content that the table replaces, with keys. Its people stay on their side.

    Raises:
        DatasetError: no person falls on the training side.
    """
    data = light_records(with_keys(shard, key))
    assert data.person_keys is not None, "a table has exact values"
    hashes = unit_hashes(data.person_keys if data.units is None else data.units, subkey(split_key, "split units"))
    is_test = hashes < TEST_THRESHOLD
    if previous is not None:
        for part, side in ((previous.train, False), (held_out(previous), True)):
            if part.person_keys is not None:
                is_test[np.isin(data.person_keys, part.person_keys)] = side
    return with_keyed_units(with_sides(shard, data, hashes, is_test, split_key))


def with_keyed_units(shard: Shard) -> Shard:
    """A dataset that has keys, with the person keys in place of any unkeyed hashes of identifiers."""
    return _with_units(shard, lambda persons: persons)


def with_unkeyed_units(shard: Shard, key: bytes) -> Shard:
    """The inverse of `with_keyed_units`, for comparisons in memory. Data without keys is returned unchanged."""
    return _with_units(shard, lambda persons: _permuted(persons, subkey(key, "persons"), is_inverse=True))


def _with_units(shard: Shard, units_of: Callable[[Keys], Keys]) -> Shard:
    train, test = (
        part if part.units is None or part.person_keys is None else replace(part, units=units_of(part.person_keys))
        for part in (shard.train, shard.test)
    )
    return replace(shard, train=train, test=test)


def _content_hashes(data: LabelledData, schema: Schema) -> Keys:
    """Independent of the order of columns and levels, of their roles, and of missing values."""
    hashes = np.zeros(len(data), np.uint64)
    for name, levels, values in _named_values(data, schema):
        is_missing = np.isnan(values)
        if levels:
            known = np.array([_text_hash(level) for level in levels], np.uint64)
            tokens = known[np.where(is_missing, 0, values).astype(np.intp)]
        else:
            tokens = (values + 0.0).view(np.uint64)
        hashes += np.where(is_missing, np.uint64(0), _mixed(_mixed(tokens) ^ np.uint64(_text_hash(name))))
    return hashes


def _named_values(data: LabelledData, schema: Schema) -> Iterator[tuple[str, tuple[str, ...], NDArray[np.float64]]]:
    assert data.exact is not None, "the caller has checked that"
    for index, column in enumerate(schema.columns):
        yield column.name, column.levels if isinstance(column, CategoryColumn) else (), data.exact[:, index]
    if not schema.is_dictionary:
        yield schema.target, tuple(one.level for one in schema.classes), data.exact[:, EXACT_TARGET]
    if schema.time is not None:
        yield schema.time.name, (), data.exact[:, EXACT_TIME]


def _text_hash(text: str) -> int:
    return content_digest(comparable(text).encode())


def _occurrences(hashes: Keys) -> Keys:
    """For each entry, the number of equal ones before it."""
    order = stable_order(hashes)
    ordered, numbers = hashes[order], np.empty(len(hashes), np.uint64)
    numbers[order] = np.arange(len(hashes)) - np.searchsorted(ordered, ordered)
    return numbers


def _mixed(values: Keys) -> Keys:
    for multiplier in _MIXERS:
        values = (values ^ (values >> np.uint64(32))) * multiplier
    return values ^ (values >> np.uint64(32))


def _permuted(values: Keys, key: bytes, *, is_inverse: bool = False) -> Keys:
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

    cipher = Cipher(algorithms.AES(key), modes.ECB()).encryptor()  # single blocks, as a pseudorandom function
    permuted = np.empty(len(values), np.uint64)
    for start in range(0, len(values), _BATCH_KEYS):
        batch = values[start : start + _BATCH_KEYS]
        halves = [batch >> np.uint64(32), batch & np.uint64(2**32 - 1)]
        blocks = np.zeros((len(batch), 2), "<u8")
        for number in range(FEISTEL_ROUNDS)[:: -1 if is_inverse else 1]:
            blocks[:, 0], blocks[:, 1] = halves[number % 2], number
            halves[1 - number % 2] ^= np.frombuffer(cipher.update(blocks.tobytes()), "<u4")[::4]
        permuted[start : start + _BATCH_KEYS] = (halves[0] << np.uint64(32)) | halves[1]
    return permuted
