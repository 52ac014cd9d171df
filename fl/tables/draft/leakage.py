"""Detect target leakage: an input that predicts the target too well to have been known beforehand.

The data cannot tell leakage from an excellent predictor, so the result is a warning and the column stays in the draft.
"""

import re

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Labels
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.translation import NOTHING, Translated
from bflnode.fl.tables.values.cells import name_words

MIN_ERROR_REDUCTION = 0.85
"""Goodman and Kruskal's lambda from which a column nearly determines the target."""

MIN_ERRORS = 10
"""With fewer rows inside or outside a class, a column can separate it by chance."""

MIN_SURPRISE = 30.0
"""A level is suspect if all its rows have one class, and the chance of that is below exp(-30)."""

MIN_RANK_CORRELATION = 0.98
"""From this correlation on, a column is probably a numeric target in another unit, or computed from it."""

_FOLLOW_UP = re.compile(r"(?:fu ?|surv\w* |os |d )?(?:time|days|months)|.*(?:follow ?up|survival|to death|to event).*")
_EVENT = re.compile(r"status|event|death|dead|died|surviv|censor")
_ADVICE = "remove it unless it is known at the time of prediction"


def leakage_warning(found: Translated, labels: Labels, target: str) -> str:
    """Return a warning if the column seems to reveal the target; otherwise an empty string."""
    values, labels = found.values[labels != NOTHING], labels[labels != NOTHING]
    is_numeric, totals = isinstance(found.column, NumberColumn), np.bincount(labels)
    counts = _contingency(np.isnan(values) if is_numeric else np.nan_to_num(values + 1), labels)
    # With more than two classes, a column may reveal only one of them.
    for label in range(len(totals)) if len(totals) > 2 else [0]:
        baseline = min(totals[label], len(labels) - totals[label])
        errors = np.minimum(counts[:, label], counts.sum(axis=1) - counts[:, label]).sum()
        if is_numeric:
            errors = min(errors, _threshold_errors(values, labels == label))
        if baseline >= MIN_ERRORS and errors <= (1 - MIN_ERROR_REDUCTION) * baseline:
            return f"possible target leakage, since it nearly determines a class of {target}: {_ADVICE}"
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


def numeric_leakage_warning(found: Translated, target: Translated) -> str:
    """As `leakage_warning`, for a numeric target."""
    is_known = ~np.isnan(found.values) & ~np.isnan(target.values)
    ranks = [np.searchsorted(np.sort(values), values) for values in (found.values[is_known], target.values[is_known])]
    if min(map(np.count_nonzero, ranks)) < MIN_ERRORS or abs(np.corrcoef(ranks).flat[1]) < MIN_RANK_CORRELATION:
        return ""
    return f"possible target leakage, since it nearly determines {target.column.name}: {_ADVICE}"


def _contingency(values: NDArray[np.generic], labels: Labels) -> NDArray[np.int64]:
    """Count rows by (distinct value in ascending order, class); the values are small whole numbers from 0."""
    groups, classes = values.astype(np.intp), int(labels.max()) + 1
    counts = np.bincount(groups * classes + labels, minlength=(groups.max() + 1) * classes).reshape(-1, classes)
    return counts.compress(counts.any(axis=1), axis=0)


def _threshold_errors(values: NDArray[np.float64], is_member: NDArray[np.bool_]) -> int:
    """Count the errors of the best threshold for one class; missing values form a group of their own."""
    is_known = ~np.isnan(values)
    members, missing = is_member[is_known], is_member[~is_known]
    thresholds, rows = np.unique(values[is_known], return_counts=True)
    members_below = np.sort(values.compress(is_known & is_member)).searchsorted(thresholds, side="right")
    surplus = 2 * members_below - rows.cumsum()
    errors = members.sum() - np.append(surplus, 0)
    return int(np.minimum(errors, len(members) - errors).min() + min(missing.sum(), (~missing).sum()))
