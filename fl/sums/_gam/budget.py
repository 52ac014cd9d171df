"""The rounds, the privacy budget and the size limits of a `gam` task. Light to import."""

METHOD = "gam"
"""The value of `SumTask.method`."""

DEFAULT_ROUNDS = 10
"""Twenty rounds gain about 0.1 points, because each round's sums then have more noise."""

MIN_ROUNDS = 6
"""One round of counts, three that fit the curves, and at least two that also fit the pairs."""

MAX_ROUNDS = 50
"""Further rounds only divide the same privacy budget more finely."""

FIRST_SHARE = 0.06
"""Round 1's part of the privacy budget. Its counts only shape the basis functions and the starting point."""


def budget_share(number: int, rounds: int) -> float:
    """Round `number`'s part of the task's privacy loss mu². After round 1 it grows linearly, to three times."""
    if number == 1:
        return FIRST_SHARE
    growth = 1 + 2 * (number - 2) / (rounds - 2)
    return (1 - FIRST_SHARE) * growth / (2 * (rounds - 1))
