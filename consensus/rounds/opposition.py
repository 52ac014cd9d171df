"""Finds opposed updates, such as sign flips, from the sketches of a round's updates. Start at `opposed`.

Once a task converges, honest updates cancel, so an unusual site points against the others for good. A negative cosine
is therefore evidence only while a site is new, or together with a reversal of the site's own direction.
All arithmetic is on integers, and cosines are in units of 1e-4.
"""

from collections.abc import Sequence
from math import isqrt
from statistics import median_high, median_low

import numpy as np

from bflnode.consensus.chain.screen_records import COSINE_SCALE, ScreenedUpdate, SiteContext

MIN_COMPARED = 3
"""Two other updates are the fewest that can agree with each other."""

NEW_ROUNDS = 2
"""A site is new until this many of its updates have been accepted."""

AGREEING = 1_000
"""The median agreement from which sites have a common direction."""

OPPOSED_TO_ALL, OPPOSED_TO_MOST = -1_000, -4_500
"""Strong opposition: to the closest peers, or in the median over all other sites."""

REVERSED, STEADY = -2_500, 2_500
"""Cosines of an update and its site's reference sketch."""

ALIGNED = 2_500
"""An update with this median cosine to the others is never opposed."""

REALIGNED = 1_000
"""This one ends an episode of a site that was accepted before: momentum can overshoot, and reverse an honest site."""

LEARNING = 500
"""The mean cosine of all pairs below which a task counts as converged."""


def cosines(sketches: Sequence[bytes]) -> list[list[int]]:
    """The cosine of each pair of sketches, rounded down; 0 with a zero sketch."""
    values = np.array([[int(digit, 16) - 8 for digit in sketch.hex()] for sketch in sketches], dtype=np.int64)
    products = (values @ values.T).tolist()
    return [
        [COSINE_SCALE * product // max(1, isqrt(row[i] * products[j][j])) for j, product in enumerate(row)]
        for i, row in enumerate(products)
    ]


def is_learning(sketches: Sequence[bytes]) -> bool:
    """Whether these updates add up to a common step, instead of cancelling."""
    pairs = [cosine for i, row in enumerate(cosines(sketches)) for cosine in row[:i]] if sketches else []
    return sum(pairs) >= LEARNING * len(pairs)


def opposed(sites: Sequence[SiteContext], tested: Sequence[ScreenedUpdate], updates: int) -> list[bool]:
    """Whether each tested update is opposed. `updates` also counts the round's updates that are not tested."""
    sketches, agreements = [one.sketch for one in tested], [one.agreement for one in tested]
    turns = [_turn(site, sketch) for site, sketch in zip(sites, sketches, strict=True)]
    continuing = [_continues(site, turn) for site, turn in zip(sites, turns, strict=True)]
    if len(sites) < MIN_COMPARED:
        return continuing
    beginning = [False] * len(sites)
    for index, (site, turn, row) in enumerate(zip(sites, turns, cosines(sketches), strict=True)):
        others = [other for other in range(len(sites)) if other != index]
        alignment = median_high(row[other] for other in others)
        is_aligned = alignment >= (REALIGNED if site.is_opposed and site.accepted_rounds else ALIGNED)
        if is_aligned or _is_ordinary(tested[index], [tested[other] for other in others]):
            continuing[index] = False
            continue
        others_agree = median_low(agreements[other] for other in others) >= AGREEING
        is_against = agreements[index] <= OPPOSED_TO_ALL or alignment <= OPPOSED_TO_MOST
        others_are_steady = median_low(turns[other] for other in others) >= STEADY
        has_reversed = site.accepted_rounds > 0 and turn <= REVERSED and others_are_steady
        beginning[index] = has_reversed or (site.accepted_rounds < NEW_ROUNDS and others_agree and is_against)
    if 3 * sum(beginning) >= updates:  # so many are a group with other data, which clustering serves
        return continuing
    return [begins or continues for begins, continues in zip(beginning, continuing, strict=True)]


def _is_ordinary(update: ScreenedUpdate, others: Sequence[ScreenedUpdate]) -> bool:
    """Whether an update has a usual norm and agreement. Under label skew, honest updates are close to orthogonal."""
    agrees = update.agreement > 0 and 3 * update.agreement >= median_low(other.agreement for other in others)
    return agrees and update.norm <= 2 * median_high(other.norm for other in others)


def _turn(site: SiteContext, sketch: bytes) -> int:
    return cosines([site.sketch, sketch])[0][1] if site.sketch else 0


def _continues(site: SiteContext, turn: int) -> bool:
    """An opposed site is still against its last accepted update; or, without one, still follows its last update."""
    return site.is_opposed and (turn < 0 if site.accepted_rounds else turn >= STEADY)
