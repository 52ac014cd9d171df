"""Tests whether a model's mean prediction misses the mean of a numeric outcome on a site's test rows."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .verdict import standard_error

STANDARD_ERRORS = 2.58
"""A two-sided test at the 1 % level, because every site of a task runs it."""

TOLERANCE = 0.1
"""A smaller difference, relative to the larger mean, is not reported: with many rows, any difference is significant."""


@dataclass(frozen=True, slots=True)
class MeanCheck:
    """The mean prediction, the mean outcome, and whether they differ significantly and by more than `TOLERANCE`."""

    predicted: float
    observed: float
    samples: int
    is_missed: bool


def differs_notably(predicted: float, observed: float) -> bool:
    """Whether two means differ by more than `TOLERANCE`."""
    return abs(predicted - observed) > TOLERANCE * max(abs(predicted), abs(observed))


def check_mean(
    predictions: NDArray[np.float64], targets: NDArray[Any], training_targets: NDArray[Any], units: NDArray[Any] | None
) -> MeanCheck:
    """A z-test of the test rows' mean residual. `units` has each test row's person, if persons have several rows."""
    predicted, observed = float(predictions.mean()), float(targets.mean(dtype=np.float64))
    error = standard_error(targets - predictions, units)
    spread = float(targets.std(dtype=np.float64))
    if error is None or not spread:
        return MeanCheck(predicted, observed, len(targets), is_missed=False)
    if (targets.min() >= 0 or targets.max() <= 0) and predicted / observed > 1:
        # Test rows that lack the rare large amounts understate the standard error along with the mean.
        error *= max(predicted / observed, float(training_targets.std(dtype=np.float64)) / spread)
    is_missed = abs(predicted - observed) > STANDARD_ERRORS * error and differs_notably(predicted, observed)
    return MeanCheck(predicted, observed, len(targets), is_missed)
