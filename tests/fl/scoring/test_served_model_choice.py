"""The choice among a site's models, and the test against a constant prediction."""

import numpy as np
import pytest
from scipy.stats import ttest_rel
from sklearn.metrics import brier_score_loss

from bflnode.fl.scoring.served_model_choice import Errors, choose_between, is_uninformative
from bflnode.fl.scoring.verdict import Measured

LABELS = (np.arange(100) < 10).astype(int)
PRIOR = np.log([0.9, 0.1])


def test_a_classifiers_errors_are_brier_scores():
    risks = np.linspace(0.9, 0.01, 100)
    errors = Errors.of(np.log(np.column_stack([1 - risks, risks])), LABELS)

    assert errors.losses.mean() == pytest.approx(2 * brier_score_loss(LABELS, risks))


def test_the_default_is_left_when_the_paired_statistic_exceeds_the_threshold():
    pairs = np.random.default_rng(0).random((100, 2, 50))
    measured = [[Measured({"loss": losses.mean()}, 50, losses) for losses in pair] for pair in pairs]

    chosen = [choose_between(("own", own), ("other", other), is_table=True) for own, other in measured]

    assert chosen == np.where(ttest_rel(pairs[:, 0], pairs[:, 1], axis=1).statistic > 0.84, "other", "own").tolist()


@pytest.mark.parametrize(("signal", "expected"), [(0, True), (-1, True), (1, False)])
def test_useful_risks_are_informative_even_if_the_rare_class_is_never_predicted(signal, expected):
    assert is_uninformative(PRIOR + signal * np.eye(2)[LABELS], LABELS, PRIOR) == expected
