"""The validators' half of the proportional-hazards test and the concordance, in exactly rounded operations."""

from collections.abc import Iterable, Sequence

import numpy as np

from bflnode.fl.analyses.design import Term
from bflnode.fl.analyses.layout import Parts, Sums
from bflnode.fl.sums.linalg import RELATIVE_PIVOT, SingularError, cholesky, dot, product, solve
from bflnode.fl.sums.ring import Vector

from .solvers import pooled_matrix


def term_groups(fitted: Sequence[Term]) -> dict[str, list[int]]:
    """For each term of the formula, the positions of its coefficients."""
    groups: dict[str, list[int]] = {}
    for position, term in enumerate(fitted):
        if term.position is not None:
            groups.setdefault(term.group, []).append(position)
    return groups


def cox_diagnostics(sums: Sums, covariance: Vector, to_original: Vector, groups: Iterable[list[int]]) -> Parts:
    """`concordance`, and `hazards_tests`: the score statistic of each group of coefficients, then of all.

    The tests are left out if an event is at time 0, or if the event times cannot show a trend.

    Args:
        sums: of a round at the estimates.
        covariance: the inverse information matrix of the centred and scaled columns.
        to_original: the matrix that converts their coefficients. The test of a main effect that has interactions
            depends on the centring, and refers to the original columns.
        groups: positions among the coefficients.
    """
    (concordant, pairs), size = sums["pairs"].tolist(), len(covariance)
    parts: Parts = {"concordance": concordant / pairs} if pairs > 0 else {}
    if sums["events_at_zero"][0]:
        return parts
    first, second = (pooled_matrix(sums["time_information"][index::2], size) for index in (0, 1))
    projection = product(first, covariance)
    score = sums["time_score"][:size] - product(projection, sums["gradient"][:size])
    information, directions = second - product(projection, first), _inverse(to_original)
    try:
        cholesky(information - np.diag(RELATIVE_PIVOT * second.diagonal()), absolute=0)
        moved, statistics = product(information, directions), []
        for group in groups:
            own = directions[:, group].T
            statistics.append(_score_statistic(product(own, score), product(own, moved[:, group])))
        return parts | {"hazards_tests": [*statistics, _score_statistic(score, information)]}
    except SingularError:
        return parts


def _score_statistic(score: Vector, information: Vector) -> float:
    return dot(score, solve(information, score, relative=1e-13, absolute=0))


def _inverse(matrix: Vector) -> Vector:
    """Gauss-Jordan elimination with partial pivoting."""
    size = len(matrix)
    rows = np.hstack([matrix, np.eye(size)])
    for index in range(size):
        pivot = index + int(np.abs(rows[index:, index]).argmax())
        rows[[index, pivot]] = rows[[pivot, index]]
        rows[index] /= rows[index, index]
        others = [other for other in np.flatnonzero(rows[:, index]) if other != index]
        rows[others] -= rows[others, index, None] * rows[index]
    return rows[:, size:]
