"""The comparison with training alone, against SciPy and hand-worked cases."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import sem

from bflnode.fl.scoring.site_scores import Assessment
from bflnode.fl.scoring.verdict import Measured, compare_with_alone


def by_losses(losses, units=None):
    return Measured({"loss": float(np.mean(losses))}, len(losses), np.asarray(losses, float), units=units)


def by_hits(hits):
    return Measured(
        {"accuracy": float(np.mean(hits)), "loss": 1.0}, len(hits), np.ones(len(hits)), np.array(hits, bool)
    )


def judge(federated, alone, is_table=True, **more):
    return compare_with_alone(federated, alone, model="personalised", round_number=3, is_table=is_table, **more)


def pair(standard_errors, count=100):
    """Losses whose mean difference is this many standard errors in favour of the federated model."""
    noise = np.resize([1.0, -1.0], count)
    return by_losses(np.full(count, 5.0)), by_losses(5 + noise + standard_errors * sem(noise))


@pytest.mark.parametrize(
    ("standard_errors", "outcome", "favours_local"),
    [
        (2, "better", False),
        (1.9, "cannot tell", False),
        (-0.8, "cannot tell", False),
        (-0.9, "cannot tell", True),
        (-1.9, "cannot tell", True),
        (-2, "worse", True),
    ],
)
def test_words_need_the_5_percent_level_and_serving_the_20_percent_level(standard_errors, outcome, favours_local):
    federated, alone = pair(standard_errors)
    found = judge(federated, alone)
    assert (found.outcome, found.favours_local, found.samples, found.round) == (outcome, favours_local, 100, 3)
    assert found.margin == pytest.approx(1.96 * sem(alone.losses - federated.losses))


def test_equal_models_are_told_apart_about_once_in_twenty():
    draw = np.random.default_rng(0)
    outcomes = [judge(*map(by_losses, draw.exponential(size=(2, 40)))).outcome for _ in range(1000)]
    assert 10 <= outcomes.count("worse") <= 40
    assert 10 <= outcomes.count("better") <= 40


def test_training_rows_count_against_the_federated_model_but_never_for_it():
    worse = judge(*pair(0, 40), all_rows=pair(-3, 200))
    assert (worse.outcome, worse.samples, worse.is_cross_validated) == ("worse", 200, True)
    assert judge(*pair(1, 40), all_rows=pair(9, 200)) == judge(*pair(1, 40))


@pytest.mark.parametrize(
    ("samples", "hits", "favours_local"), [(18, 2, True), (6, 1, True), (18, 17, False), (1, 0, False)]
)
def test_few_samples_choose_a_far_better_model_without_a_verdict(samples, hits, favours_local):
    federated, alone = (
        Measured({"accuracy": count / samples}, samples, hits=np.arange(samples) < count) for count in (hits, samples)
    )
    found = judge(federated, alone, is_table=False)
    assert (found.outcome, found.obstacle, found.favours_local) == ("cannot tell", "few samples", favours_local)


def test_the_test_counts_persons():
    federated, alone = pair(-9)
    few = judge(replace(federated, units=np.arange(100) % 19), alone)
    assert (few.outcome, few.obstacle, few.favours_local) == ("cannot tell", "few samples", True)
    copies = (by_losses(np.repeat(one.losses, 9), np.repeat(np.arange(100), 9)) for one in pair(1))
    assert judge(*copies).margin == pytest.approx(judge(*pair(1)).margin)


def test_the_interval_of_an_rmse_is_in_its_units():
    squared = judge(*pair(2))
    found = judge(*(replace(one, metrics={"rmse": one.metrics["loss"] ** 0.5}) for one in pair(2)))
    assert (found.metric, found.difference / found.margin) == (
        "rmse",
        pytest.approx(squared.difference / squared.margin),
    )


@pytest.mark.parametrize(
    ("lost", "outcome", "favours_local"), [(1, "cannot tell", False), (4, "cannot tell", True), (5, "worse", True)]
)
def test_one_image_changes_nothing(lost, outcome, favours_local):
    found = judge(by_hits(np.arange(40) >= lost), by_hits([True] * 40), is_table=False)
    assert (found.metric, found.outcome, found.favours_local) == ("accuracy", outcome, favours_local)


def test_accuracies_alone_give_an_interval_that_covers_every_pairing():
    draw, hits = np.random.default_rng(0), (np.arange(50) < 40, np.arange(50) < 30)
    widest = judge(Measured({"accuracy": 0.8}, 50), Measured({"accuracy": 0.6}, 50), is_table=False).margin
    margins = [judge(by_hits(hits[0]), by_hits(draw.permutation(hits[1])), is_table=False).margin for _ in range(50)]
    assert max(margins) <= widest == judge(by_hits(hits[0]), by_hits(hits[1][::-1]), is_table=False).margin


@pytest.mark.parametrize(("loss", "favours_local"), [(0.995, False), (0.5, True)])
def test_whole_splits_choose_the_served_model_but_prove_nothing(loss, favours_local):
    found = judge(Measured({"accuracy": 0.9, "loss": 1.0}), Measured({"accuracy": 0.1, "loss": loss}), is_table=False)
    assert (found.metric, found.outcome, found.obstacle) == ("loss", "cannot tell", "no losses")
    assert found.favours_local == favours_local
    assert judge(Measured({"bleu": 1.0}), Measured({"bleu": 2.0}), is_table=False) is None


def with_labels(models, labels, **more):
    return tuple(replace(one, binary_labels=labels, **more) for one in models)


@pytest.mark.parametrize("standard_errors", [-9, -1, 9])
@pytest.mark.parametrize(("events", "is_rare"), [(0, True), (19, True), (20, False), (80, False), (81, True)])
def test_a_rare_class_withdraws_the_outcome_and_keeps_the_served_model(standard_errors, events, is_rare):
    plain = judge(*pair(standard_errors))
    found = judge(*with_labels(pair(standard_errors), np.arange(100) < events))
    assert found == (replace(plain, outcome="cannot tell", obstacle="rare class") if is_rare else plain)
    assert found.favours_local == plain.favours_local


def test_the_rarer_class_is_counted_in_persons_and_not_for_an_accuracy():
    rows = np.arange(100)
    assert judge(*with_labels(pair(-9), rows < 57, units=rows // 3)).obstacle == "rare class"
    assert judge(*with_labels(map(by_hits, (rows > 30, rows > 0)), rows < 3), is_table=False).outcome == "worse"


def test_a_rare_class_does_not_let_training_rows_speak_for_the_federated_model():
    rare = np.arange(100) < 5
    assert judge(*with_labels(pair(-1), rare), all_rows=with_labels(pair(9), rare)).favours_local


@pytest.mark.parametrize("names", [("loss", "accuracy"), ("accuracy",)])
@pytest.mark.parametrize(("samples", "obstacle"), [(19, "few samples"), (20, "no losses"), (0, "no losses")])
def test_an_own_evaluate_changes_the_served_model_by_its_totals(names, samples, obstacle):
    models = {"loss": 2.0, "accuracy": 0.1}, {"loss": 1.0, "accuracy": 0.9}
    found = judge(*(Assessment({name: one[name] for name in names}, samples).measured for one in models), False)
    assert (found.metric, found.obstacle, found.favours_local) == (names[0], obstacle, True)
