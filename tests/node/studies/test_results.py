"""The results of a plan that ran without a network. statsmodels_values.py made the reference values."""

import csv
import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from bflnode.studies import AnalysisFailed, Frame, InferenceError, Results, Series, StudyError
from tests.fl.analyses.clinical import PlannedStudy, read

EXPECTED = json.loads(Path(__file__).with_name("statsmodels_values.json").read_text())
DEATH = "Surv(time, status == 1) ~ "
MODELS = {
    "linear": "age ~ rx * sex + nodes",
    "logistic": "status == 1 ~ rx * sex + nodes",
    "poisson": "nodes ~ rx * sex + age",
    "cox": f"{DEATH}rx * sex + nodes",
}
OTHERS = (
    {"name": "baseline", "analysis": "describe", "columns": ["age", "sex"], "by": "rx"},
    {"name": "by-arm", "analysis": "cox", "formula": f"{DEATH}node4", "by": "rx"},
    {"name": "smooth", "analysis": "cox", "formula": f"{DEATH}rx + spline(age, 39, 55, 67, 77)"},
    {"name": "broken", "analysis": "cox", "formula": f"{DEATH}log(nodes)"},
)


@pytest.fixture(scope="module")
def results():
    study = PlannedStudy(read("colon"))
    models = ({"name": kind, "analysis": kind, "formula": formula} for kind, formula in MODELS.items())
    return Results(study.run_task(study.planned_task(*models, *OTHERS)), "paper")


@pytest.mark.parametrize("kind", MODELS)
def test_attributes_and_tests_equal_those_of_statsmodels(results, kind):
    fit, expected = results[kind], EXPECTED[kind]
    restrictions = np.array(expected["restrictions"])
    found = {name: getattr(fit, name) for name in ("params", "bse", "tvalues", "pvalues", "nobs")}
    found |= {"conf_int": fit.conf_int(), "conf_int_90": fit.conf_int(alpha=0.1), "cov_params": fit.cov_params()}
    for name, test in (("interaction", fit.wald_test("rx:sex")), ("matrix", fit.wald_test(restrictions))):
        found[name] = [test.statistic, test.pvalue]
    found["contrast"] = fit.contrast(dict(zip(fit.params.index, restrictions[0], strict=True)))[["coef", "se", "p"]]

    for name, values in found.items():
        assert np.asarray(values) == pytest.approx(np.array(expected[name]), rel=1e-5), name


def test_results_are_pandas_objects_and_combine_by_label(results):
    fit = results["linear"]
    values = {name: float(number) for number, name in enumerate(fit.params.index)}
    patient = pd.Series(dict(reversed(values.items())))
    expected = sum(one["coef"] * values[one["term"]] for one in fit.findings["coefficients"])

    assert (type(fit.params), type(fit.conf_int())) == (Series, Frame) == (pd.Series, pd.DataFrame)
    assert [(fit.params * patient).sum(), (patient * fit.params).sum(), fit.params @ patient] == [
        pytest.approx(expected)
    ] * 3
    assert fit.contrast(patient)["coef"] == pytest.approx(expected)
    assert fit.wald_test(pd.DataFrame([patient])) == fit.wald_test(patient.to_dict())


