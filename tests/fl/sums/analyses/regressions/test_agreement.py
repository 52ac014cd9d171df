"""Every type of regression, with every option, equals R's result on the pooled rows."""

import numpy as np
import pytest

from tests.fl.sums.analyses.clinical import REFERENCES, STUDIES, PlannedStudy, difference, read, study_result
from tests.fl.sums.analyses.sites import values_of

OUTCOMES = {
    "linear": {"outcome": "score"},
    "logistic": {"outcome": "ill", "event": 1},
    "poisson": {"outcome": "visits"},
    "cox": {"outcome": "status", "event": 1, "time": "time"},
}
OFFSET, WEIGHTS = {"offset": "log(years)"}, {"weights": "weight"}


def generated(kind, **settings):
    study = PlannedStudy(read("generated"), has_unit=settings.get("errors") == "clustered")
    (found,) = study.fit({"analysis": kind, "formula": "x + arm", **OUTCOMES[kind], **settings})
    return found


def assert_cox_diagnostics(found, name):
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


@pytest.mark.parametrize("errors", ["model", "robust", "clustered"])
@pytest.mark.parametrize("sites", ["own", "common"])
@pytest.mark.parametrize("kind", ["linear", "logistic", "poisson"])
def test_offsets_and_weights_combine_with_all_intercepts_and_standard_errors(kind, sites, errors):
    for extra, settings in {"plain": {}, "offset": OFFSET, "weights": OFFSET | WEIGHTS}.items():
        found = generated(kind, site_effects=sites == "own", errors=errors, **settings)

        assert difference(found, f"{kind} {sites} {extra} {errors}") < 1e-6


@pytest.mark.parametrize("errors", ["model", "robust", "clustered"])
def test_cox_regression_combines_entry_strata_offset_and_weights(errors):
    settings = {}
    options = {"plain": {}, "entry": {"entry": "entry"}, "strata": {"strata": "stage"}}
    for extra, added in {**options, "offset": OFFSET, "weights": WEIGHTS}.items():
        settings |= added
        found = generated("cox", errors=errors, **settings)

        assert difference(found, f"cox {extra} {errors}") < 1e-6
        assert_cox_diagnostics(found, f"cox {extra} {errors}")


def test_piecewise_hazards_combine_with_entry_offset_weights_and_clusters():
    options = {"entry": "entry", "errors": "clustered", **OFFSET, **WEIGHTS}
    found = generated("cox", site_effects=False, hazard_cuts=[4, 8, 15], **options)

    assert difference(found, "piecewise clustered") < 1e-6


@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("linear random", OFFSET),
        ("linear random flat", {"outcome": "flat"}),
        ("logistic random", {}),
        ("poisson random", OFFSET),
    ],
)
def test_random_intercepts_equal_lme4(name, settings):
    found = generated(name.split()[0], site_effects="random", **settings)

    assert difference(found, name) < 1e-4
    assert found["metrics"]["site_sd"] == pytest.approx(REFERENCES[name]["site_sd"], rel=1e-4, abs=1e-8)
