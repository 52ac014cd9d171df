"""Deterministic linear algebra against numpy's."""

import numpy as np
import pytest

from bflnode.fl.sums.linalg import SingularError, product, solve, symmetric, upper


@pytest.mark.parametrize("shape", [(1,), (7,), (12, 3)])
def test_results_agree_with_numpy(shape):
    generator = np.random.default_rng(0)
    rows, right = generator.normal(size=(30, shape[0])), generator.normal(size=shape)
    matrix = rows.T @ rows
    assert solve(symmetric(upper(matrix)), right) == pytest.approx(np.linalg.solve(matrix, right))
    assert product(rows, right) == pytest.approx(rows @ right)


def test_the_first_collinear_column_is_named():
    rows = np.random.default_rng(0).normal(size=(30, 4))
    rows[:, 2] = rows[:, 0] - rows[:, 1]
    with pytest.raises(SingularError) as raised:
        solve(rows.T @ rows, np.ones(4))
    assert raised.value.index == 2
