"""Records that two datasets share."""

import numpy as np
import pytest
from numpy.typing import NDArray

from bflnode.fl.data.overlap import fingerprints, merged, shared_records
from bflnode.fl.data.samples import DatasetError, LabelledData
from bflnode.fl.loaders.options import split_off_tests


def patients(seed: int, columns: int = 10, levels: int = 100, rows: int = 300) -> NDArray[np.float32]:
    return np.random.default_rng(seed).integers(levels, size=(rows, 1, 1, columns)).astype(np.float32)


def prints(inputs: NDArray[np.float32], first_unit: int | None = None, key: bytes = b"key") -> bytes:
    rows = np.arange(len(inputs))
    units = None if first_unit is None else (first_unit + rows // 3).astype(np.uint64)
    return fingerprints(split_off_tests(LabelledData(inputs, rows % 2, ("a", "b"), units=units)), key)


@pytest.mark.parametrize("columns", [2, 6, 10, 16, 60])
def test_new_patients_are_not_shared_and_a_copy_is(columns: int) -> None:
    months, known = [patients(seed, columns, levels=2) for seed in range(4)], b""
    for month in months:
        assert shared_records(prints(month), known) == 0
        known = merged(known, prints(month))

    assert shared_records(prints(months[1][::-1]), known) == 300


def test_redundant_columns_do_not_make_chance_matches_count() -> None:
    one, other = (prints(np.tile(patients(seed, 12, levels=2), 10)) for seed in range(2))
    assert shared_records(one, other) == 0


@pytest.mark.parametrize("columns", [8, 16, 60])
def test_a_subset_is_shared(columns: int) -> None:
    whole = patients(0, columns, levels=2)
    assert shared_records(prints(whole[:50]), prints(whole)) == shared_records(prints(whole), prints(whole[:50])) == 50


def test_a_single_distinctive_row_is_shared() -> None:
    assert shared_records(prints(np.concatenate([patients(1), patients(0)[:1]])), prints(patients(0))) == 1


def test_any_unit_identifier_is_shared_and_new_identifiers_do_not_hide_a_copy() -> None:
    known = prints(patients(0), first_unit=0)

    assert shared_records(prints(patients(1), first_unit=99), known) == 1
    assert shared_records(prints(patients(1), first_unit=100), known) == 0
    assert shared_records(prints(patients(0), first_unit=100), known) == 300
    assert shared_records(prints(patients(0), first_unit=0, key=b"other"), known) == 0


def test_a_withdrawal_does_not_store_a_large_table_again() -> None:
    whole = patients(0, rows=1100)
    assert merged(prints(whole[1:]), prints(whole)) == prints(whole)


@pytest.mark.parametrize("size", [3, 100])
def test_truncated_fingerprints_are_refused(size: int) -> None:
    with pytest.raises(DatasetError, match="are damaged: restore"):
        shared_records(prints(patients(0)), prints(patients(0))[:size])
