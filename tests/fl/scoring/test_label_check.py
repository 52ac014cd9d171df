"""The statistics of the label check."""

import numpy as np
import pytest
from sklearn.metrics import roc_auc_score

from bflnode.fl.scoring.label_check import checked_samples, confusion_text, rank_pairs
from bflnode.fl.scoring.label_significance import judge_labels

LABELS = np.repeat(np.arange(4), [20, 30, 40, 50])
LOGITS = 3 * np.eye(4)[LABELS] + np.random.default_rng(0).normal(size=(len(LABELS), 4))


def test_a_correct_class_between_two_swapped_ones_is_not_named():
    labels = np.repeat([2, 1, 0], [50, 30, 50])
    logits = np.outer(np.arange(len(labels)), [0.0, 1.0, 2.0])
    assert judge_labels(logits, labels, lambda: logits).confused == ((0, 2),)


def test_the_auc_of_two_classes_is_scikit_learns_also_with_ties():
    logits, labels = np.round(LOGITS[50:] / 4), LABELS[50:]
    (pair,) = rank_pairs(logits, labels)
    assert pair.auc == pytest.approx(roc_auc_score(labels, logits[:, 3] - logits[:, 2]))


@pytest.mark.parametrize(
    ("counts", "known", "expected"),
    [
        ([1000, 30, 4, 30], range(3), [200, 30]),
        ([1000], range(3), []),
        ([24, 25], range(3), []),
        ([50] * 300, range(300), [20] * 100),
    ],
)
def test_the_sample_is_capped_and_has_only_classes_that_others_know(counts, known, expected):
    labels = np.repeat(np.arange(len(counts)), counts)
    assert np.bincount(labels[np.unique(checked_samples(labels, known))]).tolist() == expected


def test_a_long_list_of_classes_is_shortened():
    text = confusion_text([(0, other) for other in range(1, 8)], ["cat", "dog"])
    assert "'cat' with 'dog', 'cat' with class 2" in text
    assert text.endswith("class 5 (7 pairs in all)")
