"""The count of the sites whose outcome contradicts a pooled logistic regression."""

import numpy as np
import pytest

from bflnode.fl.analyses.staged.site_rules import SiteRules
from tests.fl.analyses.clinical import PlannedStudy

MODEL = {"analysis": "logistic", "formula": "ill == 1 ~ a + b"}


def study(sizes=(400, 400, 400, 400), spoil=np.positive, *, effect=1.0, intercept=0.0):
    """`spoil` changes the outcome of the first site."""
    random, site = np.random.default_rng(7), np.repeat(np.arange(len(sizes)), sizes)
    a, b = random.normal(size=(2, len(site)))
    ill = 1.0 * (random.random(len(site)) < 1 / (1 + np.exp(-intercept - effect * (a - 0.7 * b))))
    ill[site == 0] = spoil(ill[site == 0])
    half = np.where(np.arange(len(site)) % 2, "odd", "even")
    weight, gappy = random.uniform(1, 3, len(site)), np.where(np.arange(len(site)) % 7, b, np.nan)
    return PlannedStudy({"site": site, "a": a, "b": b, "ill": ill, "half": half, "weight": weight, "gappy": gappy})


def reverse(outcome):
    return 1 - outcome


def slip(outcome):
    return np.roll(outcome, 1)


def site_notes(found):
    codes = ("contradicting-sites", "no-site-check")
    return [one["text"].partition(" the outcome")[0] for one in found["typed_notes"] if one["code"] in codes]


@pytest.mark.parametrize("spoil", [reverse, slip])
@pytest.mark.parametrize(
    "options",
    [{}, {"site_effects": False}, {"weights": "weight", "errors": "robust"}, {"offset": "log(weight)"}],
    ids=str,
)
def test_a_spoilt_site_is_counted_once_and_only_that_site_learns_it(spoil, options):
    sites = study(spoil=spoil)
    (found,) = sites.fit(MODEL | options | {"name": "risk"})

    assert site_notes(found) == ["Warning: at 1 of 4 sites"]
    assert sites.contradicted == [["risk"], [], [], []]


@pytest.mark.parametrize("options", [{}, {"errors": "robust"}, {"site_effects": "random"}, {"per_site": True}], ids=str)
@pytest.mark.parametrize("spoil", [np.positive, reverse])
def test_estimates_and_rounds_are_those_of_version_3_which_has_no_note(options, spoil):
    sites = study((200,) * 10 if options.get("site_effects") else (400,) * 4, spoil)
    (found,) = sites.fit(MODEL | options)
    sites.version = 3
    (earlier,) = sites.fit(MODEL | options)

    for key in ("coefficients", "covariance", "rounds"):
        assert found[key] == earlier[key]
    assert (len(site_notes(found)), site_notes(earlier), any(sites.contradicted)) == (spoil is reverse, [], False)


def test_a_reversed_site_with_most_rows_reverses_the_model_and_the_other_sites_are_counted():
    sites = study((3200, 300, 300, 300), reverse)
    (found,) = sites.fit(MODEL)

    assert found["coefficients"][0]["coef"] < 0
    assert site_notes(found) == ["Warning: at 3 of 4 sites"]
    assert [bool(one) for one in sites.contradicted] == [False, True, True, True]
    assert "If one site has most of the rows, its data may be the wrong one" in str(found["notes"])


def test_a_model_without_any_effect_has_no_note():
    assert site_notes(study(effect=0.0).fit(MODEL)[0]) == []


def test_each_subgroup_has_its_own_count():
    sites = study((800,) * 4, lambda ill: np.where(np.arange(len(ill)) % 2, 1 - ill, ill))
    found = sites.fit(MODEL | {"by": "half"})

    assert [site_notes(one) for one in found] == [[], ["Warning: at 1 of 4 sites"]]
    assert ["odd" in label for label in sites.contradicted[0]] == [True]


def test_a_site_with_fewer_persons_in_a_class_than_its_min_cell_sends_no_verdict():
    sites = study((50, 900, 900, 900), reverse, effect=2.0)
    assert site_notes(sites.fit(MODEL)[0]) == ["Warning: at 1 of 4 sites"]
    sites.rules = {0: SiteRules(min_cell=30)}
    assert site_notes(sites.fit(MODEL)[0]) == []


def test_a_fit_that_converges_before_the_check_repeats_one_round(monkeypatch):
    sites = study(spoil=reverse)
    (usual,) = sites.fit(MODEL)
    monkeypatch.setattr("bflnode.fl.analyses.regressions.site_check.NEAR_ERRORS", 0.0)
    (late,) = sites.fit(MODEL)

    assert (late["coefficients"], late["rounds"]) == (usual["coefficients"], usual["rounds"] + 1)
    assert site_notes(late) == site_notes(usual)


def test_an_imputed_model_says_that_it_has_no_check():
    sites = study(spoil=reverse)
    (found,) = sites.fit(MODEL | {"formula": "ill == 1 ~ a + gappy", "imputations": 2})

    assert "no-site-check" in [one["code"] for one in found["typed_notes"]]
