"""The Gaussian mechanism on the fixed-point grid, and a site's share of it under secure aggregation.

Variances are those of an entry with sensitivity 1, so a release with variance v has the privacy loss mu² = 1 / v.
"""

from math import sqrt

import numpy as np

from bflnode.fl.dp.accounting import noise_from

from .engine import Statistic
from .ring import GRID, OutOfRangeError, Words, encode

MAX_DEVIATION = 2.0**22
"""Larger float64 noise is too coarse for the grid, and would leave the lowest bits of a value unchanged."""


def noisy_words(statistic: Statistic, variance: float, secret: bytes) -> Words:
    """Encode a statistic with noise; with a variance of 0, exactly.

    Values and noise are rounded separately, which is post-processing of the Gaussian mechanism on the rounded values.
    Rounding can widen the difference of two neighbouring vectors by one grid step per entry; the noise covers that.

    Raises:
        OutOfRangeError: the statistic is unbounded, or it or its noise does not fit into the ring.
    """
    if not variance:
        return encode(statistic.values)
    sensitivity = statistic.sensitivity
    if sensitivity is None:
        raise OutOfRangeError("an exact statistic has no sensitivity, so noise cannot protect it")
    is_used = sensitivity > 0
    deviation = sqrt(variance) * (1 + float(np.linalg.norm(1 / (GRID * sensitivity[is_used]))))
    if not deviation * sensitivity.max(initial=0.0) <= MAX_DEVIATION:
        raise OutOfRangeError("the noise is too large to be summed: ask for a larger epsilon or fewer rounds")
    noise = np.rint(noise_from(secret, len(sensitivity)) * sensitivity * (deviation * GRID))
    return encode(np.where(is_used, np.rint(statistic.values * GRID) + noise, 0.0) / GRID, deviation**2)


def variance_share(needed: float, common: float, honest: int, *, relies_on_peers: bool) -> float:
    """The variance that one site adds where noise is shared (distributed DP, Kairouz et al. 2021).

    Args:
        needed: the variance that this site's own guarantee requires in the sum.
        common: the variance that the cohort aims at. Every site adds at least its share, whatever its own policy.
        honest: the cohort's size less the collusion threshold.
        relies_on_peers: whether this site counts the shares of the other honest sites.
    """
    share = common / honest
    return max(share, needed - (honest - 1) * share if relies_on_peers else needed)
