"""A dataset's columns in a form that depends neither on the schema's encoding nor on its spelling of names."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import EXACT_TARGET, EXACT_TIME, DatasetError, Shard, content_digest
from bflnode.fl.data.splitting import held_out
from bflnode.fl.sums.ring import Vector
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass, comparable
from bflnode.fl.tables.schemas.mapping import parse_mapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import name_key

Keys = NDArray[np.uint64]
Positions = NDArray[np.intp]

MISSING = np.uint64(2**64 - 1)
"""The token of a missing value. As a float it is a NaN, so no number has it."""


@dataclass(frozen=True, slots=True)
class ColumnDigest:
    """Digests of one column.

    Attributes:
        name: as the schema spells it, for messages.
        values: of the values in a given order of the rows.
        groups: of the partition into levels, whatever they are called; empty for numbers.
        unordered: of the values in any order.
    """

    name: str
    values: str
    groups: str
    unordered: str

    def agrees_with(self, other: "ColumnDigest") -> bool:
        """Whether both columns give the same sums."""
        return self.values == other.values or (bool(self.groups) and self.groups == other.groups)


@dataclass(frozen=True, slots=True)
class _Column:
    name: str
    position: int
    level_tokens: Keys | None


class Columns:
    """The columns of a shard by the `name_key` of their source column. Rows are training rows, then test rows.

    Attributes:
        keys: each row's key.
        dropped: rows of the source that the shard lacks because they have no usable target.
        target: the key of the target column; empty if there is none.
        has_identifiers: whether the keys come from a person's identifier instead of the row's content.
    """

    def __init__(self, shard: Shard, keys: Keys, salt: bytes) -> None:
        """`salt` is a secret of the site, without which no digest can be tested against guessed values."""
        train, test = shard.train.exact, held_out(shard).exact
        if train is None or test is None:
            raise DatasetError("the dataset holds only rounded, clipped values: add it again with `data add --force`")
        self._parts, self._salt = (train, test), blake2b(salt, digest_size=32).digest()
        self.keys, self.dropped, self.has_identifiers = keys, shard.dropped, bool(shard.unit)
        self._sources = parse_mapping(shard.answers, Path("the stored column mapping")).column
        schema = Schema.from_bytes(shard.schema)
        self._columns: dict[str, _Column] = {}
        self._by_name: dict[str, str] = {}
        places = [*enumerate(schema.columns), (EXACT_TARGET, schema.numeric_target), (EXACT_TIME, schema.time)]
        for position, column in places:
            if column is not None:
                levels = column.levels if isinstance(column, CategoryColumn) else None
                source = column.source if isinstance(column, NumberColumn) else ""
                self._add(_Column(column.name, position, _text_tokens(levels) if levels else None), source=source)
        if schema.classes:
            is_plain = all(len(one.values) == 1 for one in schema.classes)
            tokens = _text_tokens(_class_texts(schema.classes))
            self._add(_Column(schema.target, EXACT_TARGET, tokens), prefix="" if is_plain else "classes of ")
        self.target = self._by_name.get(schema.target, "")

    def _add(self, column: _Column, *, source: str = "", prefix: str = "") -> None:
        key = prefix + name_key(self._sources.get(column.name) or source or column.name)
        while key in self._columns:  # a schema may read one column twice, with other bounds
            key += "'"
        self._columns[key], self._by_name[column.name] = column, key

    def __len__(self) -> int:
        return len(self.keys)

    @property
    def names(self) -> tuple[str, ...]:
        """The keys of all columns."""
        return tuple(self._columns)

    @cached_property
    def order(self) -> Positions:
        """The rows by ascending key."""
        return np.argsort(self.keys, kind="stable")

    def has_value(self, key: str) -> NDArray[np.bool_]:
        """Which rows have a value in a column."""
        position = self._columns[key].position
        is_missing: NDArray[np.bool_] = np.isnan(np.concatenate([part[:, position] for part in self._parts]))
        return ~is_missing

    def keys_of(self, names: Iterable[str]) -> tuple[str, ...]:
        """The keys of columns by their names in the schema."""
        return tuple(sorted({self._by_name[name] for name in names if name in self._by_name}))

    def tokens(self, key: str) -> Keys:
        """A 64-bit token for each value. A level that spells a number has that number's token."""
        column = self._columns[key]
        values: Vector = np.concatenate([part[:, column.position] for part in self._parts])
        is_missing = np.isnan(values)
        if column.level_tokens is None:
            return np.where(is_missing, MISSING, (values + 0.0).view(np.uint64))
        return np.where(is_missing, MISSING, column.level_tokens[np.where(is_missing, 0, values).astype(np.intp)])

    def digest(self, key: str, rows: Positions) -> ColumnDigest:
        """The digests of a column in these rows."""
        tokens, groups = self.tokens(key)[rows], ""
        if self._columns[key].level_tokens is not None:
            _, first, codes = np.unique(tokens, return_index=True, return_inverse=True)
            groups = self._hash(np.where(tokens == MISSING, -1, first[codes]))
        unordered = self._hash(_mixed(tokens).sum(keepdims=True))
        return ColumnDigest(self._columns[key].name, self._hash(tokens), groups, unordered)

    def digests(self, keys: Iterable[str], rows: Positions) -> Mapping[str, ColumnDigest]:
        """The digests of several columns."""
        return {key: self.digest(key, rows) for key in keys}

    def content(self, keys: Iterable[str]) -> Keys:
        """A hash of each row's values in these columns."""
        hashes = np.full(len(self), int.from_bytes(self._salt[:8], "big"), np.uint64)
        for key in sorted(keys):
            hashes = _mixed(_mixed(hashes) ^ self.tokens(key))
        return hashes

    def _hash(self, array: NDArray[Any]) -> str:
        return blake2b(np.ascontiguousarray(array).data, key=self._salt, digest_size=16).hexdigest()


def numbered(hashes: Keys) -> Keys:
    """Distinct keys from hashes that may repeat, by the number of each occurrence."""
    order = np.argsort(hashes, kind="stable")
    occurrences = np.empty(len(hashes), np.uint64)
    occurrences[order] = np.arange(len(hashes)) - np.searchsorted(hashes[order], hashes[order])
    return _mixed(_mixed(hashes) + occurrences)


def positions_in(keys: Keys, wanted: Keys) -> Positions:
    """The index of each wanted key among distinct `keys`; -1 where it is absent."""
    if not len(keys):
        return np.full(len(wanted), -1, np.intp)
    order = np.argsort(keys, kind="stable")
    found = order[np.minimum(np.searchsorted(keys[order], wanted), len(keys) - 1)]
    return np.where(keys[found] == wanted, found, -1)


def _mixed(words: Keys) -> Keys:
    """The finaliser of SplitMix64 (Steele, Lea and Flood, 2014), a bijection."""
    words = (words ^ (words >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    words = (words ^ (words >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return words ^ (words >> np.uint64(31))


def _class_texts(classes: Iterable[TargetClass]) -> list[str]:
    """Classes of ranges are known by their rank, so that only the rows decide whether two thresholds differ."""
    classes = list(classes)
    ranges = sorted(one.range for one in classes if not one.values)
    return [min(map(comparable, one.values)) if one.values else f"range {ranges.index(one.range)}" for one in classes]


def _text_tokens(texts: Iterable[str]) -> Keys:
    return np.array([_text_token(comparable(text)) for text in texts], np.uint64)


def _text_token(text: str) -> int:
    try:
        number = float(text)
    except ValueError:
        number = np.nan
    if abs(number) < 2**53:
        return int(np.float64(number + 0.0).view(np.uint64))
    return content_digest(text.encode(errors="replace"))
