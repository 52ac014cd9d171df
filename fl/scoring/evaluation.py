"""How good predictions are: more than the share of right ones, which says little where classes differ in size.

Here belongs what is computed of logits and labels. `models.inference` computes the logits. Importing this is quick.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import nan, sqrt
from statistics import fmean
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import LabelledData, Labels

from .intervals import CONFIDENT, accuracy_variance

MAX_SAMPLE_LOSS = 36.0
"""Nats one sample can lose at most, as in scikit-learn's `log_loss`: one class that a model excludes, or one hostile
model, must not be all that a mean says."""

MICRONATS = 10**6
"""A nat in the integer unit losses have on chain."""

COMPARED_AT_ONCE = 128
"""Samples up to which comparing each with each is faster than sorting them."""


@dataclass(frozen=True, slots=True)
class Evaluation:
    """How good a model is on some data.

    Attributes:
        accuracy: share of samples whose largest logit is that of their class (of equal ones the lowest class counts).
        loss: mean cross entropy in nats, each sample's bounded by `MAX_SAMPLE_LOSS` where nothing else is asked for.
        samples: number of samples.
        class_accuracies: accuracy of each class, its recall; None for one without samples.
        auc: how often a sample of a class gets a higher probability of it than one of another class does, the mean
            over classes; None where all samples are of one class. Who only names the most frequent class has 0.5.
        baseline: accuracy of who always names the most frequent class of these samples.
    """

    accuracy: float
    loss: float
    samples: int
    class_accuracies: tuple[float | None, ...]
    auc: float | None = None
    baseline: float | None = None

    @property
    def loss_micronats(self) -> int:
        """The loss as the integer that goes on chain, half to even."""
        return round(self.loss * MICRONATS)


@dataclass(frozen=True, slots=True, kw_only=True)
class RegressionEvaluation(Evaluation):
    """The metrics for a numeric target: `loss` is the mean squared error, and `accuracy` is NaN.

    Attributes:
        rmse: root mean squared error, in the target's units.
        r2: coefficient of determination; None if all targets are equal.
    """

    rmse: float
    r2: float | None


@dataclass(frozen=True, slots=True)
class Means:
    """Means over owners of data.

    Attributes:
        accuracy: of their evaluations, as `auc`, `loss` and `baseline` are.
        margin: see `margin`.
        samples: of all.
        owners: how many.
    """

    accuracy: float
    margin: float
    auc: float | None
    loss: float
    baseline: float | None
    samples: int
    owners: int


def evaluate_outputs(outputs: NDArray[np.float64], data: LabelledData, worst: float = MAX_SAMPLE_LOSS) -> Evaluation:
    """The metrics of finite logits (samples, classes), or of predicted values (samples, 1) of a numeric target."""
    if data.targets is None:
        return evaluation_of(outputs, data.labels, worst)
    error, variance = float(sample_losses(outputs, data).mean()), float(data.targets.var(dtype=np.float64))
    r2 = 1 - error / variance if variance else None
    return RegressionEvaluation(nan, error, len(data), (), rmse=sqrt(error), r2=r2)


def sample_losses(outputs: NDArray[np.float64], data: LabelledData) -> NDArray[np.float64]:
    """Each sample's bounded log loss, or its squared error if the target is numeric."""
    if data.targets is not None:
        return np.asarray((outputs[:, 0] - data.targets) ** 2)
    return log_losses(outputs, data.labels)


def log_losses(logits: NDArray[np.float64], labels: Labels) -> NDArray[np.float64]:
    """Each sample's log loss, bounded by `MAX_SAMPLE_LOSS`."""
    return np.asarray(np.minimum(-log_probabilities(logits)[np.arange(len(labels)), labels], MAX_SAMPLE_LOSS))


def evaluation_of(logits: NDArray[np.float64], labels: Labels, worst: float = MAX_SAMPLE_LOSS) -> Evaluation:
    """Compare predictions with the truth.

    Args:
        logits: (samples, classes), finite.
        labels: one a sample, at least one.
        worst: nats that one sample can lose at most.
    """
    return evaluations_of(logits, labels, [len(labels)], worst)[0]


