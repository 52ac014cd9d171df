"""Linear algebra that gives the same bits on every CPU, for results that validators compare.

Everything here is elementwise + - * / and square roots in a fixed order, which IEEE 754 defines exactly. BLAS, LAPACK
and numpy's reductions choose their order of summation by instruction set.
"""

from math import isqrt
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

Array: TypeAlias = NDArray[np.float64]

RELATIVE_PIVOT = 1e-9
"""A column is collinear if the columns before it explain all but this fraction of its diagonal entry."""

ABSOLUTE_PIVOT = 1e-5
"""Pivots below this can come from rounding the sites' vectors to fixed point."""


class SingularError(ValueError):
    """A matrix is not positive definite; `index` is the first column that depends on the columns before it."""

    def __init__(self, index: int) -> None:
        super().__init__(f"column {index} is a linear combination of the columns before it")
        self.index = index


def upper_length(size: int) -> int:
    """Entries in the upper triangle of a square matrix, diagonal included."""
    return size * (size + 1) // 2


def upper(matrix: Array) -> Array:
    """The upper triangle with the diagonal, row by row."""
    return matrix[np.triu_indices(len(matrix))]


def symmetric(packed: Array) -> Array:
    """The symmetric matrix whose `upper` is `packed`."""
    size = isqrt(2 * len(packed))
    rows, columns = np.triu_indices(size)
    matrix = np.empty((size, size))
    matrix[rows, columns] = matrix[columns, rows] = packed
    return matrix


def ordered_sum(values: Array) -> Array:
    """The sum over the first axis, by repeatedly adding the second half to the first."""
    if not len(values):
        return np.zeros(values.shape[1:])
    while len(values) > 1:
        half = len(values) // 2
        values = np.concatenate([values[:half] + values[half : 2 * half], values[2 * half :]])
    return np.array(values[0])


def dot(left: Array, right: Array) -> float:
    """The sum of the elementwise products of two arrays of one shape."""
    return float(ordered_sum((left * right).ravel()))


def product(matrix: Array, right: Array) -> Array:
    """`matrix @ right`, for a vector or a matrix on the right."""
    if right.ndim == 1:
        return ordered_sum(matrix.T * right[:, None])
    return np.stack([product(matrix, column) for column in right.T], axis=1)


def cholesky(matrix: Array, *, relative: float = RELATIVE_PIVOT, absolute: float = ABSOLUTE_PIVOT) -> Array:
    """The lower triangular L with L L' = `matrix`.

    Raises:
        SingularError: a pivot is at most `relative` times its diagonal entry plus `absolute`, or is not finite.
    """
    factor = np.array(matrix, np.float64)
    with np.errstate(over="ignore", invalid="ignore"):
        for index in range(len(factor)):
            if not factor[index, index] > relative * abs(matrix[index, index]) + absolute:
                raise SingularError(index)
            factor[index:, index] /= np.sqrt(factor[index, index])
            column = factor[index + 1 :, index, None]
            factor[index + 1 :, index + 1 :] -= column * column.T
    return np.tril(factor)


def solve_factored(factor: Array, right: Array) -> Array:
    """Solve L L' x = `right` for the `cholesky` factor L. The result has the shape of `right`, and may overflow."""
    result = np.array(right[:, None] if right.ndim == 1 else right, np.float64)
    with np.errstate(over="ignore", invalid="ignore"):
        for index in range(len(factor)):
            result[index] /= factor[index, index]
            result[index + 1 :] -= factor[index + 1 :, index, None] * result[index]
        for index in reversed(range(len(factor))):
            result[index] /= factor[index, index]
            result[:index] -= factor[index, :index, None] * result[index]
    return result.reshape(right.shape)


def solve(matrix: Array, right: Array, *, relative: float = RELATIVE_PIVOT, absolute: float = ABSOLUTE_PIVOT) -> Array:
    """Solve `matrix @ x = right` for a symmetric positive definite matrix; `right` is (size,) or (size, columns).

    Raises:
        SingularError: see `cholesky`.
    """
    return solve_factored(cholesky(matrix, relative=relative, absolute=absolute), right)
