"""Chooses a site's served model on its test data, and detects a model that is no better than a constant prediction."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import sqrt
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from .comparison import Outputs
from .evaluation import evaluation_of, log_probabilities
from .verdict import MIN_UNITS, NEGLIGIBLE, Measured, compare_with_alone

INFORMATIVE_STANDARD_ERRORS = 1.28
"""The lead over the majority class that shows that a model has learnt something: the 10 % level."""


@dataclass(frozen=True, slots=True)
class Errors:
    """A model's errors on a test set.

    Attributes:
        losses: one per sample. A classifier has Brier scores, which follow the accuracy but vary less.
        accuracy: 0 unless the model is a classifier.
    """

    losses: NDArray[np.float64]
    accuracy: float = 0.0

    @classmethod
    def of(cls, outputs: Outputs, truth: NDArray[Any]) -> Self:
        """From logits and labels, or from the predicted values (samples, 1) and true values of a numeric target."""
        if outputs.shape[1] == 1:
            return cls((outputs[:, 0] - truth) ** 2)
        residuals = np.exp(log_probabilities(outputs))
        residuals[np.arange(len(truth)), truth] -= 1
        return cls((residuals**2).sum(axis=1), float((outputs.argmax(axis=1) == truth).mean()))


def choose_between(default: tuple[str, Measured], rival: tuple[str, Measured], *, is_table: bool) -> str:
    """The name of the default model, unless the rival beats it by the verdict's test at the 20 % level."""
    found = compare_with_alone(default[1], rival[1], model=default[0], round_number=None, is_table=is_table)
    return rival[0] if found is not None and found.favours_local else default[0]


def is_uninformative(outputs: Outputs, truth: NDArray[Any], constant: Sequence[float]) -> bool:
    """Whether a model is no better than a constant prediction by any metric; False if the test set cannot tell.

    Args:
        outputs: as in `Errors.of`.
        truth: as in `Errors.of`.
        constant: the logarithms of the training data's class rates, or the mean of its numeric target.
    """
    if len(truth) < MIN_UNITS or len(np.unique(truth)) < 2:
        return False
    constants = np.tile(np.array(constant, np.float64), (len(truth), 1))
    if Errors.of(outputs, truth).losses.mean() < (1 - NEGLIGIBLE) * Errors.of(constants, truth).losses.mean():
        return False
    if outputs.shape[1] == 1:
        return True
    model, guess = evaluation_of(outputs, truth), evaluation_of(constants, truth)
    majority = float(np.bincount(truth).max()) / len(truth)
    standard_error = sqrt(majority * (1 - majority) / len(truth))
    is_more_accurate = model.accuracy > majority + INFORMATIVE_STANDARD_ERRORS * standard_error
    return not is_more_accurate and model.loss >= (1 - NEGLIGIBLE) * guess.loss
