"""Takes the column that identifies each sample's person out of a program's data, so that no model receives it."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.persons import BLANK, hash_identifiers
from bflnode.fl.tables.values.table import Column, Kind

from .arrays import as_array, is_missing, is_pandas

Units = NDArray[np.uint64]


def columns_without_unit(data: Any, unit: str) -> tuple[Any, Units]:
    """A dict of columns, or a tuple that starts with one or with a DataFrame; raises `DatasetError`."""
    if isinstance(data, tuple) and data:
        inputs, units = columns_without_unit(data[0], unit)
        return (inputs, *data[1:]), units
    if isinstance(data, Mapping) and unit in data:
        return _without(data, unit), _hashes(data[unit], unit)
    if is_pandas(data, "DataFrame") and unit in data.columns:
        return data.drop(columns=unit), _hashes(data[unit], unit)
    if is_pandas(data, "DataFrame") and unit in data.index.names:
        return data, _hashes(data.index.get_level_values(unit), unit)
    raise _absent(unit)


def samples_without_unit(samples: Sequence[Any], unit: str) -> tuple[list[Any], Units]:
    """Samples that are dicts; raises `DatasetError`."""
    if not all(isinstance(sample, Mapping) and unit in sample for sample in samples):
        raise _absent(unit)
    return [_without(sample, unit) for sample in samples], _hashes([sample[unit] for sample in samples], unit)


def _without(entries: Mapping[str, Any], unit: str) -> dict[str, Any]:
    return {key: value for key, value in entries.items() if key != unit}


def _absent(unit: str) -> DatasetError:
    return DatasetError(
        f"the data has no {unit!r}: `unit` names a column of a DataFrame or a key of a dict. For other data, leave it "
        "out, and give (train, test) with each person in one of them"
    )


def _hashes(identifiers: Any, unit: str) -> Units:
    """As for tables and images, so that withdrawals and the search for shared people find them."""
    values = as_array(identifiers)
    if values.ndim == 0 or values.shape[1:] not in ((), (1,)):
        raise DatasetError(f"{unit!r} has the shape {values.shape}: give one identifier for each sample")
    texts = ["" if is_missing(cell) else str(cell) for cell in values.reshape(-1).tolist()]
    hashes = hash_identifiers(Column(unit, Kind.CATEGORY, texts=np.array(texts, dtype=object)))
    if missing := np.count_nonzero(hashes == BLANK):
        raise DatasetError(f"{unit!r} is missing for {missing} samples: fill it in, or remove these samples")
    return hashes
