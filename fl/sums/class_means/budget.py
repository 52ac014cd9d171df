"""The rounds of a task on class means, and their parts of its privacy budget. Light to import."""

SHARES = (0.05, 0.9, 0.05)
"""Shares of the privacy loss mu² for the centre, the class sums (which alone rank the classes) and the calibration."""

ROUNDS = len(SHARES)


def budget_share(number: int) -> float:
    """Round `number`'s part of the task's privacy loss; 0 for a round that the task cannot have."""
    return SHARES[number - 1] if 1 <= number <= ROUNDS else 0.0
