"""Finds opposed updates, such as sign flips, from the sketches of a round's updates. Start at `mark_opposed`.

Once a task converges, honest updates cancel, so an unusual site points against the others for good. A negative cosine
is therefore evidence only while a site is new, or together with a reversal of the site's own direction.
For the same reason, a flipped update looks ordinary after convergence. A further update that is long and strongly
opposed therefore *confirms* an episode, which then lasts until the site turns or clearly agrees with the others.
All arithmetic is on integers, and cosines are in units of 1e-4.
"""

from collections.abc import Sequence
from math import isqrt
from statistics import median_high, median_low

import numpy as np

from bflnode.consensus.chain.screen_records import CONFUSED, COSINE_SCALE, ScreenedUpdate, SiteContext
from bflnode.consensus.codec.frozen import replace

MIN_COMPARED = 3
"""Two other updates are the fewest that can agree with each other."""

NEW_ROUNDS = 2
"""A site is new until this many of its updates have been accepted."""

AGREEING = 1_000
"""The median agreement from which sites have a common direction."""

OPPOSED_TO_ALL, OPPOSED_TO_MOST = -1_000, -4_500
"""Strong opposition: to the closest peers, or in the median over all other sites."""

OPPOSED_AT_FIRST = -1_500
"""Weaker opposition in the median, which counts for a first update that has no similar peer."""

REVERSED, STEADY = -2_500, 2_500
"""Cosines of an update and its site's reference sketch."""

ALIGNED = 2_500
"""An update with this median cosine to the others is not opposed, unless its episode is confirmed."""

CLEARLY_ALIGNED = 4_500
"""The others' median agreement that can confirm an episode, and the median cosine that ends a confirmed one."""

REALIGNED = 1_000
"""The cosine that ends an episode of a site that was accepted before: momentum can reverse an honest site."""

LEARNING = 500
"""The mean cosine of all pairs below which a task counts as converged."""


def cosines(sketches: Sequence[bytes]) -> list[list[int]]:
    """The cosine of each pair of sketches, rounded down; 0 with a zero sketch."""
    packed = np.array([np.frombuffer(sketch, np.uint8) for sketch in sketches], dtype=np.int64)
    values = np.hstack((packed >> 4, packed & 15)) - 8  # the order of the digits changes no inner product
    products = (values @ values.T).tolist()
    return [
        [COSINE_SCALE * product // max(1, isqrt(row[i] * products[j][j])) for j, product in enumerate(row)]
        for i, row in enumerate(products)
    ]


def is_learning(sketches: Sequence[bytes]) -> bool:
    """Whether these updates add up to a common step, instead of cancelling."""
    pairs = [cosine for i, row in enumerate(cosines(sketches)) for cosine in row[:i]] if sketches else []
    return sum(pairs) >= LEARNING * len(pairs)


def mark_opposed(sites: Sequence[SiteContext], tested: Sequence[ScreenedUpdate], updates: int) -> list[ScreenedUpdate]:
    """The tested updates with their verdicts. `updates` also counts the round's updates that are not tested."""
    turns = [_turn(site, update.sketch) for site, update in zip(sites, tested, strict=True)]
    continuing = {index for index, site in enumerate(sites) if _continues(site, turns[index])}
    confirmed = {index for index in continuing if sites[index].is_confirmed}
    beginning = set()
    rows = cosines([update.sketch for update in tested]) if len(sites) >= MIN_COMPARED else []
    for index, row in enumerate(rows):
        site, update = sites[index], tested[index]
        others = [other for other in range(len(sites)) if other != index]
        alignment = median_high(row[other] for other in others)
        peers = [tested[other] for other in others]
        if index in confirmed:
            is_cleared = alignment >= CLEARLY_ALIGNED and update.norm <= update.limit
        else:
            is_cleared = _is_aligned(site, update, alignment, peers)
        if is_cleared:
            continuing.discard(index)
            continue
        usual_agreement = median_low(peer.agreement for peer in peers)
        starts_against = usual_agreement >= AGREEING and _starts_against(site, update, alignment)
        has_reversed = turns[index] <= REVERSED and median_low(turns[other] for other in others) >= STEADY
        if starts_against or (has_reversed and site.accepted_rounds):
            beginning.add(index)
        if alignment <= OPPOSED_TO_MOST and usual_agreement >= CLEARLY_ALIGNED and _is_long(update, peers):
            confirmed.add(index)
    if 3 * len(beginning) >= updates:  # so many are a group with other data, which clustering serves
        beginning.clear()
    # Corrected labels need not turn an update, so their episode is left to the label check.
    confirmed = {index for index in confirmed & continuing if not sites[index].label_report & CONFUSED}
    marked = list(tested)
    for index in beginning | continuing:
        marked[index] = replace(tested[index], is_opposed=True, disagrees=True, is_confirmed=index in confirmed)
    return marked


def _starts_against(site: SiteContext, update: ScreenedUpdate, alignment: int) -> bool:
    """A first update has the stricter test, because an accepted flip would become its site's reference direction."""
    if not site.accepted_rounds and update.agreement < 0 and alignment <= OPPOSED_AT_FIRST:
        return True
    return site.accepted_rounds < NEW_ROUNDS and (update.agreement <= OPPOSED_TO_ALL or alignment <= OPPOSED_TO_MOST)


def _is_aligned(site: SiteContext, update: ScreenedUpdate, alignment: int, others: Sequence[ScreenedUpdate]) -> bool:
    """Agreement alone is not enough, because a flipped update can resemble those of single-class sites."""
    threshold = REALIGNED if site.is_opposed and site.accepted_rounds else ALIGNED
    return alignment >= threshold or (alignment > OPPOSED_TO_MOST and _is_ordinary(update, others))


def _is_ordinary(update: ScreenedUpdate, others: Sequence[ScreenedUpdate]) -> bool:
    """Whether an update has a usual norm and agreement. Under label skew, honest updates are close to orthogonal."""
    agrees = update.agreement > 0 and 3 * update.agreement >= median_low(other.agreement for other in others)
    return agrees and not _is_long(update, others)


def _is_long(update: ScreenedUpdate, others: Sequence[ScreenedUpdate]) -> bool:
    """A flipped update is long, because it also reverses the momentum."""
    return update.norm > 2 * median_high(other.norm for other in others)


def _turn(site: SiteContext, sketch: bytes) -> int:
    return cosines([site.sketch, sketch])[0][1] if site.sketch else 0


def _continues(site: SiteContext, turn: int) -> bool:
    """An opposed site is still against its last accepted update; or, without one, still follows its last update."""
    return site.is_opposed and (turn < 0 if site.accepted_rounds else turn >= STEADY)
