"""Takes the column that identifies each sample's person out of a program's data, so that no model receives it."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.tables.schemas.mapping import NO_UNIT
from bflnode.fl.tables.schemas.persons import (
    BLANK,
    SEARCHED_COLUMNS,
    SEARCHED_ROWS,
    category_doubt,
    has_identifier_name,
    hash_identifiers,
    unit_candidates,
    unnamed_identifier,
)
from bflnode.fl.tables.values.table import Column, Kind

from .arrays import as_array, is_missing, is_pandas
from .own_split import own_split

Units = NDArray[np.uint64]


def find_frame_unit(datasets: Iterable[Any]) -> str:
    """The column or index level that identifies the person in the DataFrames of a program's data; empty if none does.

    Raises:
        DatasetError: the unit is doubtful, as for `find_unit`.
    """
    columns: list[Column] = []
    frames = [frame for data in datasets for frame in _frames(data)]
    for frame in frames:
        named = _named_cells(frame)
        columns += unit_candidates(_column(cells, name) for name, cells in named if has_identifier_name(name))
    found = dict.fromkeys(column.name for column in columns)
    remedy = f'give unit="COLUMN", or unit="{NO_UNIT}" if each row is a different person'
    if len(found) > 1:
        raise DatasetError(f"each of the columns {printable(', '.join(found))} may identify the person: {remedy}")
    if columns and (doubt := category_doubt(columns)):
        raise DatasetError(f"{doubt}: {remedy}")
    for frame in () if columns else frames:
        named = _named_cells(frame.iloc[:SEARCHED_ROWS, :SEARCHED_COLUMNS])
        if evidence := unnamed_identifier([_searched_column(cells, name) for name, cells in named]):
            raise DatasetError(f"{evidence}: {remedy}")
    return next(iter(found), "")


def _named_cells(frame: Any) -> list[tuple[str, Any]]:
    """The index levels and columns that `unit` can name."""
    levels = ((name, frame.index.get_level_values(name)) for name in frame.index.names if isinstance(name, str))
    return [(name, cells) for name, cells in (*levels, *frame.items()) if isinstance(name, str)]


def _searched_column(cells: Any, name: str) -> Column:
    """A Series or an Index as a table's reader would give it."""
    if cells.dtype.kind in "iuf":
        numbers = cells.to_numpy(np.float64, na_value=np.nan)
        return Column(name, Kind.NUMBER, np.where(np.isfinite(numbers), numbers, np.nan))
    if cells.dtype.kind == "M":
        return Column(name, Kind.NUMBER, cells.factorize()[0].astype(np.float64), is_date=True)
    pairs = zip(cells.tolist(), cells.isna().tolist(), strict=True)
    return Column(name, Kind.CATEGORY, texts=np.array([None if gap else str(cell) for cell, gap in pairs], object))


def _frames(data: Any) -> Iterator[Any]:
    """The DataFrames of inputs in (inputs, targets), and in both halves of a split."""
    if halves := own_split(data):
        for half in halves:
            yield from _frames(half)
    elif isinstance(data, tuple) and data and is_pandas(data[0], "DataFrame"):
        yield data[0]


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
    hashes = hash_identifiers(_column(identifiers, unit))
    if missing := np.count_nonzero(hashes == BLANK):
        raise DatasetError(f"{unit!r} is missing for {missing} samples: fill it in, or remove these samples")
    return hashes


def _column(identifiers: Any, name: str) -> Column:
    values = as_array(identifiers)
    if values.ndim == 0 or values.shape[1:] not in ((), (1,)):
        raise DatasetError(f"{name!r} has the shape {values.shape}: give one identifier for each sample")
    texts = ["" if is_missing(cell) else str(cell) for cell in values.reshape(-1).tolist()]
    return Column(name, Kind.CATEGORY, texts=np.array(texts, dtype=object))
