"""Where the numbers of a column lie and how far they spread, by quantiles: wrong values among them change little."""

import numpy as np
from numpy.typing import NDArray

STRAY_SPREADS = 4
"""So many spreads below the centre, a 0 is no usual value."""

_NORMAL_SPREADS = ((0.75, 1.349), (0.9, 2.563), (0.99, 4.653))
"""Upper quantiles, and how many deviations of a normal distribution lie between each and its counterpart below."""


def centre_and_spread(numbers: NDArray[np.float64]) -> tuple[float, float]:
    """The median and a deviation, as they are; few wrong values don't change them.

    Args:
        numbers: one or more, without gaps.

    Returns:
        The spread is 0 only where all numbers are alike.
    """
    ordered = np.sort(numbers)  # faster than the selection in `np.quantile`
    median = float(np.median(ordered[(len(ordered) - 1) // 2 : len(ordered) // 2 + 1]))
    for upper, deviations in _NORMAL_SPREADS:
        low, high = _quantile(ordered, 1 - upper), _quantile(ordered, upper)
        if high > low:
            return median, (high - low) / deviations
    return median, float(np.std(numbers))


def _quantile(ordered: NDArray[np.float64], share: float) -> float:
    position = (len(ordered) - 1) * share
    below = int(position)
    return float(np.quantile(ordered[below : below + 2], position - below))


def stray_zeros(numbers: NDArray[np.float64]) -> int:
    """How many zeros stand so far below all other numbers that they seem to mean "not measured"."""
    others = numbers[numbers != 0]
    zeros = len(numbers) - len(others)
    if not zeros or not len(others) or others.min() < 0:
        return 0
    centre, spread = centre_and_spread(others)
    return zeros if 0 < STRAY_SPREADS * spread < centre else 0


def is_zero_isolated(numbers: NDArray[np.float64], centre: float) -> bool:
    """Whether no other value comes near 0, which is then not the end of a real tail."""
    return bool(((numbers == 0) | (numbers > centre / STRAY_SPREADS)).all())
