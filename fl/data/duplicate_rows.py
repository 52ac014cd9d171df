"""Detects copied rows in a table. A test row with a copy among the training rows rewards memorisation.

Equal rows are normal in a table of a few categories. A row counts as copied only if chance explains its equal neither
with independent columns, nor from the rows that differ from it in one column, which allows for dependent columns.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from .samples import LabelledData, read_npz

MAX_EXPECTED = 0.05
"""Chance explains a repeat if a row is expected to have more equal rows than this."""

MIN_SHARE = 0.15
"""The proportion of copied rows that is reported. Sound public tables often have up to a tenth."""

MIN_RECORDS = 10
"""Fewer distinct copied rows are usually special cases, such as rows that are empty or all zero."""

Keys = NDArray[np.uint64]


@dataclass(frozen=True, slots=True)
class Repeats:
    """A table's number of rows, of rows that equal another one, and of the distinct rows among those."""

    rows: int
    repeated: int
    records: int


def repeats_warning(data: LabelledData) -> str:
    """The finding about an imported table, with its effect and the remedy; empty if there is none."""
    if data.exact is None or (found := find_repeats(data.exact, data.units)) is None:
        return ""
    return (
        f"{found.repeated:,} of {found.rows:,} rows are repeats of {found.records:,} distinct rows, far more than "
        "their values explain. Test rows then have copies in the training data, so test scores can be too good, and "
        "get no verdict. Remove the copies, or give --unit a column that identifies the person"
    )


def find_repeats(values: NDArray[np.float64], units: Keys | None = None) -> Repeats | None:
    """A table's repeated rows if many of them are copies; otherwise None.

    Args:
        values: (rows, columns), with the target; NaN is a missing value.
        units: each row's person. Equal rows of one person count once, since they are on one side of the split.
    """
    return find_pooled_repeats([(values, units)])[0]


def find_pooled_repeats(sites: Sequence[tuple[NDArray[np.float64], Keys | None]]) -> list[Repeats | None]:
    """`find_repeats` for each site, where a row's copy may be at any site. Takes a few sorts per column at most."""
    tables = [_once_per_person(values, units) for values, units in sites]
    bounds = np.cumsum([len(one) for one in tables])[:-1]
    keys = np.concatenate([row_keys(one) for one in tables])
    equals = _group_sizes(keys)
    parts = np.split(np.arange(len(keys)), bounds)
    if not any(_are_many(keys[rows], equals[rows] > 1) for rows in (np.arange(len(keys)), *parts)):
        return [None] * len(sites)
    is_copied = (equals > 1) & (_expected_equals(tables, keys, equals) < MAX_EXPECTED)
    is_widespread, found = _are_many(keys, is_copied), list[Repeats | None]()
    for rows, (values, _) in zip(parts, sites, strict=True):
        repeated = keys[rows][equals[rows] > 1]
        is_affected = is_copied[rows].any() if is_widespread else _are_many(keys[rows], is_copied[rows])
        found.append(Repeats(len(values), len(repeated), len(np.unique(repeated))) if is_affected else None)
    return found


def stored_values(path: Path) -> tuple[NDArray[np.float64], Keys | None] | None:
    """A stored table's values and persons, without its larger inputs; None for other data."""
    values, units = ("exact_train", "exact_test"), ("units_train", "units_test")
    arrays = read_npz(path, (*values, *units), is_mapped=True) if path.is_file() else {}
    if not arrays.keys() >= set(values):
        return None
    persons = np.concatenate([arrays[key] for key in units]) if arrays.keys() >= set(units) else None
    return np.concatenate([arrays[key] for key in values]), persons


def _are_many(keys: Keys, is_chosen: NDArray[np.bool_]) -> bool:
    return bool(is_chosen.sum() >= MIN_SHARE * len(keys)) and len(np.unique(keys[is_chosen])) >= MIN_RECORDS


def _expected_equals(
    tables: Sequence[NDArray[np.float64]], keys: Keys, equals: NDArray[np.intp]
) -> NDArray[np.float64]:
    """The larger of two estimates of how many rows equal each row by chance."""
    independent, from_neighbours = np.full(len(keys), float(len(keys))), np.zeros(len(keys))
    for column in range(tables[0].shape[1]):
        cells = np.concatenate([_cell_keys(one, column) for one in tables])
        frequency = _group_sizes(cells) / len(keys)
        independent *= frequency
        neighbours = _group_sizes(keys - cells) - equals
        np.maximum(from_neighbours, neighbours * (frequency - equals / len(keys)), out=from_neighbours)
    expected: NDArray[np.float64] = np.maximum(independent, from_neighbours)
    return expected


def _once_per_person(values: NDArray[np.float64], units: Keys | None) -> NDArray[np.float64]:
    if units is None:
        return values
    first = np.unique(row_keys(values) + units, return_index=True)[1]
    return values if len(first) == len(values) else values[first]


def _group_sizes(keys: Keys) -> NDArray[np.intp]:
    _, places, counts = np.unique(keys, return_inverse=True, return_counts=True)
    return counts[places]


def row_keys(values: NDArray[np.float64]) -> Keys:
    """The sum of the cells' hashes, so that a subtraction leaves a column out."""
    keys = np.zeros(len(values), np.uint64)
    for column in range(values.shape[1]):
        keys += _cell_keys(values, column)
    return keys


def _cell_keys(values: NDArray[np.float64], column: int) -> Keys:
    """Hash a column's values with SplitMix64's finaliser. All NaNs are equal, and so are both zeros."""
    cells = values[:, column] + 0.0
    cells[np.isnan(cells)] = np.nan
    keys: Keys = cells.view(np.uint64) + np.uint64((column + 1) * 0x9E3779B97F4A7C15 % 2**64)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB), (31, 1)):
        keys ^= keys >> np.uint64(shift)
        keys *= np.uint64(factor)
    return keys
