"""The test of a model's mean prediction finds a real miss, and rarely doubts a correct model of a skewed outcome."""

import numpy as np
import pytest

from bflnode.fl.scoring.mean_check import check_mean

DRAWS = 1000


def claims(generator, rows):
    """The true means and the amounts, of which 92 % are 0."""
    rates = generator.choice([0.03, 0.36], rows, p=[0.85, 0.15])
    return 4000 * rates, (generator.random(rows) < rates) * generator.gamma(4, 1000, rows)


def costs(generator, rows):
    means = np.exp(generator.normal(5, 0.5, rows))
    return means, means * generator.lognormal(-(1.5**2) / 2, 1.5, rows)


def warning_rate(outcome, rows, factor):
    generator = np.random.default_rng(0)
    draws = (outcome(generator, 5 * rows) for _ in range(DRAWS))
    return np.mean([check_mean(factor * means[:rows], y[:rows], y[rows:], None).is_missed for means, y in draws])


@pytest.mark.parametrize("outcome", [claims, costs])
@pytest.mark.parametrize("rows", [20, 60, 200, 1000])
def test_a_correct_model_of_a_skewed_outcome_is_rarely_doubted(outcome, rows):
    assert warning_rate(outcome, rows, 1) <= 0.01


@pytest.mark.parametrize("outcome", [claims, costs])
@pytest.mark.parametrize("factor", [0.25, 3])
def test_a_large_miss_is_found_in_either_direction(outcome, factor):
    assert warning_rate(outcome, 600, factor) > 0.8


def test_a_significant_difference_counts_only_above_a_tenth():
    targets = np.random.default_rng(0).normal(100, 1, 1000)

    assert [check_mean(np.full(1000, mean), targets, targets, None).is_missed for mean in (92, 88)] == [False, True]


def test_an_outcome_around_zero_is_tested_too():
    targets = np.tile([-1.0, 1.0], 50)

    assert check_mean(np.full(100, 2.0), targets, targets, None).is_missed


def test_the_rows_of_one_person_count_as_one():
    persons = np.repeat(np.arange(25), 40)
    targets, predictions = np.linspace(0, 200, 25)[persons], np.full(1000, 80.0)

    assert [check_mean(predictions, targets, targets, units).is_missed for units in (None, persons)] == [True, False]
