import numpy as np
import pytest

from bflnode.fl.data.duplicate_rows import Repeats, find_pooled_repeats, find_repeats


def measurements(rows, seed=0):
    random = np.random.default_rng(seed)
    return np.c_[random.normal(50, 10, (rows, 4)).round(), random.integers(2, size=rows)]


def test_copies_are_found_whatever_the_sign_of_their_zeros_and_missing_values():
    values = measurements(150)
    table = np.r_[np.c_[values, [[np.nan, 0.0]] * 150], np.c_[values, [[-np.nan, -0.0]] * 150]]
    assert find_repeats(table) == Repeats(rows=300, repeated=300, records=150)


@pytest.mark.parametrize(("copies", "expected"), [(20, None), (100, Repeats(1100, 200, 100))])
def test_only_many_copies_are_reported(copies, expected):
    values = measurements(1000)
    assert find_repeats(np.r_[values, values[:copies]]) == expected


@pytest.mark.parametrize("columns", [2, 4, 6, 8])
def test_categories_repeat_by_nature(columns):
    assert find_repeats(np.random.default_rng(0).integers(3, size=(2000, columns)).astype(float)) is None


def test_dependent_columns_explain_their_repeats():
    random = np.random.default_rng(0)
    schools = measurements(40)[random.integers(40, size=1000)]
    assert find_repeats(np.c_[schools, random.integers(2, size=1000)]) is None


def test_empty_rows_are_no_copies():
    assert find_repeats(np.r_[measurements(300), np.full((56, 5), np.nan)]) is None


def test_equal_rows_count_only_between_persons():
    values, rows = np.tile(measurements(100), (3, 1)), np.arange(300, dtype=np.uint64)
    assert (find_repeats(values, rows % 100), find_repeats(values, rows)) == (None, Repeats(300, 300, 100))


def test_a_small_site_that_copies_a_large_one_is_found():
    large = measurements(2000)
    sites = [(values, None) for values in (large, large[:50], measurements(100, 1))]
    assert find_pooled_repeats(sites) == [None, Repeats(50, 50, 50), None]
