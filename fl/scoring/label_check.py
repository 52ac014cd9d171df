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

MAX_NAMED_PAIRS = 5
"""Another class order can confuse many pairs, and a few examples show it."""


@dataclass(frozen=True, slots=True)
class LabelCheck:
    """The result at one site.

    Attributes:
        auc: the mean over the pairs of classes, weighted by precision; None if the site has too few samples.
        confused: disjoint pairs of classes that are ranked backwards, the clearest first. They stay at the site.
        is_shuffled: neither the joint model nor a local baseline predicts the labels.
        loss: the mean cross-entropy with the site's class rates, if only that was asked for.
    """

    auc: float | None = None
    confused: tuple[tuple[int, int], ...] = ()
    is_shuffled: bool = False
    loss: float | None = None

    @property
    def fails(self) -> bool:
        """Whether the labels look wrong."""
        return bool(self.confused) or self.is_shuffled

    def after(self, second: "LabelCheck") -> "LabelCheck":
        """The result once another model has checked the same labels. To clear them, it must beat chance."""
        return self if second.fails or second.auc is None or second.auc <= 0.5 else second


def checked_classes(counts: Sequence[int], known: Collection[int]) -> list[int]:
    """The largest classes that are `known` to others, given each class's number of samples; none if too few."""
    by_size = sorted(range(len(counts)), key=lambda one: -counts[one])
    classes = [one for one in by_size if counts[one] >= MIN_PER_CLASS and one in known][:MAX_CLASSES]
    return classes if len(classes) >= 2 and sum(counts[one] for one in classes) >= MIN_SAMPLES else []


def checked_samples(labels: NDArray[np.int64], known: Collection[int]) -> NDArray[np.int64]:
    """The indices of evenly spaced samples of the `checked_classes`."""
    counts = np.bincount(labels)
    if not (classes := checked_classes(counts.tolist(), known)):
        return np.empty(0, np.int64)
    limit = min(MAX_PER_CLASS, MAX_SAMPLES // len(classes))
    chosen = []
    for one in classes:
        size = min(limit, int(counts[one]))
        chosen.append(np.flatnonzero(labels == one)[np.arange(size) * counts[one] // size])
    return np.sort(np.concatenate(chosen))


@dataclass(frozen=True, slots=True)
class PairRanking:
    """How a model ranks two classes: the AUC, and its inverse variance without any signal (Mann and Whitney 1947)."""

    classes: tuple[int, int]
    auc: float
    precision: float

    @property
    def z_score(self) -> float:
        """Negative if the classes are ranked backwards."""
        return float((self.auc - 0.5) * self.precision**0.5)


def rank_pairs(logits: NDArray[np.float64], labels: NDArray[np.int64]) -> list[PairRanking]:
    """The ranking of each pair of the classes in `labels`, by finite logits (samples, classes)."""
    rows = {int(one): logits[labels == one] for one in np.unique(labels)}
    pairs = []
    for first, second in combinations(rows, 2):
        positive, negative = (rows[one][:, first] - rows[one][:, second] for one in (first, second))
        auc = (1 + np.sign(positive[:, None] - negative).mean()) / 2
        precision = 12 * len(positive) * len(negative) / (len(positive) + len(negative) + 1)
        pairs.append(PairRanking((first, second), auc, precision))
    return pairs


def disjoint_pairs(pairs: Sequence[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Each class only in its first pair: a swapped class is often also ranked backwards against correct ones."""
    kept: list[tuple[int, int]] = []
    for pair in pairs:
        if all(set(pair).isdisjoint(other) for other in kept):
            kept.append(pair)
    return tuple(kept)


def confusion_text(confused: Sequence[tuple[int, int]], names: Sequence[str]) -> str:
    """The confused classes by name, or by number where `names` lacks one."""
    return f"the other sites' joint model confuses this site's {_pairs_text(confused, names)}"


def reversal_text(found: LabelCheck, names: Sequence[str]) -> str:
    """The finding on a task's result; empty if there is none."""
    if not found.confused:
        return ""
    confusion = f"the task's result confuses this site's {_pairs_text(found.confused, names)}"
    # A site with most of the rows decides the model's direction, and then only the correct sites get this finding.
    other_cause = "or another site's data has spoilt the model"
    if len(names) == 2:
        return f"{confusion} (AUC {found.auc:.2f}), so the outcome may be reversed here, {other_cause}"
    return f"{confusion}, so these classes may be swapped here, {other_cause}"


def _pairs_text(confused: Sequence[tuple[int, int]], names: Sequence[str]) -> str:
    pairs = [
        " with ".join(repr(names[one]) if one < len(names) else f"class {one}" for one in pair)
        for pair in confused[:MAX_NAMED_PAIRS]
    ]
    rest = f" ({len(confused)} pairs in all)" if len(confused) > len(pairs) else ""
    return ", ".join(pairs) + rest


def finding_text(found: LabelCheck, names: Sequence[str]) -> str:
    """Why a site fails the check."""
    if found.confused:
        return confusion_text(found.confused, names)
    return "neither the other sites' joint model nor a local baseline predicts this site's labels, as if shuffled"
