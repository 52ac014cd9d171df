"""The log-rank test, stratified by site (Mantel, 1966): each site compares the groups within its own risk sets."""

import numpy as np

from bflnode.fl.sums.linalg import SingularError, dot, solve, symmetric, upper
from bflnode.fl.sums.ring import Vector

MIN_VARIANCE = 1e-9
"""A smaller variance is the rounding error of a group that shares no risk set with another."""


def site_sums(times: Vector, events: Vector, groups: Vector, count: int) -> Vector:
    """Observed minus expected events of each group, then the upper triangle of their hypergeometric covariance.

    `groups` holds each row's index below `count`; rows with another value are left out.
    """
    members = [groups == group for group in range(count)]
    moments = np.unique(times[(events == 1) & np.any(members, axis=0)])
    at_risk = np.array([own.sum() - np.searchsorted(np.sort(times[own]), moments) for own in members], np.float64)
    observed = np.array(
        [np.bincount(np.searchsorted(moments, times[own & (events == 1)]), minlength=len(moments)) for own in members]
    )
    rows, deaths = at_risk.sum(axis=0), observed.sum(axis=0)
    shares, weights = at_risk / rows, deaths * (rows - deaths) / np.maximum(1, rows - 1)
    covariance = np.diag(shares @ weights) - (shares * weights) @ shares.T
    return np.concatenate([observed.sum(axis=1) - shares @ deaths, upper(covariance)])


def chi_squared(sums: Vector, count: int) -> list[float]:
    """The statistic and its degrees of freedom from pooled `site_sums`; empty if the groups cannot be compared."""
    scores, covariance = sums[:count], symmetric(sums[count:])
    kept = np.flatnonzero(covariance.diagonal() > MIN_VARIANCE)[1:]
    try:
        solved = solve(covariance[np.ix_(kept, kept)], scores[kept], absolute=MIN_VARIANCE)
    except SingularError:
        return []
    return [dot(scores[kept], solved), len(kept)] if len(kept) else []
