"""The statistics of the label check: how well the other sites' joint model ranks a site's classes. No torch.

Each pair of classes gets the AUC of the difference of its two logits. That ignores class proportions and constant
offsets of the logits, so label skew and mild feature shift do not look like wrong labels.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import combinations

import numpy as np
from numpy.typing import NDArray

MAX_SAMPLES, MAX_CLASSES, MAX_PER_CLASS = 2000, 100, 200
"""Bounds on the cost. They leave each class 20 samples, which suffice to find a swap."""

MIN_SAMPLES, MIN_PER_CLASS = 50, 5
"""With fewer samples, a result would be noise, and would say much about each of them."""

MIN_PRECISION = 200
"""The inverse variance that the mean AUC needs unless classes are confused: a standard error of 0.07."""

CLEAR_Z = 3
"""A less precise mean AUC counts from this z-score. With two classes, many sites have few samples of one."""

BACKWARDS_AUC, BACKWARDS_Z = 0.25, -4
"""A pair is ranked backwards below both. By chance, one pair in 30,000 has such a z-score."""

MAX_NAMED_PAIRS = 5
"""Another class order can confuse many pairs, and a few examples show it."""


@dataclass(frozen=True, slots=True)
class LabelCheck:
    """The result at one site.

    Attributes:
        auc: the mean over the pairs of classes, weighted by precision; None if the site has too few samples.
        confused: disjoint pairs of classes that are ranked backwards, the clearest first. They stay at the site.
    """

    auc: float | None = None
    confused: tuple[tuple[int, int], ...] = ()


def checked_samples(labels: NDArray[np.int64], known: Collection[int]) -> NDArray[np.int64]:
    """The indices of evenly spaced samples of the largest classes that are `known` to others; none if too few."""
    counts = np.bincount(labels)
    usable = [one for one in np.argsort(-counts, kind="stable") if counts[one] >= MIN_PER_CLASS and one in known]
    classes = usable[:MAX_CLASSES]
    if len(classes) < 2 or counts[classes].sum() < MIN_SAMPLES:
        return np.empty(0, np.int64)
    limit = min(MAX_PER_CLASS, MAX_SAMPLES // len(classes))
    chosen = []
    for one in classes:
        size = min(limit, counts[one])
        chosen.append(np.flatnonzero(labels == one)[np.arange(size) * counts[one] // size])
    return np.sort(np.concatenate(chosen))


def rank_classes(logits: NDArray[np.float64], labels: NDArray[np.int64]) -> LabelCheck:
    """The result for the finite logits (samples, classes) of the `checked_samples`."""
    rows = {int(one): logits[labels == one] for one in np.unique(labels)}
    aucs, precisions, backwards = [], [], []
    for first, second in combinations(rows, 2):
        positive, negative = (rows[one][:, first] - rows[one][:, second] for one in (first, second))
        auc = (1 + np.sign(positive[:, None] - negative).mean()) / 2
        precision = 12 * len(positive) * len(negative) / (len(positive) + len(negative) + 1)  # Mann-Whitney's
        z_score = (auc - 0.5) * precision**0.5
        aucs.append(auc)
        precisions.append(precision)
        if auc < BACKWARDS_AUC and z_score < BACKWARDS_Z:
            backwards.append((z_score, (first, second)))
    if not aucs:
        return LabelCheck()
    mean = float(np.average(aucs, weights=precisions))
    is_clear = (mean - 0.5) * sum(precisions) ** 0.5 >= CLEAR_Z
    if sum(precisions) < MIN_PRECISION and not (backwards or is_clear):
        return LabelCheck()
    return LabelCheck(mean, _disjoint([pair for _, pair in sorted(backwards)]))


def _disjoint(pairs: Sequence[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Each class only in its first pair: a swapped class is often also ranked backwards against correct ones."""
    kept: list[tuple[int, int]] = []
    for pair in pairs:
        if all(set(pair).isdisjoint(other) for other in kept):
            kept.append(pair)
    return tuple(kept)


def confusion_text(confused: Sequence[tuple[int, int]], names: Sequence[str]) -> str:
    """The confused classes by name, or by number where `names` lacks one."""
    pairs = [
        " with ".join(repr(names[one]) if one < len(names) else f"class {one}" for one in pair)
        for pair in confused[:MAX_NAMED_PAIRS]
    ]
    rest = f" ({len(confused)} pairs in all)" if len(confused) > len(pairs) else ""
    return f"the other sites' joint model confuses this site's {', '.join(pairs)}{rest}"
