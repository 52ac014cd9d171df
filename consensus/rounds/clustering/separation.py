"""Finds groups of sites by a scale-free test on their mean similarities. Start at `find_groups`.

The gap between groups is 0.3 on digits, but 0.05 on photographs, where label skew alone gives more. So a gap is judged
against the spread of the similarities that the groups leave unexplained, as in an analysis of variance. This is a
consensus rule, so all arithmetic is in integers. Similarities and gaps are in units of 1e-4.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations, combinations_with_replacement

import numpy as np

from .spectral import SIMILARITY_ONE, Integers, members_by_label, spectral_partitions, upper_triangle

MIN_RATIO = 4
"""The separation that creates a further group, in standard deviations of the residual similarities."""

MIN_GAP = 300
"""The least separation of any groups. Below it, sites are alike for all purposes, however regular the difference."""

MIN_LEVELLED_SITES = 6
"""With fewer sites, removing their levels would leave too little from which to estimate the spread."""

MAX_TRIED_SITES = 5
"""Up to this many sites, all possible groups are a pair and the rest. Trying those is faster than clustering."""

Groups = Sequence[Sequence[int]]


def find_groups(means: Integers, earlier_count: int, max_count: int) -> list[list[int]]:
    """The spectral partition into the most groups that are significantly separated; else one group.

    Args:
        means: the sites' mean similarities.
        earlier_count: the last round's number of groups. That many need only `MIN_GAP`, because a merge discards what
            the groups have learned apart.
        max_count: the upper bound.
    """
    count = len(means)
    matrix = _without_levels(means) if count >= MIN_LEVELLED_SITES else means

    def are_separated(groups: Groups) -> bool:
        gap = separation(matrix, groups)
        return gap >= MIN_GAP and (len(groups) <= earlier_count or _is_significant(matrix, groups, gap))

    # Both conditions only save the spectral clustering where none of its partitions could be accepted.
    if pair_range(matrix) >= MIN_GAP and (count > MAX_TRIED_SITES or any(map(are_separated, _pair_splits(count)))):
        for labels in spectral_partitions(matrix, min(max_count, count // 2)):
            groups = members_by_label(labels, range(count))
            if are_separated(groups):
                return groups
    return [list(range(count))]


def _pair_splits(count: int) -> Iterator[Groups]:
    """The partitions into a pair and the rest."""
    for pair in combinations(range(count), 2):
        if count != 4 or 0 in pair:  # of two pairs, either is the other's rest
            yield pair, [site for site in range(count) if site not in pair]


def pair_range(matrix: Integers) -> int:
    """The highest similarity of two sites less the lowest. No separation exceeds it, also when means round down."""
    pairs = matrix[upper_triangle(len(matrix))]
    return int(pairs.max() - pairs.min()) if pairs.size else 0


def _without_levels(means: Integers) -> Integers:
    """The similarities less each site's least-squares effect: a small site resembles everybody less."""
    count = len(means)
    totals = means.sum(axis=1)
    effects = (count * totals - totals.sum()) // (count * (count - 2))
    levelled: Integers = np.clip(means - np.add.outer(effects, effects), -SIMILARITY_ONE, SIMILARITY_ONE)
    np.fill_diagonal(levelled, SIMILARITY_ONE)
    return levelled


def _is_significant(matrix: Integers, groups: Groups, gap: int) -> bool:
    """Each group, and each pair of groups, has its own mean: some groups are more alike than others."""
    squares = freedom = 0
    for first, second in combinations_with_replacement(groups, 2):
        block = _block(matrix, first, second)
        values = block[upper_triangle(len(first))] if first is second else block
        squares += int((values * values).sum()) - int(values.sum()) ** 2 // values.size
        freedom += values.size - 1
    if len(matrix) >= MIN_LEVELLED_SITES:
        freedom -= len(matrix) - len(groups)
    return gap**2 * freedom >= MIN_RATIO**2 * squares


def separation(means: Integers, groups: Groups) -> int:
    """The separation of the two closest groups. A single site is no group."""
    if len(groups) == 1 or any(len(group) == 1 for group in groups):
        return 0
    return min(_pair_separation(means, first, second) for first, second in combinations(groups, 2))


def _pair_separation(means: Integers, first: Sequence[int], second: Sequence[int]) -> int:
    """The mean lead of the similarity within each group over that between them, but at most twice the smaller lead.

    The cap keeps sizes from forming groups: small sites resemble large ones more than each other.
    """
    between = mean_between(means, first, second)
    leads = [_mean_within(means, group) - between for group in (first, second)]
    return min(sum(leads) // 2, 2 * min(leads))


def _mean_within(means: Integers, group: Sequence[int]) -> int:
    size = len(group)
    return (int(_block(means, group, group).sum()) - size * SIMILARITY_ONE) // (size * (size - 1))


def mean_between(means: Integers, first: Sequence[int], second: Sequence[int]) -> int:
    """The mean similarity of the sites of two disjoint groups."""
    return int(_block(means, first, second).sum()) // (len(first) * len(second))


def _block(matrix: Integers, rows: Sequence[int], columns: Sequence[int]) -> Integers:
    """The submatrix, as `np.ix_` selects it, in a quarter of the time."""
    return matrix.take(rows, axis=0).take(columns, axis=1)
