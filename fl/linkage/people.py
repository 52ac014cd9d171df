"""The evidence about who is in a dataset: its identifiers, its records and its table's columns."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.overlap import fingerprints
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard
from bflnode.fl.data.splitting import light_records
from bflnode.fl.support.bulk import sorted_distinct
from bflnode.fl.tables.schemas.persons import BLANK, hash_identifiers, is_named_identifier
from bflnode.fl.tables.values.table import Table

from .table_matching import Trace, trace_shard, trace_table


@dataclass(frozen=True, eq=False)
class People:
    """The evidence about who is in a dataset.

    Attributes:
        shard: the dataset; None for a folder dataset, and for one that is removed or damaged.
        table: the file that it is being read from, with all columns; None for stored datasets and other data.
        path: the source that it is being read from, or the folder of a folder dataset.
    """

    shard: Shard | None = None
    table: Table | None = None
    path: Path | None = None

    @cached_property
    def traces(self) -> tuple[Trace, ...]:
        """The dataset's columns, and those of its file."""
        stored = () if self.shard is None else trace_shard(self.shard)
        source = () if self.table is None else trace_table(self.table)
        return tuple(trace for trace in (stored, source) if trace)

    @cached_property
    def records(self) -> bytes:
        """Fingerprints for comparisons in memory, which need no secret key."""
        return b"" if self.shard is None else fingerprints(self.shard, b"")

    @cached_property
    def units(self) -> NDArray[np.uint64]:
        """The hashes of the declared identifiers."""
        units = None if self.shard is None else light_records(self.shard).units
        return np.empty(0, np.uint64) if units is None else sorted_distinct(units)

    def column_identifiers(self, unit: str) -> NDArray[np.uint64]:
        """The hashes of a column of the file, declared or not; none if there is no such column."""
        if unit and self.table is not None:
            with suppress(DatasetError):
                hashes = hash_identifiers(self.table.column(unit))
                return sorted_distinct(hashes[hashes != BLANK])
        return np.empty(0, np.uint64)

    def complete_identifiers(self, unit: str) -> NDArray[np.uint64]:
        """`column_identifiers` if the file has that column, or else `units`; none unless every record has one."""
        hashes = self.units
        if unit and self.table is not None:
            with suppress(DatasetError):
                hashes = sorted_distinct(hash_identifiers(self.table.column(unit)))
        return hashes[:0] if (hashes == BLANK).any() else hashes

    def likely_identifiers(self, known: Iterable[str]) -> dict[str, NDArray[np.uint64]]:
        """By column, the hashes of undeclared identifiers such as `PatientNo`.

        There are none if the people have declared identifiers, or if the file has one of the `known` columns.
        """
        if self.table is None or len(self.units) or any(len(self.column_identifiers(one)) for one in known):
            return {}
        return {one.name: self.column_identifiers(one.name) for one in self.table.columns if is_named_identifier(one)}

    def has_any(self, identifiers: NDArray[np.uint64]) -> bool:
        """Whether any of these hashes is one of the declared identifiers."""
        return bool(np.isin(sorted_distinct(identifiers), self.units, assume_unique=True).any())


def sample_people(
    data: LabelledData, source: Path, schema: bytes = b"", preprocessing: Preprocessing = NO_PREPROCESSING
) -> People:
    """The evidence about who is in a set of samples."""
    rows = np.arange(len(data))
    train, test = data.take(rows[1:] if len(data) > 1 else rows), data.take(rows[:1])  # a shard needs both
    return People(Shard(train, test, schema=schema, preprocessing=preprocessing), path=source)


def largest_array(arrays: Mapping[str, NDArray[Any]]) -> NDArray[Any]:
    """The inputs among a recipe's arrays of samples."""
    return max(arrays.values(), key=lambda array: array.size)


def array_people(arrays: Mapping[str, NDArray[Any]], source: Path) -> People:
    """`sample_people` for a recipe's arrays of samples, as they are."""
    inputs = largest_array(arrays)
    if 2 <= inputs.ndim <= 4:
        inputs = inputs.reshape(len(inputs), *[1] * (4 - inputs.ndim), *inputs.shape[1:])
        inputs = inputs if inputs.dtype == np.uint8 else inputs.astype(np.float32)
        with suppress(DatasetError):  # then no dataset has such records
            return sample_people(LabelledData(inputs, np.zeros(len(inputs), np.int64), ("0", "1")), source)
    return People(path=source)
