"""Applies the leverage rule to one site's rows, as a forecast for its owner. Other sites' people may hide these."""

from collections.abc import Collection

import numpy as np

from bflnode.fl.analyses.differencing.leverage import History, Mask
from bflnode.fl.analyses.differencing.overlaps import Overlaps, SiteRows

_ONE_PERSON = 2
"""The minimum cell size at which the rule finds only people who stand entirely alone."""


def isolating_analyses(
    overlaps: Overlaps, sets: Mask, min_cell: int, *, with_levels: bool, skipped: Collection[str] = ()
) -> list[str]:
    """The names of the analyses whose rows differ in only a few from those of the analyses before them.

    Args:
        overlaps: the task's analyses.
        sets: (sets, rows) at this site. Small sets are ignored, since they have warnings of their own.
        min_cell: the fewest rows that a difference of subsets may have.
        with_levels: also find single rows between subsets, levels and intervals.
        skipped: names of analyses that fail anyway.
    """
    analyses = [
        pair for pair in zip(overlaps.analyses, overlaps.spans, strict=True) if pair[0].task.name not in skipped
    ]
    is_large = np.count_nonzero(sets, axis=1) >= min_cell

    def isolating(indices: list[int], threshold: int) -> set[int]:
        site = SiteRows(sets, None, [index for index in indices if is_large[index]], History())
        return set(overlaps.verdict(overlaps.sums(site, ()), site, site.sent, threshold, uses_history=False))

    found = isolating([span[index] for one, span in analyses for index in one.counted], min_cell)
    if with_levels:
        found |= isolating([index for _, span in analyses for index in span], _ONE_PERSON)
    return list(dict.fromkeys(overlaps.analyses[at].task.name for at in sorted(found)))
