"""Detect target leakage: an input that predicts the target too well to have been known beforehand.

The data cannot tell leakage from an excellent predictor, so the result is a warning and the column stays in the draft.
"""

import re

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.samples import Labels

from .cells import name_words
from .columns import NumberColumn
from .translation import NOTHING, Translated

MIN_ERROR_REDUCTION = 0.85
"""Goodman and Kruskal's lambda from which a column nearly determines the target."""

MIN_ERRORS = 10
"""With fewer rows outside the largest class, a column can separate the classes by chance."""

MIN_SURPRISE = 30.0
"""A level is suspect if all its rows have one class, and the chance of that is below exp(-30)."""

_FOLLOW_UP = re.compile(r"(?:fu ?|surv\w* |os |d )?(?:time|days|months)|.*(?:follow ?up|survival|to death|to event).*")
_EVENT = re.compile(r"status|event|death|dead|died|surviv|censor")
_ADVICE = "remove it unless it is known at the time of prediction"


def leakage_warning(found: Translated, labels: Labels, target: str) -> str:
    """Return a warning if the column seems to reveal the target; otherwise an empty string."""
    values, labels = found.values[labels != NOTHING], labels[labels != NOTHING]
    is_numeric, totals = isinstance(found.column, NumberColumn), np.bincount(labels)
    errors = len(labels) - totals.max()
    groups = np.isnan(values) if is_numeric else np.nan_to_num(values + 1)
    counts = _contingency(groups, labels)
    correct = counts.max(axis=1).sum()
    if is_numeric:
        correct = max(correct, _correct_by_thresholds(values, labels))
    if errors >= MIN_ERRORS and correct - totals.max() >= MIN_ERROR_REDUCTION * errors:
        return f"possible target leakage, since it nearly determines {target}: {_ADVICE}"
    pure = counts[counts.max(axis=1) == counts.sum(axis=1)]
    if (pure.sum(axis=1) * np.log(len(labels) / totals[pure.argmax(axis=1)]) >= MIN_SURPRISE).any():
        cause = "its presence or absence" if is_numeric else "one of its values"
        return f"possible target leakage, since {cause} always goes with one class: {_ADVICE}"
    if (
        is_numeric
        and _EVENT.search(target.casefold())
        and _FOLLOW_UP.fullmatch(" ".join(name_words(found.column.name)))
    ):
        return f"possible target leakage, since it looks like a follow-up time: {_ADVICE}"
    return ""


def _contingency(values: NDArray[np.generic], labels: Labels) -> NDArray[np.int64]:
    """Count rows by (distinct value in ascending order, class)."""
    groups, classes = np.unique(values, return_inverse=True)[1], int(labels.max()) + 1
    return np.bincount(groups * classes + labels, minlength=(groups.max() + 1) * classes).reshape(-1, classes)


def _correct_by_thresholds(values: NDArray[np.float64], labels: Labels) -> int:
    """Count the rows that the best rule with one interval per class gets right, with classes in order of mean rank."""
    is_known = ~np.isnan(values)
    if not is_known.any():
        return 0
    counts = _contingency(values[is_known], labels[is_known])
    ranks = np.arange(len(counts)) @ counts / counts.sum(axis=0).clip(1)
    best = np.zeros(len(counts) + 1, np.int64)
    for label in np.argsort(ranks):
        below = np.concatenate([[0], counts[:, label].cumsum()])
        best = below + np.maximum.accumulate(best - below)
    return int(best[-1] + np.bincount(labels[~is_known], minlength=1).max())
