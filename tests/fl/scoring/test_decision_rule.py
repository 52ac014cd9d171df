"""Thresholds, and predictions of numeric targets."""

import numpy as np
import pytest

from bflnode.fl.scoring.decision_rule import Threshold, predicted_labels, prediction_of


@pytest.mark.parametrize(("threshold", "labels"), [(None, [0, 2]), (0.15, [2, 2]), (0.7, [0, 1])])
def test_below_the_threshold_the_most_probable_other_class_wins(threshold, labels):
    rule = threshold and Threshold.of(threshold, "c", ("a", "b", "c"))
    assert predicted_labels(np.log([[0.5, 0.3, 0.2], [0.1, 0.3, 0.6]]), rule).tolist() == labels


@pytest.mark.parametrize(
    ("threshold", "positive", "classes", "fault"),
    [
        (0.1, "", "abc", "has 3 classes"),
        (0.1, "c", "ab", "no class 'c'"),
        (0.1, "", "a", "predicts a number"),
        (float("nan"), "", "ab", "not a probability"),
        (None, "a", "ab", "needs a threshold"),
    ],
)
def test_a_threshold_that_does_not_fit_is_refused(threshold, positive, classes, fault):
    with pytest.raises(ValueError, match=fault):
        Threshold.of(threshold, positive, tuple(classes))


def test_a_numeric_prediction_is_explained_in_the_units_of_the_target():
    inputs, parts = np.float32([[[[2, 3]]]]), (slice(0, 1), slice(1, 2))
    found = prediction_of(lambda rows: rows[:, 0, 0] @ [[10.0], [-1.0]] + 100, inputs, parts)
    assert (found.values.tolist(), found.reasons.tolist()) == ([117], [[20, -3]])
