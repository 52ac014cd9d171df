"""Every type of regression, with every option, equals R's result on the pooled rows."""

from itertools import accumulate, product
from operator import or_

import numpy as np
import pytest

from tests.fl.analyses.clinical import REFERENCES, STUDIES, PlannedStudy, difference, read, study_result
from tests.fl.analyses.sites import values_of

OUTCOMES = {
    "linear": {"outcome": "score"},
    "logistic": {"outcome": "ill", "event": 1},
    "poisson": {"outcome": "visits"},
    "cox": {"outcome": "status", "event": 1, "time": "time"},
}
OFFSET, WEIGHTS = {"offset": "log(years)"}, {"weights": "weight"}


def generated(cases, version=PlannedStudy.version):
    """The findings of one plan. `cases` has each analysis' settings, by a name that starts with its kind."""
    kinds = [name.split()[0] for name in cases]
    plan = [
        {"analysis": kind, "formula": "x + arm", **OUTCOMES[kind], **settings}
        for kind, settings in zip(kinds, cases.values(), strict=True)
    ]
    study = PlannedStudy(read("generated"), has_unit=plan[0].get("errors") == "clustered")
    study.version = version
    return dict(zip(cases, study.fit(*plan), strict=True))


def assert_cox_diagnostics(found, name):
    if found["options"]["propensity"]:  # only version 2 has the weighted test
        found = found | {"hazards_tests": study_result(name, 2)[0]["hazards_tests"]}
    expected, tests = REFERENCES[name], found["hazards_tests"]
    assert [one["chi_squared"] for one in tests] == pytest.approx(list(expected["hazards"].values()), rel=1e-5)
    assert [one["p"] for one in tests] == pytest.approx(list(expected["hazards_p"].values()), rel=1e-5)
    metrics = [found["metrics"][key] for key in ("concordance", "log_likelihood")]
    assert metrics == pytest.approx([expected["concordance"], expected["log_likelihood"]], rel=1e-6)


@pytest.mark.parametrize("name", STUDIES)
def test_a_published_study_equals_r_in_few_rounds(name):
    (found, rounds), expected = study_result(name), REFERENCES[name]

    assert difference(found, name) < (1e-4 if "site_sd" in expected else 1e-6)
    assert rounds <= STUDIES[name][1] + 2
    assert found["metrics"].get("site_sd", 0) == pytest.approx(expected.get("site_sd", 0), rel=1e-4)
    if "hazards" in expected:
        assert_cox_diagnostics(found, name)


def test_fourteen_constant_hazards_come_close_to_the_unstratified_cox_model():
    found, expected = study_result("cohorts")[0], REFERENCES["cohorts cox"]

    assert np.abs((values_of(found, "coef") - expected["coef"]) / expected["se"]).max() < 0.05


@pytest.mark.parametrize("kind", ["linear", "logistic", "poisson"])
@pytest.mark.slow
def test_offsets_and_weights_combine_with_all_intercepts_and_standard_errors(kind):
    extras = {"plain": {}, "offset": OFFSET, "weights": OFFSET | WEIGHTS}
    for errors in (["model", "robust"], ["clustered"]):
        cases = {
            f"{kind} {sites} {extra} {error}": {"site_effects": sites == "own", "errors": error, **extras[extra]}
            for sites, extra, error in product(["own", "common"], extras, errors)
        }
        for name, found in generated(cases).items():
            assert difference(found, name) < 1e-6, name


@pytest.mark.parametrize("errors", ["model", "robust", "clustered"])
@pytest.mark.slow
def test_cox_regression_combines_entry_strata_offset_and_weights(errors):
    added = [{"errors": errors}, {"entry": "entry"}, {"strata": "stage"}, OFFSET, WEIGHTS]
    names = (f"cox {extra} {errors}" for extra in ("plain", "entry", "strata", "offset", "weights"))

    cases = dict(zip(names, accumulate(added, or_), strict=True))
    for name, found in generated(cases).items():
        assert difference(found, name) < 1e-6, name
        if "weights" in name and errors != "model":  # only version 2 has the weighted test
            found["hazards_tests"] = generated({name: cases[name]}, 2)[name]["hazards_tests"]
        assert_cox_diagnostics(found, name)


def test_piecewise_hazards_combine_with_entry_offset_weights_and_clusters():
    options = {"site_effects": False, "hazard_cuts": [4, 8, 15], "entry": "entry", "errors": "clustered"}
    (found,) = generated({"cox": options | OFFSET | WEIGHTS}).values()

    assert difference(found, "piecewise clustered") < 1e-6


@pytest.mark.slow
def test_random_intercepts_equal_lme4_also_where_sites_do_not_differ():
    cases = {"linear random": OFFSET, "linear random flat": {"outcome": "flat"}}
    cases |= {"logistic random": {}, "poisson random": OFFSET}

    for name, found in generated({name: own | {"site_effects": "random"} for name, own in cases.items()}).items():
        assert difference(found, name) < 1e-4, name
        assert found["metrics"]["site_sd"] == pytest.approx(REFERENCES[name]["site_sd"], rel=1e-4, abs=1e-8)
