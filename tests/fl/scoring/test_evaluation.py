"""What predictions are measured by, against a kept library and by hand."""

import numpy as np
import pytest

from bflnode.fl.scoring.evaluation import Evaluation, evaluation_of, log_probabilities, margin, means_of

ILL = 1


@pytest.mark.parametrize("classes", [2, 5])
def test_measures_are_those_of_scikit_learn(classes: int) -> None:
    from sklearn.metrics import log_loss, roc_auc_score

    generator = np.random.default_rng(classes)
    labels = generator.integers(classes, size=300)
    logits = np.round(4 * generator.normal(size=(300, classes))) / 4 + 2 * np.eye(classes)[labels]  # some are equal
    probabilities = np.exp(log_probabilities(logits))
    found = evaluation_of(logits, labels)

    scores = probabilities[:, 1] if classes == 2 else probabilities
    assert found.auc == pytest.approx(roc_auc_score(labels, scores, multi_class="ovr"))
    assert found.loss == pytest.approx(log_loss(labels, probabilities))


def test_who_says_ill_to_everybody_looks_like_it() -> None:
    labels = np.array([ILL] * 9 + [0])
    found = evaluation_of(np.tile([0.0, 3.0], (10, 1)), labels)

    assert (found.accuracy, found.baseline, found.auc) == (0.9, 0.9, 0.5)
    assert found.class_accuracies == (0.0, 1.0)


def test_where_all_samples_are_of_one_class_nothing_can_be_told_apart() -> None:
    found = evaluation_of(np.array([[0.0, 1.0], [2.0, 1.0]]), np.array([ILL, ILL]))
    assert (found.auc, found.baseline, found.accuracy) == (None, 1.0, 0.5)


def test_few_samples_say_little_even_if_all_are_right() -> None:
    def measured(samples: int, accuracy: float = 1.0) -> Evaluation:
        return Evaluation(accuracy, 0.1, samples, (accuracy,))

    assert margin([measured(10)]) == pytest.approx(0.18, abs=0.01)
    assert margin([measured(1000, 0.5)]) == pytest.approx(0.031, abs=0.001)
    assert margin([measured(10)] * 4) == pytest.approx(margin([measured(10)]) / 2)


def test_owners_count_equally_whatever_they_have() -> None:
    small = Evaluation(0.5, 1.0, 10, (0.5,), None, 0.6)
    large = Evaluation(0.9, 0.2, 1000, (0.9,), 0.95, 0.5)
    found = means_of([small, large])

    assert found is not None
    assert (found.accuracy, found.loss, found.auc, found.samples, found.owners) == (0.7, 0.6, 0.95, 1010, 2)
    assert means_of([]) is None
