"""Complementary suppression in tables whose totals are known. Validators run this; all counts are whole."""

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.analyses.limits import MIN_CELL
from bflnode.fl.sums.ring import Vector

Mask = NDArray[np.bool_]


def shown_groups(rows: Vector, evidence: Vector, sites: Vector, *, least: int, min_sites: int) -> Mask:
    """The groups that pass the checks, without the smallest if the total minus them all would not pass.

    Args:
        rows: (groups,), their sizes.
        evidence: (groups,), the counts that must reach `least`.
        sites: (groups,), the sites with rows in each.
        least: the minimum of `evidence`.
        min_sites: the minimum of `sites`.
    """
    is_shown = (evidence >= least) & (sites >= min_sites)
    is_hidden = ~is_shown & (rows > 0)
    is_exposed = is_hidden.any() and (evidence[is_hidden].sum() < least or sites[is_hidden].max() < min_sites)
    if is_exposed and is_shown.any():
        is_shown[np.where(is_shown, rows, np.inf).argmin()] = False
    return is_shown


def hidden_cells(table: Vector) -> Mask:
    """The cells of a two-way table to suppress: a rectangle that covers all small counts.

    It has at least two rows and two columns, and each of them sums to at least `MIN_CELL` within it. By the Fréchet
    bounds, the totals then leave every suppressed cell a range of more than `MIN_CELL` values.
    """
    is_small = (table > 0) & (table < MIN_CELL)
    rows, columns = np.array(is_small.any(axis=1)), np.array(is_small.any(axis=0))
    while is_small.any():
        if (added := _next_row(table, rows, columns)) is not None:
            rows[added] = True
        elif (added := _next_row(table.T, columns, rows)) is not None:
            columns[added] = True
        else:
            break
    block = table[np.ix_(rows, columns)]
    if block.size and (min(block.shape) < 2 or min(block.sum(axis=0).min(), block.sum(axis=1).min()) < MIN_CELL):
        return np.ones(table.shape, np.bool_)
    return np.outer(rows, columns)


def _next_row(table: Vector, rows: Mask, columns: Mask) -> int | None:
    """The smallest other row that adds to a column whose suppressed cells are too few, or sum to too little."""
    is_lacking = columns & ((table[rows].sum(axis=0) < MIN_CELL) | (rows.sum() < 2))
    gains = np.where(rows, 0, table[:, is_lacking].sum(axis=1))
    return int(np.where(gains > 0, gains, np.inf).argmin()) if gains.any() else None
