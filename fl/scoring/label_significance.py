"""The label check's test of significance: do a model's logits contradict a site's labels? No torch.

Both findings ignore class proportions and constant offsets of the logits, so label skew causes neither.
"""

from collections.abc import Callable
from statistics import NormalDist
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, Shard

from .label_check import LabelCheck, checked_samples, disjoint_pairs, rank_pairs

LEVEL = 0.001
"""The one-sided significance level. It is low because every site repeats the test in every round."""

FITTING_STEPS = 50
"""Bounds the cost of fitting the offsets of the logits, which usually converge within ten steps."""

Matrix = NDArray[np.float64]


def find_reversed(logits: Matrix, labels: NDArray[np.int64]) -> LabelCheck:
    """The pairs of classes that are ranked backwards: a Mann-Whitney test for each, with Bonferroni's correction.

    Args:
        logits: (samples, classes), finite.
        labels: (samples,).
    """
    pairs = rank_pairs(logits, labels)
    if not pairs:
        return LabelCheck()
    critical = NormalDist().inv_cdf(LEVEL / len(pairs))
    backwards = sorted((pair.z_score, pair.classes) for pair in pairs if pair.z_score < critical)
    auc = np.average([pair.auc for pair in pairs], weights=[pair.precision for pair in pairs])
    return LabelCheck(float(auc), disjoint_pairs([classes for _, classes in backwards]))


def check_final_model(predict: Callable[[Inputs], NDArray[Any]], dataset: Shard) -> LabelCheck:
    """`find_reversed` for a task's result, given as a function from inputs to logits.

    It uses the training rows too. The model has learned from them, which can only hide a finding, while the test split
    alone is often too small for one.
    """
    train, test = dataset.train, dataset.test
    labels = np.concatenate([train.labels, test.labels])
    chosen = checked_samples(labels, range(train.classes))
    if not len(chosen):
        return LabelCheck()
    parts = train.take(chosen[chosen < len(train)]), test.take(chosen[chosen >= len(train)] - len(train))
    logits = np.concatenate([predict(part.inputs) for part in parts if len(part)])
    return find_reversed(np.nan_to_num(logits).astype(np.float64), labels[chosen])


def judge_labels(logits: Matrix, labels: NDArray[np.int64], embeddings: Callable[[], Matrix]) -> LabelCheck:
    """The whole test: reversed pairs, or else labels that look shuffled.

    Args:
        logits: of the other sites' joint model, (samples, classes), finite.
        labels: (samples,).
        embeddings: computes that model's embeddings (samples, values), which only a suspect site needs.
    """
    found = find_reversed(logits, labels)
    if found.auc is None or found.confused:
        return found
    classes, indices = np.unique(labels, return_inverse=True)
    return LabelCheck(
        found.auc, is_shuffled=_is_shuffled(logits[:, classes], np.eye(len(classes))[indices], embeddings)
    )


def _is_shuffled(logits: Matrix, one_hot: Matrix, embeddings: Callable[[], Matrix]) -> bool:
    """A score at chance level is no evidence by itself, since the model may be weak, or the site merely different.

    So the score must also be significantly below the one that the model's own probabilities promise. The same must
    hold for a baseline that is fitted at the site.
    """
    critical = -NormalDist().inv_cdf(LEVEL)
    scores = _standardised(logits, one_hot)
    if np.sum(scores * one_hot) >= critical:  # the usual case, which needs no fitting
        return False
    promised = np.sum(scores * _probabilities(logits, one_hot))

    def falls_short(standardised: Matrix) -> bool:
        return bool(np.sum(standardised * one_hot) < min(critical, promised - critical))

    return falls_short(scores) and falls_short(_standardised(_local_baseline(embeddings(), one_hot), one_hot))


def _standardised(scores: Matrix, one_hot: Matrix) -> Matrix:
    """Scores whose sum at the labels has mean 0 and variance 1 over all permutations of the labels (Hoeffding 1951)."""
    centred = scores - scores.mean(axis=0)
    centred -= (centred @ one_hot.mean(axis=0))[:, None]
    variance = np.sum(centred**2 @ one_hot.sum(axis=0)) / (len(scores) - 1)
    return np.asarray(centred / np.sqrt(variance)) if variance > 0 else centred


def _probabilities(logits: Matrix, one_hot: Matrix) -> Matrix:
    """The model's probabilities, with offsets that give the site's class counts (iterative proportional fitting)."""
    logs, log_counts = logits - logits.mean(axis=0), np.log(one_hot.sum(axis=0))
    for _ in range(FITTING_STEPS):
        logs += log_counts - _log_sum(logs, axis=0)
        logs -= _log_sum(logs, axis=1)
    return np.asarray(np.exp(logs))


def _log_sum(logs: Matrix, axis: int) -> Matrix:
    largest = logs.max(axis=axis, keepdims=True)
    return np.asarray(largest + np.log(np.exp(logs - largest).sum(axis=axis, keepdims=True)))


def _local_baseline(embeddings: Matrix, one_hot: Matrix) -> Matrix:
    """Leave-one-out predictions of a ridge regression on standardised embeddings, with a penalty of 1 per sample."""
    spread, count = embeddings.std(axis=0), len(embeddings)
    features = (embeddings - embeddings.mean(axis=0)) / np.where(spread > 0, spread, 1)
    targets, kernel = one_hot - one_hot.mean(axis=0), features @ features.T
    inverse = np.linalg.inv(kernel + count * np.eye(count))
    return np.asarray(targets - inverse @ targets / np.diag(inverse)[:, None])
