"""Contrasts, joint tests and spline curves from a result equal those of R's fits."""

import json
import subprocess
import sys

import pytest
from scipy.stats import f_oneway

from bflnode.fl.analyses.regressions.inference import InferenceError, contrast, spline_curve, wald_test, with_reference
from bflnode.node.reports.analysis_tables import result_tables, summary, title
from tests.fl.analyses.clinical import COLON, REFERENCES, PlannedStudy, read, study_result
from tests.fl.analyses.sites import Study, patients


def result(name):
    return json.loads(json.dumps(study_result(name)[0]))


def test_terms_with_several_coefficients_get_joint_tests():
    tests, expected = result("colon formula")["joint_tests"], REFERENCES["colon formula"]["joint"]

    assert [(one["term"], one["df"]) for one in tests] == [("rx", 2), ("spline(age)", 3), ("rx:sex", 2)]
    assert [one["chi_squared"] for one in tests[1:]] == pytest.approx([expected["age"], expected["interaction"]])


def test_the_joint_test_of_least_squares_is_the_analysis_of_variance():
    columns, _, site, days = patients()
    found = Study({"stage": columns["stage"]}, days, site).run("linear", has_site_effects=False)

    groups = [days[columns["stage"] == level] for level in ("I", "II", "III")]
    assert wald_test(found, "stage")["p"] == pytest.approx(f_oneway(*groups).pvalue)


def test_another_reference_level_equals_a_new_fit():
    effects, expected = with_reference(result("colon"), "rx", "Lev"), REFERENCES["colon against Lev"]

    assert list(effects) == ["Obs", "Lev+5FU"]
    for key in ("coef", "se"):
        assert [one[key] for one in effects.values()] == pytest.approx(expected[key][:2])


def test_a_contrast_gives_the_effect_in_the_other_subgroup():
    table = read("colon")
    study, formula = PlannedStudy({**table, "male": table["sex"], "female": 1 - table["sex"]}), "obstruct * {}"
    women, men = study.fit(*({**COLON, "formula": formula.format(name)} for name in ("male", "female")))

    effect = contrast(women, {"obstruct": 1, "obstruct:male": 1})

    assert effect == pytest.approx({key: men["coefficients"][0][key] for key in effect})


def test_a_spline_curve_equals_that_of_natural_splines():
    expected = REFERENCES["colon formula"]["age_curve"]
    curve = spline_curve(result("colon formula"), "age", expected["at"], expected["reference"])

    for key in ("coef", "se"):
        assert [one[key] for one in curve] == pytest.approx(expected[key])
    assert spline_curve(result("colon formula"), "age", [60], 60)[0]["ratio_high"] == 1


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        (lambda found: contrast(found, {"Age": 1}), "no coefficient 'Age': choose from rx_Lev, rx_Lev.5FU, sex,"),
        (lambda found: contrast(found, {"age": float("nan")}), "not a finite number"),
        (lambda found: wald_test(found, "rx:sex"), "no coefficient 'rx:sex': choose from rx, sex,"),
        (wald_test, "needs a term"),
        (lambda found: with_reference(found, "rx", "none"), "no level 'none' with rows: choose from Obs, Lev,"),
        (lambda found: with_reference(found, "age", "60"), "name a categorical main effect"),
        (lambda found: spline_curve(found, "age", [50], 60), r"no term 'spline\(age\)': choose from rx,"),
        (lambda found: wald_test({**found, "covariance": []}, "rx"), "no covariance matrix"),
    ],
)
def test_a_request_that_the_result_cannot_answer_lists_the_choices(request_, message):
    with pytest.raises(InferenceError, match=message):
        request_(result("colon"))


@pytest.mark.slow
def test_the_printed_result_has_the_tests_and_names_the_method():
    tables = {table.title: table.rows for table in result_tables(result("colon"))}

    assert tables["Joint Wald tests"] == [["rx", "12.27", "2", "0.002"]]
    assert tables["Tests of proportional hazards, against log time"][-1] == ["(all terms)", "19.30", "6", "0.004"]
    assert dict(summary(result("colon")))["concordance"] == "0.646"
    assert dict(summary(result("cgd")))["standard errors"] == "robust (HC0), clustered by person"
    assert dict(summary(result("rhdnase")))["SD of site intercepts"] == f"{REFERENCES['rhdnase']['site_sd']:.3f}"
    assert title(result("mathachieve")) == "Linear regression of score, with random site intercepts"
    assert title(result("cohorts")).endswith("with a common baseline hazard in 14 intervals")


def test_inference_needs_no_torch():
    code = "import sys, bflnode.fl.analyses.regressions.inference; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-P", "-c", code], check=True)
