"""The one metric of a built-in model that a site reports for model selection, exactly or with bounded sensitivity."""

from math import log

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData

from .evaluation import evaluate_outputs, sample_losses
from .metrics import metrics_of

EXTRA_NATS = 2.0
"""With noise, a row's loss is clipped this far above that of a uniform guess. The noise grows with the bound."""


def exact_metric(name: str, outputs: NDArray[np.float64], test: LabelledData) -> float | None:
    """A metric of a model's outputs; None if it is undefined for this data."""
    return metrics_of(evaluate_outputs(outputs, test)).get(name) if np.isfinite(outputs).all() else None


def metric_bound(name: str, classes: int) -> float:
    """The largest value that one privacy unit adds to `bounded_metric`."""
    return 1.0 if name == "accuracy" else log(max(classes, 1)) + EXTRA_NATS


def bounded_metric(name: str, outputs: NDArray[np.float64], test: LabelledData) -> tuple[int, float]:
    """The number of privacy units, and the mean over them of each unit's accuracy or else clipped loss.

    No value of a row raises an error, which would show that row without noise. The arguments come from
    `analyses.private.predictions`, so that no row changes the output of another.
    """
    if not len(test):
        return 0, 0.0
    logits, bound = np.clip(np.nan_to_num(outputs), -1e30, 1e30), metric_bound(name, outputs.shape[1])
    values = logits.argmax(axis=1) == test.labels if name == "accuracy" else sample_losses(logits, test)
    _, unit = np.unique(np.arange(len(test)) if test.units is None else test.units, return_inverse=True)
    means = np.bincount(unit, np.clip(values.astype(np.float64), 0.0, bound)) / np.bincount(unit)
    return len(means), float(means.mean())
