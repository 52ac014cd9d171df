"""Retired names of `bflnode.fl.scoring.model_choice`."""

from collections.abc import Mapping
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.scoring.comparison import NEGLIGIBLE
from bflnode.fl.scoring.model_choice import Errors
from bflnode.fl.scoring.verdict import MIN_STANDARD_ERRORS, MIN_UNITS


def choose_model(errors: Mapping[str, Errors], default: str, units: NDArray[Any] | None = None) -> str:
    """The best of the models that are clearly better than `default`, or else that one.

    Args:
        errors: by model, on the same samples.
        default: a key of `errors`.
        units: each sample's person, if persons have several samples.
    """
    better = [name for name, own in errors.items() if _is_clearly_better(own, errors[default], units)]
    return min(better, key=lambda name: float(errors[name].losses.mean()), default=default)


def _is_clearly_better(model: Errors, default: Errors, units: NDArray[Any] | None) -> bool:
    gains = default.losses - model.losses
    if model.accuracy < default.accuracy or gains.sum() <= NEGLIGIBLE * abs(default.losses.sum()):
        return False
    if units is not None:
        gains = np.bincount(np.unique(units, return_inverse=True)[1], gains).astype(np.float64)
    if len(gains) < MIN_UNITS:
        return False
    standard_error = gains.std(ddof=1) / sqrt(len(gains))
    return bool(gains.mean() > MIN_STANDARD_ERRORS * standard_error)
