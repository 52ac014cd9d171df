"""Linkage finds the rows that two generated tables share, and none between samples of one population."""

from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.linkage.table_matching import linked_rows, trace_table
from bflnode.fl.tables.values.table import Column, Kind, Table

POPULATIONS = {
    "measurements": lambda draw, rows: draw.normal(70, 10, (rows, 4)).round(1),
    "whole numbers": lambda draw, rows: draw.normal(70, 5, (rows, 3)).round(),
    "categories": lambda draw, rows: draw.integers(0, 3, (rows, 7)).astype(float),
    "correlated": lambda draw, rows: (draw.normal(70, 10, (rows, 1)) + draw.normal(0, 0.4, (rows, 4))).round(),
}


def trace(values, prefix="x"):
    columns = tuple(Column(f"{prefix}{at}", Kind.NUMBER, numbers=one) for at, one in enumerate(values.T))
    return trace_table(Table(Path(), columns, len(values)))


@pytest.mark.parametrize("population", POPULATIONS)
def test_shared_rows_are_found_and_independent_samples_are_not_linked(population):
    for seed in range(3):
        draw = np.random.default_rng(seed)
        first, second = (POPULATIONS[population](draw, 200) for _ in range(2))
        assert linked_rows(trace(second), trace(first)) == 0
        assert linked_rows(trace(draw.permutation([*first, *second[:20]])), trace(first)) == 200


def test_numbers_are_equal_after_float32_at_every_magnitude():
    values = np.random.default_rng(0).integers(-999_999, 999_999, (500, 4)) * np.array([1e-9, 1e-3, 1.0, 1e6])
    values[:3] = [[0, 0.1, 1000, 1e-5], [np.nan, -0.0, 0.01, 10], [1e-3, 100, 1e5, 0.7]]
    assert linked_rows(trace(values.astype(np.float32).astype(np.float64)), trace(values)) == 500


def test_row_numbers_under_other_names_do_not_link_tables():
    first, second = (np.c_[np.arange(100.0), np.random.default_rng(seed).normal(size=100)] for seed in (0, 1))
    assert linked_rows(trace(second, "y"), trace(first)) == 0
