"""Estimates per site and per subgroup, against R's fits and metafor."""

import numpy as np
import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.comparisons.site_estimates import ESTIMATES
from bflnode.fl.analyses.layout import unpack
from bflnode.fl.analyses.staged.members import Stage
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.node.reports.analysis_tables import result_tables
from bflnode.node.reports.study_tables import plan_tables
from tests.fl.analyses.clinical import COLON, PlannedStudy, read
from tests.fl.analyses.comparisons.test_table_one import EXPECTED, with_categories

TERMS = {"formula": "reference(rx, Obs) + age"}
MODELS = {
    "cox": COLON,
    "logistic": {"analysis": "logistic", "outcome": "status", "event": 1},
    "linear": {"analysis": "linear", "outcome": "time"},
}
OWN = {"analysis": "linear", "outcome": "y", "formula": "arm + age", "per_site": True}


def assert_equal_to_r(comparison, expected):
    assert comparison["term"] == "rx_Lev"
    for key in ("coef", "se"):
        assert [one[key] for one in comparison["estimates"]] == pytest.approx(
            expected[key], abs=1e-6 * expected["se"][0]
        )
    found = {key: comparison["heterogeneity"][key] for key in expected["heterogeneity"]}
    assert found == pytest.approx(expected["heterogeneity"], rel=1e-5)


def five_sites():
    draw, site = np.random.default_rng(0), np.repeat(np.arange(5), [60, 70, 50, 80, 90])
    arm = np.array(["a", "b", "c"])[np.arange(len(site)) % 3]
    return {"site": site, "arm": arm, "age": draw.normal(60, 10, len(site)), "y": draw.normal(size=len(site))}


def shown_sites(found):
    return [one["label"] for one in found["per_site"][0]["estimates"]]


@pytest.mark.parametrize("name", MODELS)
def test_the_sites_estimates_equal_those_of_r_and_cost_no_round(name):
    study = PlannedStudy(read("colon"))
    found, pooled = study.fit({**MODELS[name], **TERMS, "per_site": True}, {**MODELS[name], **TERMS})

    assert_equal_to_r(found["per_site"][0], EXPECTED["sites"][name])
    assert (found["coefficients"], found["rounds"]) == (pooled["coefficients"], pooled["rounds"])
    assert "per_site" not in pooled
    assert [table.name for table in result_tables(found)][-2:] == ["sites", "sites-heterogeneity"]


def test_subgroups_share_one_table():
    study = PlannedStudy(with_categories(read("colon"), ["sex"]))
    found = study.run_task(study.planned_task({**COLON, **TERMS, "by": "sex"}))

    assert_equal_to_r(found["subgroups"][0], EXPECTED["subgroups"])
    assert [row[:3] for row in plan_tables(found)[0].rows[:2]] == [["rx_Lev", "0", "445"], ["rx_Lev", "1", "484"]]


def test_a_subgroup_with_another_reference_level_is_not_compared():
    table = five_sites()
    table["ward"] = np.where((table["arm"] != "a") & (table["age"] > 60), "late", "early")
    study = PlannedStudy(table)
    found = study.run_task(study.planned_task({**OWN, "per_site": False, "by": "ward"}))

    assert {own["label"] for one in found["subgroups"] for own in one["estimates"]} == {"early"}
    assert "leave out ward = late" in found["notes"][-1]


@pytest.mark.parametrize("fault", ["rare level", "absent level", "extreme value", "raised minimum"])
def test_a_site_that_fails_alone_sends_nothing_and_the_smallest_other_covers_it(fault):
    table = five_sites()
    kept = {"rare level": 6, "absent level": 0}.get(fault, 60)
    table["arm"][kept:60] = np.where(table["arm"][kept:60] == "a", "b", table["arm"][kept:60])
    table["age"][0] += 350 * (fault == "extreme value")
    study = PlannedStudy(table)
    study.rules = {0: SiteRules(min_cell=25)} if fault == "raised minimum" else {}
    found = study.run_task(task := study.planned_task(OWN))

    assert (shown_sites(found), found["rows_used"]) == (["site 2", "site 4", "site 5"], 350)
    assert "2 of 5 sites have no estimates of their own" in " ".join(found["notes"])
    (member,) = analysis_engine(task).members
    sent = unpack(member.layout(Stage.OUTCOME, 1), study.totals[-1].values[: member.length])[ESTIMATES]
    assert np.flatnonzero(sent.reshape(64, -1).any(axis=1)).tolist() == [1, 3, 4]


def test_two_subsets_that_differ_by_one_person_at_a_site_leave_it_out():
    table = five_sites()
    table["rank"] = np.where((table["site"] > 0) & (np.arange(350) % 2 == 0), 1.0, 0.0)
    table["rank"][0] = 1
    every, most = PlannedStudy(table).fit(OWN, {**OWN, "subset": "rank < 1"})

    assert (len(shown_sites(every)), shown_sites(most)) == (5, ["site 2", "site 4", "site 5"])


def test_random_intercepts_have_no_estimates_per_site():
    with pytest.raises(UnsupportedTaskError, match="remove those, or `per_site`"):
        PlannedStudy(five_sites()).fit({**OWN, "site_effects": "random"})
