"""Exact Shapley values, against which tests and benchmarks compare the ledger's estimate."""

from collections.abc import Sequence
from math import comb


def exact_values(players: int, worth: Sequence[float]) -> list[float]:
    """Each player's value, given the worth of every coalition by its bit mask."""
    return [
        sum(
            (worth[mask | 1 << player] - worth[mask]) / (players * comb(players - 1, mask.bit_count()))
            for mask in range(1 << players)
            if not mask >> player & 1
        )
        for player in range(players)
    ]
