"""Regressions equal textbook computations on the pooled rows, and failures name their columns."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses.state import State
from tests.fl.analyses.sites import Study, patients, values_of

COLUMNS, DIED, SITE, DAYS = patients()
DESIGN = np.column_stack(
    [COLUMNS["age"], COLUMNS["arm"] == "drug", COLUMNS["stage"] == "II", COLUMNS["stage"] == "III"]
)
ROW = np.arange(len(SITE))


def pooled_design(has_site_effects):
    return np.column_stack([DESIGN, np.eye(3)[SITE] if has_site_effects else np.ones(len(SITE))])


@pytest.mark.parametrize("has_site_effects", [True, False])
@pytest.mark.parametrize("is_scaled", [True, False])
def test_linear_regression_equals_pooled_least_squares_whatever_the_scales(has_site_effects, is_scaled):
    design, cost, shown = pooled_design(has_site_effects), DAYS * 10_000, 4 if has_site_effects else 5
    expected, (residual,), *_ = np.linalg.lstsq(design, cost)
    errors = np.sqrt(np.linalg.inv(design.T @ design).diagonal() * residual / (300 - design.shape[1]))
    (baseline,) = np.linalg.lstsq(design[:, 4:], cost)[1]

    found = Study(COLUMNS, cost, SITE, is_scaled=is_scaled).run("linear", has_site_effects=has_site_effects)

    assert values_of(found, "term").tolist() == ["age", "arm_drug", "stage_II", "stage_III", "(Intercept)"][:shown]
    assert values_of(found, "coef") == pytest.approx(expected[:shown], rel=1e-8)
    assert values_of(found, "se") == pytest.approx(errors[:shown], rel=1e-8)
    assert (values_of(found, "coef_high") - expected[:shown]) / errors[:shown] == pytest.approx(1.968, abs=2e-4)
    assert found["metrics"]["r_squared"] == pytest.approx(1 - residual / baseline)


@pytest.mark.parametrize("has_site_effects", [True, False])
def test_logistic_regression_equals_the_pooled_fit_with_explicit_intercepts(has_site_effects):
    design, shown = pooled_design(has_site_effects), 4 if has_site_effects else 5
    expected = np.zeros(design.shape[1])
    for _ in range(20):
        risks = 1 / (1 + np.exp(-design @ expected))
        covariance = np.linalg.inv(design.T * risks * (1 - risks) @ design)
        expected += covariance @ design.T @ (DIED - risks)

    found = Study(COLUMNS, DIED, SITE, is_scaled=True).run("logistic", has_site_effects=has_site_effects)

    assert values_of(found, "coef") == pytest.approx(expected[:shown])
    assert values_of(found, "se") == pytest.approx(np.sqrt(covariance.diagonal())[:shown])


def test_a_two_by_two_table_gives_the_hand_worked_odds_ratio():
    arm, died = np.repeat(["a", "a", "b", "b"], [10, 40, 20, 30]), np.repeat([1, 0, 1, 0], [10, 40, 20, 30])
    (term, _) = Study({"arm": arm}, died, SITE[:100]).run("logistic", has_site_effects=False)["coefficients"]

    assert (term["reference"], term["rows"]) == ("a", 50)
    numbers = [term[key] for key in ("ratio", "ratio_low", "ratio_high", "p")]
    assert numbers == pytest.approx([8 / 3, 1.0901, 6.5236, 0.03164], rel=2e-4)


@pytest.mark.parametrize("days", [DAYS, DAYS + ROW / 1000, np.where(DIED, np.minimum(DAYS, 20), DAYS % 20)])
def test_cox_regression_maximises_efrons_likelihood_computed_event_by_event(days, monkeypatch):
    for module in ("rows", "likelihoods"):
        monkeypatch.setattr(f"bflnode.fl.analyses.{module}.BLOCK_ROWS", 16)
    found = Study(COLUMNS, DIED, SITE, days).run("cox")
    scores = DESIGN @ values_of(found, "coef")
    value, gradient, information = scores[DIED].sum(), DESIGN[DIED].sum(axis=0), np.zeros((4, 4))
    for site, day in set(zip(SITE[DIED], days[DIED], strict=True)):
        at_risk = (site == SITE) & (day <= days)
        tied = at_risk & (day == days) & DIED
        for rank in range(tied.sum()):
            weights = np.exp(scores) * (at_risk - tied * rank / tied.sum())
            value -= np.log(weights.sum())
            gradient -= np.average(DESIGN, axis=0, weights=weights)
            information += np.cov(DESIGN.T, aweights=weights, ddof=0)

    assert gradient == pytest.approx(0, abs=1e-7)
    assert found["metrics"]["log_likelihood"] == pytest.approx(value)
    assert values_of(found, "se") == pytest.approx(np.sqrt(np.linalg.inv(information).diagonal()))


def test_a_step_that_lowers_the_likelihood_is_halved():
    rows = np.arange(3000)
    study = Study({"exposed": (rows < 30) * 1.0}, (rows < 15) | (rows >= 2985), rows % 3)

    found = study.run("logistic")

    first, second = (State.from_bytes(state)["coefficients"] for state in study.states[1:3])
    assert second == first / 2
    assert values_of(found, "ratio") == pytest.approx([2955 / 15])


@pytest.mark.parametrize("method", ["logistic", "cox"])
def test_an_extreme_value_is_not_mistaken_for_separation(method):
    age = np.where(np.flatnonzero(~DIED)[0] == ROW, -99_999, COLUMNS["age"])
    found = Study({"age": age}, DIED, SITE, DAYS).run(method, version=1)  # later, its site objects
    without = Study({"age": np.where(age < 0, np.nan, age)}, DIED, SITE, DAYS).run(method)

    assert values_of(found, "coef") == pytest.approx(values_of(without, "coef"))


def test_incomplete_rows_are_dropped_and_the_first_level_with_rows_is_the_reference():
    is_missing = COLUMNS["stage"] == "I"
    study = Study({**COLUMNS, "age": np.where(is_missing, np.nan, COLUMNS["age"])}, DIED, SITE)
    study.shards[0] = replace(study.shards[0], dropped=2)

    found = study.run("logistic")

    assert (found["rows_used"], found["rows_dropped"]) == (300 - is_missing.sum(), is_missing.sum() + 2)
    assert [one["level"] for one in found["references"]] == ["control", "II"]
    assert found["notes"] == ["Levels without rows are left out: stage_I."]
    assert study.run("logistic", columns=(1, 2))["rows_used"] == 300


@pytest.mark.parametrize("method", ["logistic", "cox"])
@pytest.mark.parametrize(
    ("extra", "message"),
    [
        (DESIGN[:, 0] - 2 * DESIGN[:, 1], "collinear columns: extra is a linear combination of age, arm = drug:"),
        (np.where(~DIED & (ROW < 60), "y", "n"), "separation: some outcomes are predicted perfectly by extra = y,"),
        (DIED * 1.0, "separation: some outcomes are predicted perfectly by extra,"),
    ],
)
def test_a_failed_fit_names_the_columns(method, extra, message):
    found = Study({**COLUMNS, "extra": extra}, DIED, SITE, DAYS).run(method)

    assert (found["status"], found["coefficients"], found["message"][: len(message)]) == ("failed", [], message)


def test_too_few_rounds_and_a_perfect_fit_name_the_columns():
    unfinished = Study(COLUMNS, DIED, SITE).run("logistic", rounds=3, columns=(0,))
    perfect = Study(COLUMNS, 12 * COLUMNS["age"], SITE).run("linear")

    assert unfinished["message"].startswith("no convergence in 3 rounds, the estimates for age still change:")
    assert perfect["message"].startswith("the target follows exactly from age:")


@pytest.mark.parametrize(
    ("extra", "died", "message"),
    [
        (np.where(ROW < 4, "a", "b"), DIED, "fewer than 5 rows have extra = a:"),
        (np.where(ROW < 4, 7.0, 3.0), DIED, "within sites, fewer than 5 rows vary in extra,"),
        (SITE * 1.0, DIED, "within sites, fewer than 5 rows vary in extra,"),
        (np.where(ROW < 23, DAYS, np.nan), DIED, "only 23 rows are usable, but each term needs 3:"),
        (np.where(SITE > 0, DAYS, np.nan), DIED, "fewer than 3 sites have usable rows and outcomes,"),
        (DAYS, ROW < 4, "the outcome occurs, or varies within sites, in fewer than 5 rows:"),
    ],
)
def test_a_disclosure_check_ends_the_analysis_after_the_counting_round(extra, died, message):
    study = Study({**COLUMNS, "extra": extra}, died, SITE)

    assert study.run("logistic")["message"].startswith(f"disclosure check: {message}")
    assert len(study.states) == 1


@pytest.mark.parametrize("has_site_effects", [True, False])
@pytest.mark.parametrize("method", ["linear", "logistic"])
def test_the_covariance_matrix_equals_the_pooled_one_in_the_order_of_the_coefficients(method, has_site_effects):
    design, target = pooled_design(has_site_effects), DAYS if method == "linear" else DIED
    if method == "linear":
        squares = np.linalg.lstsq(design, target, rcond=None)[1][0]
        weights = np.full(len(target), (len(target) - design.shape[1]) / squares)
    else:
        coefficients = np.zeros(design.shape[1])
        for _ in range(10):
            risks = 1 / (1 + np.exp(-design @ coefficients))
            weights = risks * (1 - risks)
            coefficients += np.linalg.solve(design.T * weights @ design, design.T @ (target - risks))

    found = Study(COLUMNS, target, SITE, is_scaled=True).run(method, has_site_effects=has_site_effects)

    shown = len(found["coefficients"])
    expected = np.linalg.inv(design.T * weights @ design)[:shown, :shown]
    assert np.array(found["covariance"]) == pytest.approx(expected, rel=1e-5)
