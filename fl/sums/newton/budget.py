"""The allocation of a Newton task's privacy budget to its rounds. This is cheap to import, and needs no schema."""

FIRST_SHARE = 0.1
"""The first round's part of the privacy budget. Its sums set the starting point, and are not averaged."""


def budget_share(number: int, rounds: int) -> float:
    """Round `number`'s part of the task's privacy loss mu². After round 1 it grows linearly, to about double."""
    later = rounds - 1
    if later < 1:
        return 1.0
    first = max(FIRST_SHARE, 1 / (2 * later + 1))
    return first if number == 1 else (1 - first) * (later + number - 2) / (later * (3 * later - 1) / 2)
