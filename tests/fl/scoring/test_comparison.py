"""The three-model comparison, against scikit-learn and hand-worked cases."""

from dataclasses import asdict, replace

import numpy as np
import pytest
from scipy.stats import ttest_rel
from sklearn import metrics
from sklearn.calibration import calibration_curve

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.scoring.comparison import CalibrationBin, compare, mean_comparison
from bflnode.node.reports.comparison_text import verdict

DRAW = np.random.default_rng(0)
ODDS = DRAW.normal(-2, 1.5, 1000)
RISKS = 1 / (1 + np.exp(-ODDS))
TEST = LabelledData(np.zeros((1000, 1, 1, 1), np.float32), (DRAW.random(1000) < RISKS).astype(int), ("well", "ill"))
TRUE, CONSTANT = np.column_stack([0 * ODDS, ODDS]), np.zeros((1000, 2))


def test_metrics_and_calibration_equal_those_of_scikit_learn():
    score = compare(TEST, TRUE, None, None).global_model
    observed, predicted = calibration_curve(TEST.labels, RISKS, n_bins=10, strategy="quantile")
    assert score.auc == pytest.approx(metrics.roc_auc_score(TEST.labels, RISKS))
    assert score.loss == pytest.approx(metrics.log_loss(TEST.labels, RISKS))
    assert [one.predicted for one in score.calibration] == pytest.approx(predicted)
    assert [one.observed for one in score.calibration] == pytest.approx(observed)


def test_equal_predictions_share_a_bin():
    assert compare(TEST, CONSTANT, None, None).global_model.calibration == (
        CalibrationBin(0.5, TEST.labels.mean(), 1000),
    )


@pytest.mark.parametrize(
    ("outputs", "better", "is_significant"),
    [
        ((CONSTANT, CONSTANT, TRUE), ("loss",), True),
        ((3 * TRUE, None, TRUE), ("loss",), True),
        ((CONSTANT, TRUE, TRUE), (), False),
        ((TRUE, CONSTANT, CONSTANT), (), True),
    ],
)
def test_the_baseline_is_better_only_if_it_beats_both_other_models(outputs, better, is_significant):
    found = compare(TEST, *outputs)
    assert (found.better_alone, found.is_significant) == (better, is_significant)


def test_a_round_has_no_verdict_on_a_rare_class():
    rare = replace(TEST, labels=(np.arange(1000) < 19).astype(np.int64))
    assert compare(rare, CONSTANT, None, TRUE).verdict.obstacle == "rare class"


def test_many_rows_of_few_persons_prove_nothing():
    few = replace(TEST, units=np.arange(1000, dtype=np.uint64) % np.uint64(5))
    assert not compare(few, CONSTANT, None, TRUE).is_significant


@pytest.mark.parametrize(("targets", "r2"), [((1, 5), 0.75), ((3, 3), None)])
def test_a_numeric_target_has_rmse_and_r2(targets, r2):
    test = LabelledData(TEST.inputs[:2], np.zeros(2, int), ("price",), targets=np.float32(targets))
    score = compare(test, np.array([[2.0], [4.0]]), None, None).global_model
    assert (score.rmse, score.r2, score.auc, score.accuracy) == (1, r2, None, None)


def test_the_mean_omits_a_model_that_not_every_site_has():
    one, other = compare(TEST, TRUE, TRUE, TRUE), compare(TEST, CONSTANT, TRUE, None)
    mean = mean_comparison([one, other])
    assert (mean.global_model.auc, mean.local_only) == ((one.global_model.auc + 0.5) / 2, None)
    assert [part.rows for part in mean.fine_tuned.calibration] == [200] * 10


def test_a_small_steady_gain_is_significant_unlike_a_larger_erratic_loss():
    signs, gaps = 2 * TEST.labels - 1, []
    erratic = np.where(np.arange(1000) < 3, -6 * signs, 0)
    for shift, words in (
        (0.01 * signs, "Federated learning is better"),
        (erratic, "could only show a difference above"),
    ):
        found = compare(TEST, np.column_stack([0 * ODDS, ODDS + shift]), None, TRUE)
        losses = (np.logaddexp(0, -signs * odds) for odds in (ODDS, ODDS + shift))
        assert found.is_significant == (ttest_rel(*losses).pvalue < 0.05)
        assert words in verdict(asdict(found))
        gaps.append(abs(found.global_model.loss - found.local_only.loss))
    assert gaps[0] < gaps[1]


def test_a_comparison_of_an_earlier_release_shows_its_losses_without_a_verdict():
    stored = asdict(compare(TEST, np.column_stack([0 * ODDS, ODDS]), None, TRUE))
    del stored["verdict"]
    assert verdict(stored).startswith("Cannot tell which is better")
    assert f"local-only baseline {stored['local_only']['loss']:.3f}" in verdict(stored)
    assert verdict(stored | {"local_only": None, "best_alone": None}) == ""
