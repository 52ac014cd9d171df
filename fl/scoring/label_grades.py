"""The label check's statistics in tasks of edition 7. Later tasks use `label_significance`."""

import numpy as np
from numpy.typing import NDArray

from .label_check import LabelCheck, disjoint_pairs, rank_pairs

MIN_PRECISION = 200
"""The inverse variance that the mean AUC needs unless classes are confused: a standard error of 0.07."""

CLEAR_Z = 3
"""A less precise mean AUC counts from this z-score. With two classes, many sites have few samples of one."""

BACKWARDS_AUC, BACKWARDS_Z = 0.25, -4
"""A pair is ranked backwards below both. By chance, one pair in 30,000 has such a z-score."""


def rank_classes(logits: NDArray[np.float64], labels: NDArray[np.int64]) -> LabelCheck:
    """The result for the finite logits (samples, classes) of the `checked_samples`."""
    pairs = rank_pairs(logits, labels)
    if not pairs:
        return LabelCheck()
    backwards = [(one.z_score, one.classes) for one in pairs if one.auc < BACKWARDS_AUC and one.z_score < BACKWARDS_Z]
    precisions = [pair.precision for pair in pairs]
    mean = float(np.average([pair.auc for pair in pairs], weights=precisions))
    is_clear = (mean - 0.5) * sum(precisions) ** 0.5 >= CLEAR_Z
    if sum(precisions) < MIN_PRECISION and not (backwards or is_clear):
        return LabelCheck()
    return LabelCheck(mean, disjoint_pairs([pair for _, pair in sorted(backwards)]))
