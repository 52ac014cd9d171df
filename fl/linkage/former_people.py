"""Keyed fingerprints of the people that a dataset held before it was replaced or removed.

Its policy stays, and these files let a later dataset of the same people inherit it. They hold one hash per person and
per whole row, and no hash of a single cell, which could be inverted. They never leave the home.

    data/privacy/former/NAME/HASH.npz    one file for each list of columns that the dataset has had
"""

import io
import json
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.overlap import fingerprints, merged, shared_records, value_fingerprints
from bflnode.fl.data.samples import DatasetError, Shard, read_npz
from bflnode.fl.data.splitting import all_records, subkey, unit_hashes
from bflnode.fl.support.text_file import parse_json

from .table_matching import Trace, row_values, trace_shard

_ARRAYS = ("about", "people", "records", "rows")


@dataclass(frozen=True, slots=True, eq=False)
class Former:
    """The content of one file.

    Attributes:
        key: of all its hashes.
        unit: the column that identified a person; empty if there was none.
        columns: the names of each column in `rows`; empty unless the dataset was a table.
        people: hashes of the identifiers.
        records: the `fingerprints` of the dataset.
        rows: fingerprints of a table's rows, independent of their encoding.
    """

    key: bytes
    unit: str
    columns: tuple[frozenset[str], ...]
    people: NDArray[np.uint64]
    records: bytes
    rows: bytes

    def has_people(self, identifiers: NDArray[np.uint64]) -> bool:
        """Whether any of these identifiers, hashed as in `LabelledData.units`, was in the dataset."""
        return bool(len(self.people) and np.isin(_keyed(identifiers, self.key), self.people).any())

    def has_records(self, shard: Shard) -> bool:
        """Whether the dataset shared identifiers, images, texts or equally encoded rows with this one."""
        return shared_records(fingerprints(shard, self.key), self.records) > 0

    def has_rows(self, trace: Trace) -> bool:
        """Whether the dataset shared rows with a table; found only if that table has all of its columns."""
        values = row_values(trace, self.columns)
        return values is not None and shared_records(value_fingerprints(values, self.key), self.rows) > 0


def former_file(folder: Path, shard: Shard, key: bytes) -> tuple[Path, bytes]:
    """The file that adds a dataset to the folder of its name, and its new content. Raises `DatasetError`."""
    trace, units = trace_shard(shard) if shard.schema else (), all_records(shard).units
    columns = [column.names for column in trace]
    about = json.dumps({"unit": shard.unit, "columns": list(map(sorted, columns))}).encode()
    values, path = row_values(trace, columns), folder / f"{sha256(about).hexdigest()[:16]}.npz"
    people = np.empty(0, np.uint64) if units is None else _keyed(units, key)
    records, rows = fingerprints(shard, key), b"" if values is None else value_fingerprints(values, key)
    if path.exists():
        old = _load(path, key)
        people, records, rows = np.union1d(old.people, people), merged(old.records, records), merged(old.rows, rows)
    about_array, records_array, rows_array = (np.frombuffer(one, np.uint8) for one in (about, records, rows))
    content = io.BytesIO()
    np.savez(content, about=about_array, people=people, records=records_array, rows=rows_array)
    return path, content.getvalue()


def load_former(folder: Path, key: bytes) -> tuple[Former, ...]:
    """All files of a dataset name. Raises `DatasetError` if one is damaged."""
    return tuple(_load(path, key) for path in sorted(folder.glob("*.npz")))


def _load(path: Path, key: bytes) -> Former:
    try:
        arrays = read_npz(path, _ARRAYS)
        about = parse_json(arrays["about"].tobytes())
        columns = tuple(map(frozenset, about["columns"]))
        return Former(
            key, about["unit"], columns, arrays["people"], arrays["records"].tobytes(), arrays["rows"].tobytes()
        )
    except (KeyError, TypeError, ValueError) as error:
        raise DatasetError(f"the fingerprints in {path} are damaged: restore the file from a backup") from error


def _keyed(identifiers: NDArray[np.uint64], key: bytes) -> NDArray[np.uint64]:
    return np.unique(unit_hashes(np.unique(identifiers), subkey(key, "former people")))