def test_hypotheses_can_be_terms_weights_or_both(results):
    fit = results["cox"]
    weights = [{"rx_Lev+5FU:sex": 1}, {"rx_Obs:sex": 2}]
    joint = fit.wald_test("rx:sex", "nodes")

    assert fit.wald_test(weights, "nodes").statistic == pytest.approx(joint.statistic)
    assert (joint.df_num, joint.df_denom) == (3, None)
    assert fit.wald_test_terms().loc["nodes", "pvalue"] == pytest.approx(fit.pvalues["nodes"])
    assert fit.with_reference("rx", "Obs").loc["Lev", "coef"] == -fit.params["rx_Obs"]
    assert results["smooth"].spline_curve("age", [60, 70], reference=60).loc[60, "ratio"] == 1


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda results: results["broken"], AnalysisFailed, r"analysis broken failed: .*nodes"),
        (lambda results: results["absent"], KeyError, "choose from linear, logistic"),
        (lambda results: results.params, StudyError, r"select one, such as results\['linear'\]"),
        (lambda results: results["by-arm"].params, StudyError, r"such as results\['Lev'\]"),
        (lambda results: results["baseline"].params, InferenceError, "not a regression"),
        (lambda results: results["linear"].hazards_test(), InferenceError, "needs a Cox model"),
        (lambda results: results["cox"].conf_int(95), InferenceError, "between 0 and 1"),
        (lambda results: results["cox"].wald_test("rx:age"), InferenceError, "choose from rx, sex"),
        (lambda results: results["cox"].wald_test(np.eye(3)), InferenceError, "rows have 6 numbers"),
        (lambda results: results["cox"].wald_test({"sex": 0}), InferenceError, "not all 0"),
        (lambda results: results["cox"].wald_test("sex", {"sex": 2}), InferenceError, "perfectly correlated"),
        (lambda results: results["cox"].table_one(), StudyError, "no Table 1"),
        (lambda results: results.plot("forest"), StudyError, "several analyses have such a figure"),
        (lambda results: results["cox"].plot("forest", terms=["xr"]), StudyError, "no finished analysis has the term"),
        (lambda results: results["linear"].plot("survival"), StudyError, r"choose from plot\('forest'\)"),
        (lambda results: results["cox"].plot("spline"), StudyError, r"choose from plot\('forest'"),
    ],
)
def test_a_question_without_an_answer_names_the_choices(results, call, error, message):
    with pytest.raises(error, match=message):
        call(results)


def test_a_plan_lists_its_analyses_subgroups_and_failures(results):
    assert list(results) == [*MODELS, "baseline", "by-arm", "smooth", "broken"]
    assert list(results.failures) == ["broken"]
    assert {level: results["by-arm", level].nobs for level in results["by-arm"]} == {
        "Lev": 310,
        "Lev+5FU": 304,
        "Obs": 315,
    }
    assert results["by-arm"].plot("subgroups").svg == results.plot("subgroups").svg
    assert results["cox"]["cox"].nobs == results["cox"].nobs


def test_a_summary_has_every_analysis_and_keeps_names_as_text(results):
    text = str(results.summary())
    assert all(
        part in text for part in ("by-arm (rx = Obs): Cox", "broken: Cox", "hazard ratio", "Characteristics by rx")
    )

    hostile = Results(json.loads(json.dumps(results["cox"].findings).replace("nodes", "<script>\\u001b")), "x")
    for shown in (hostile.summary(), hostile.params.to_frame(), hostile.cov_params()):
        assert "&lt;script&gt;" in shown._repr_html_()
        assert "<script>" not in shown._repr_html_()
        assert "\x1b" not in repr(shown)


def test_files_have_full_precision_and_replace_nothing_unasked(results, tmp_path):
    fit = results["cox"]
    assert fit.save(tmp_path) == fit.save(tmp_path)
    with (tmp_path / "estimates.csv").open(encoding="utf-8-sig") as file:
        assert {row["term"]: float(row["se"]) for row in csv.DictReader(file)} == fit.bse.to_dict()
    assert (tmp_path / "forest.svg").read_text() == fit.plot("forest")._repr_svg_()
    with pytest.raises(FileExistsError):
        results["logistic"].save(tmp_path)


def test_the_summary_compares_the_subgroups(results):
    assert all("Heterogeneity by rx" in one.summary().as_text() for one in (results, results["by-arm"]))


def test_an_interaction_is_tested_with_its_factors_in_any_order(results):
    assert results["cox"].wald_test("sex:rx") == results["cox"].wald_test("rx:sex")