def evaluations_of(
    logits: NDArray[np.float64], labels: Labels, sizes: Sequence[int], worst: float = MAX_SAMPLE_LOSS
) -> list[Evaluation]:
    """Compare predictions with the truth, for several owners whose samples follow each other; see `evaluation_of`."""
    owners, classes = len(sizes), logits.shape[1]
    logarithms = log_probabilities(logits)
    losses = np.minimum(-logarithms[np.arange(len(labels)), labels], worst)
    places = labels + np.repeat(np.arange(0, owners * classes, classes), sizes)
    hits = places[np.argmax(logits, axis=1) == labels]
    counts, hit_counts = (np.bincount(own, minlength=owners * classes).reshape(owners, -1) for own in (places, hits))
    wins = np.bincount(places, _wins(logarithms, labels, sizes), owners * classes).reshape(owners, -1)
    ends = np.cumsum(sizes)
    return [
        Evaluation(
            accuracy=sum(right) / size,
            loss=float(losses[end - size : end].sum()) / size,
            samples=size,
            class_accuracies=tuple(hit / count if count else None for hit, count in zip(right, of_class, strict=True)),
            auc=area,
            baseline=max(of_class) / size,
        )
        for size, end, of_class, right, area in zip(
            sizes, ends.tolist(), counts.tolist(), hit_counts.tolist(), _areas(wins, counts), strict=True
        )
    ]


def log_probabilities(logits: NDArray[np.float64]) -> NDArray[np.float64]:
    """Log-softmax of finite logits (samples, classes), in float64."""
    shifted = logits - logits.max(axis=1, keepdims=True)
    result: NDArray[np.float64] = shifted - np.log(np.exp(shifted).sum(axis=1, keepdims=True))
    return result


def means_of(evaluations: Sequence[Evaluation]) -> Means | None:
    """What owners have measured, each on its own data, in one line; None where nobody has."""
    if not evaluations:
        return None
    areas = [entry.auc for entry in evaluations if entry.auc is not None]
    baselines = [entry.baseline for entry in evaluations if entry.baseline is not None]
    return Means(
        accuracy=fmean(entry.accuracy for entry in evaluations),
        margin=margin(evaluations),
        auc=fmean(areas) if areas else None,
        loss=fmean(entry.loss for entry in evaluations),
        baseline=fmean(baselines) if baselines else None,
        samples=sum(entry.samples for entry in evaluations),
        owners=len(evaluations),
    )


def margin(evaluations: Sequence[Evaluation]) -> float:
    """How far off the mean accuracy may be in 95 of 100 cases, since there are only so many samples.

    Each accuracy counts as if two more samples had been right and two wrong (Agresti and Coull 1998): ten of ten right
    doesn't mean that all are.
    """
    variance = sum(accuracy_variance(entry.accuracy, entry.samples) for entry in evaluations)
    return CONFIDENT * sqrt(variance) / len(evaluations)


def _areas(wins: NDArray[Any], counts: NDArray[np.int64]) -> list[float | None]:
    """For each owner the mean over the classes that are there of the area under the curve, one against all others.

    Args:
        wins: (owners, classes), the sum of `_wins` of a class's samples.
        counts: (owners, classes), of samples.
    """
    pairs = counts * (counts.sum(1, keepdims=True) - counts)
    # Samples of a class win against one another, too: twice a pair and once against themselves.
    areas = (wins - counts**2) / np.maximum(2 * pairs, 1)
    measured = np.count_nonzero(pairs, 1)
    means = (areas * (pairs > 0)).sum(1) / np.maximum(measured, 1)
    return [mean if classes else None for mean, classes in zip(means.tolist(), measured.tolist(), strict=True)]


def _wins(scores: NDArray[np.float64], labels: Labels, sizes: Sequence[int]) -> NDArray[np.int64]:
    """How many of its owner's samples get less of a sample's own class, twice, and how many get as much, once."""
    own = scores[np.arange(len(labels)), labels]
    if max(sizes) <= COMPARED_AT_ONCE:
        is_sample = np.arange(max(sizes)) < np.array(sizes)[:, np.newaxis]
        padded = np.full((*is_sample.shape, scores.shape[1]), np.inf)
        padded[is_sample] = scores
        others = padded.transpose(0, 2, 1)[np.repeat(np.arange(len(sizes)), sizes), labels]
        return np.asarray((others < own[:, np.newaxis]).sum(1) + (others <= own[:, np.newaxis]).sum(1))
    if len(sizes) > 1:
        parts = np.cumsum(sizes)[:-1]
        owners = zip(np.split(scores, parts), np.split(labels, parts), sizes, strict=True)
        return np.concatenate([_wins(logarithms, truth, [size]) for logarithms, truth, size in owners])
    wins = np.empty(len(labels), dtype=np.int64)
    for category in np.unique(labels):
        is_own, ranked = labels == category, np.sort(scores[:, category])
        wins[is_own] = sum(np.searchsorted(ranked, own[is_own], side) for side in ("left", "right"))
    return wins
