"""Multiple imputation: agreement with R's mice, the draws, and what is refused."""

import json
from dataclasses import replace
from functools import cache

import numpy as np
import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.imputation.draws import IncompleteTable, Parameters, RandomStream, drawn_parameters
from bflnode.fl.analyses.regressions.inference import barnard_rubin, contrast, wald_test
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.formulas.terms import PlanError
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.node.reports.analysis_tables import result_tables, summary
from tests.fl.analyses.clinical import read
from tests.fl.analyses.imputed import MICE, MODELS, ImputedStudy
from tests.fl.analyses.sites import values_of
from tests.fl.analyses.untidy_study import repeatable_draws

LINEAR = {"analysis": "linear", "outcome": "y", "formula": "x + z + arm", "imputations": 2}


@cache
def result(name):
    table, analysis = MODELS[name]
    with repeatable_draws():
        return ImputedStudy(read(table)).fit({**analysis, "imputations": 40})[0]


def trial(rows=240, lacking=slice(0, 60), seed=0):
    """y = x + z + a site's intercept + noise. The sites also differ in x, which some rows lack."""
    draw, site = np.random.default_rng(seed), np.arange(rows) % 4
    z = draw.normal(size=rows)
    x = 0.5 * z + 2.0 * site + draw.normal(size=rows)
    y = x + z - 5.0 * site + draw.normal(size=rows)
    x[lacking] = np.nan
    return {"site": site, "x": x, "z": z, "y": y, "arm": np.array(["a", "b"])[np.arange(rows) // 4 % 2]}


@pytest.mark.parametrize("name", MODELS)
@pytest.mark.slow
def test_estimates_and_errors_agree_with_mice(name):
    found, expected = result(name), MICE[name]
    assert found["status"] == "finished", found["message"]
    assert np.abs((values_of(found, "coef") - expected["coef"]) / expected["se"]).max() < 0.25
    assert values_of(found, "se") == pytest.approx(expected["se"], rel=0.12)
    assert values_of(found, "fmi") == pytest.approx(expected["fmi"], abs=0.15)
    assert found["imputation"]["complete_df"] == expected["complete_df"]
    assert found["rounds"] <= 23


def test_degrees_of_freedom_and_missing_information_are_those_of_mice():
    for one in MICE.values():
        imputation = {**one, "missing": {"x": 1}}
        for error, between, *expected in zip(one["se"], one["between"], one["df"], one["fmi"], strict=True):
            assert barnard_rubin(imputation, error**2, between) == pytest.approx(expected, rel=1e-3)


def test_contrasts_and_tests_use_the_pooled_covariance_matrix():
    found = json.loads(json.dumps(result("cox")))
    term = found["coefficients"][3]
    assert np.sqrt(np.diag(found["covariance"])) == pytest.approx(values_of(found, "se"))
    assert contrast(found, {term["term"]: -2})["p"] == pytest.approx(term["p"])
    assert wald_test(found, term["term"])["p"] == pytest.approx(term["p"])


def test_the_joint_test_is_d1():
    """W = I and (1 + 1/5) B = diag(0.6, 0.2), so r = 0.4, 2 D1 = (9 + 16) / 1.4, and df = 4 + 4 (1 + 0.75 / 0.4)²."""
    found = {
        "coefficients": [{"term": "a", "coef": 3}, {"term": "b", "coef": 4}],
        "covariance": [[1.6, 0], [0, 1.2]],
        "term_groups": [],
        "imputation": {"imputations": 5, "between": [[0.5, 0], [0, 1 / 6]], "complete_df": 100},
    }
    test = wald_test(found, "a", "b")
    assert (test["chi_squared"], test["denominator_df"]) == pytest.approx((25 / 1.4, 37.0625))


def test_text_shows_what_was_imputed():
    found = result("cox")
    assert dict(summary(found))["imputed values"] == "chol 134, copper 108, ast 106; 40 imputations"
    assert found["rows_used"] == 418
    assert found["curves"]
    assert result_tables(found)[0].headings[-2:] == ["df", "missing information"]


def test_draws_have_the_conditional_distribution():
    covariance = np.array([[2.0, 0.8, 0.5], [0.8, 1.0, -0.3], [0.5, -0.3, 1.5]])
    values = np.tile([[1.0], [np.nan], [np.nan]], 40_000)
    table = IncompleteTable(np.ones((1, 40_000)), values, has_own_intercepts=False)
    drawn = table.imputed(
        Parameters(np.array([[0.0], [1.0], [2.0]]), np.linalg.cholesky(covariance)), RandomStream(b"")
    )
    assert drawn.mean(axis=1) == pytest.approx([1, 1.4, 2.25], abs=0.02)
    assert np.cov(drawn[1:]) == pytest.approx(np.array([[0.68, -0.5], [-0.5, 1.375]]), abs=0.03)


def test_parameters_have_the_posterior_moments():
    products, stream = np.array([[4.0, 2.0, 0.0], [2.0, 11.0, 3.0], [0.0, 3.0, 20.0]]), RandomStream(b"")
    draws = [drawn_parameters(products, 1, 13, stream) for _ in range(1500)]
    covariance = np.array([[10, 3], [3, 20]]) / (13 - 2 - 1)
    assert np.mean([one.root @ one.root.T for one in draws], axis=0) == pytest.approx(covariance, abs=0.08)
    assert np.cov([one.slopes[:, 0] for one in draws], rowvar=False) == pytest.approx(covariance / 4, abs=0.06)


def test_a_site_without_the_column_is_imputed_too():
    table = trial(1200, lacking=slice(0, None, 4))
    found = ImputedStudy(table).fit({**LINEAR, "imputations": 5, "errors": "robust"})[0]
    assert found["imputation"]["missing"] == {"x": 300}
    assert values_of(found, "coef") == pytest.approx([1, 1, 0], abs=0.15)


def test_without_missing_values_the_result_is_that_of_complete_cases():
    imputed, plain = ImputedStudy(trial(lacking=[])).fit({**LINEAR, "name": "a"}, {**LINEAR, "imputations": 0})
    assert imputed["rounds"] == 3
    assert "No value is missing, so nothing was imputed." in imputed["notes"]
    for key in ("coef", "se", "p"):
        assert values_of(imputed, key) == pytest.approx(values_of(plain, key))


def test_draws_depend_on_the_secret_and_repeat_with_the_round():
    study = ImputedStudy(changed(trial(), "z", slice(40, 80), np.nan))
    study.run_task(task := study.planned_task(LINEAR))
    engine, shard = analysis_engine(task), study.shards[0]
    for start in (study.starts[-5], study.starts[-1]):
        again = replace(start, number=start.number + 1)
        first, second, other = (
            engine.statistic(one, shard, SiteRules(secret=secret)).values
            for one, secret in ((start, b"a"), (again, b"a"), (start, b"b"))
        )
        assert (first == second).all()
        assert (first != other).any()
        with pytest.raises(DatasetError, match="secret"):
            engine.statistic(start, shard)


def changed(table, name, rows, value):
    table[name][rows] = value
    return table


@pytest.mark.parametrize(
    ("table", "formula", "failure", "words"),
    [
        (trial(lacking=slice(0, 4)), "x + z", "few_missing", "so few rows lack x that"),
        (trial(lacking=slice(0, 5)), "x + z + arm", "few_missing", "so few rows lack x that"),
        (trial(lacking=np.arange(240) % 4 > 0), "x + z", "few_observed", "have values of x"),
        (changed(trial(), "arm", slice(0, 30), ""), "x + arm", "not_imputable", "some rows lack arm,"),
        (trial(), "x * arm + z", "not_imputable", "some rows lack x,"),
        (trial(), "spline(x, 0, 3, 6) + z", "not_imputable", "some rows lack x,"),
        (trial(), "cut(x, 3) + z", "not_imputable", "some rows lack x,"),
        (trial(), "x + power(x, 2) + z", "not_imputable", "some rows lack x,"),
        (changed(trial(), "arm", slice(1, 60), "b"), "x + arm", "sparse_missing", "(x for arm = a)"),
        (changed(trial(), "arm", slice(61, None), "b"), "x + arm", "sparse_missing", "(x for arm = a)"),
    ],
)
def test_unsafe_or_unsupported_missing_values_fail_before_any_number_is_summed(table, formula, failure, words):
    study = ImputedStudy(table)
    found = study.fit({**LINEAR, "formula": formula})[0]
    assert (found["failure"], found["rounds"]) == (failure, 1)
    assert words in found["message"]
    assert len(study.totals) <= (4 if failure == "sparse_missing" else 3)


def test_the_advice_to_leave_incomplete_rows_out_works_and_an_analysis_fails_alone():
    table = changed(changed(trial(), "z", [100, 101], np.nan), "arm", [102], "")
    advised = {**LINEAR, "name": "advised", "subset": "z > -100 and arm in [a, b]"}
    failed, found = ImputedStudy(table).fit(LINEAR, advised)
    assert (failed["failure"], found["status"], found["rows_used"]) == ("not_imputable", "finished", 237)


def test_a_site_objects_to_an_extreme_value_or_under_its_own_minimum():
    study = ImputedStudy(changed(trial(), "x", 100, 1e4))
    assert study.fit(LINEAR)[0]["failure"] == "objected"
    assert "stands alone in x" in study.objections[0][0]
    study = ImputedStudy(trial(lacking=slice(0, 16)))
    study.rules = {1: SiteRules(min_cell=20)}
    assert study.fit(LINEAR)[0]["failure"] == "objected"
    assert "the missing values of x" in study.objections[1][0]


def test_each_subgroup_is_imputed_separately():
    study = ImputedStudy(trial())
    found = study.run_task(study.planned_task({**LINEAR, "formula": "x + z", "by": "arm"}))
    assert [one["imputation"]["missing"] for one in found["analyses"]] == [{"x": 32}, {"x": 28}]
    assert found["subgroups"][0]["estimates"][0]["p"] == found["analyses"][0]["coefficients"][0]["p"]


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"weights": "z", "formula": "x"}, "cannot be combined with `weights`"),
        ({"errors": "clustered"}, "cannot be combined with `errors = clustered`"),
        ({"site_effects": "random"}, "cannot be combined with `site_effects = random`"),
        ({"per_site": True}, "cannot be combined with `per_site`"),
        ({"formula": "x * arm"}, "no column that can be imputed"),
        (
            {
                "formula": f"x + cut(z, {', '.join(map(str, range(19)))}) * arm + z * arm + power(z, 2) * arm",
                "imputations": 100,
            },
            "use at most 9. imp",
        ),
    ],
)
def test_other_options_and_large_vectors_are_refused_at_publication(settings, words):
    with pytest.raises((PlanError, UnsupportedTaskError), match=words):
        analysis_engine(ImputedStudy(trial()).planned_task({**LINEAR, **settings}))
