"""On untidy tables, each figure is within its tolerance of R's, or is withheld with the reason."""

import json
from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.node.reports.analysis_tables import result_tables
from tests.fl.analyses import untidy_study as untidy
from tests.fl.analyses.imputed import ImputedStudy
from tests.fl.sums.untidy import untidy_table

EXPECTED = json.loads(untidy.STORED.read_text())
WEIGHTED = {"analysis": "linear", "formula": "score ~ arm", "weights": {"propensity": "treated"}, "site_effects": False}
IMPUTED = untidy.IMPUTED["one_column"] | {"imputations": 5}


def notes(found):
    return {one["code"]: one["text"] for one in found["typed_notes"]}


@pytest.mark.parametrize("seed", range(len(EXPECTED)))
@pytest.mark.parametrize(
    "compare",
    [
        untidy.regressions,
        untidy.descriptions,
        untidy.evaluations,
        pytest.param(untidy.imputations, marks=pytest.mark.slow),
    ],
)
def test_every_figure_is_near_that_of_r(compare, seed):
    errors = list(compare(untidy_table(seed), EXPECTED[seed]))
    withheld = {name for kind, name, _ in errors if kind == "withheld"}

    assert [one for one in errors if not one[2] <= untidy.TOLERANCES.get(one[0], np.inf)] == []
    assert withheld <= {"two_columns: slow_imputation", "quartiles of load", "quartiles of titre"}


def test_detection_limits_are_exact_and_separate_groups_have_no_difference():
    found = ImputedStudy(untidy_table(0)).fit(untidy.TABLE_ONE)[0]

    for variables in (found["variables"], *(group["variables"] for group in found["table_one"]["groups"])):
        assert [one["quartile_bounds"][1] for one in variables[1:3]] == [[20, 20], [1.2, 1.2]]
    assert found["table_one"]["differences"]["regimen"] is None
    assert "share no level of regimen," in notes(found)["no-difference"]


def test_quartiles_that_too_few_rounds_leave_open_are_shown_as_ranges():
    study = ImputedStudy(untidy_table(0))
    found = study.run_task(replace(study.planned_task(untidy.TABLE_ONE), rounds=4))
    cells = {row[0]: row[1] for row in result_tables(found)[0].rows}

    assert "quartiles" not in found["variables"][1]
    assert cells["load, median [Q1, Q3]"].startswith("10 to 99 [10 to 99, ")


def test_the_curves_of_a_small_trial_reach_the_end_of_its_main_study():
    found = ImputedStudy(untidy_table(0, 300)).fit(untidy.TABLE_ONE)[0]

    assert [curve["points"][-1]["time"] for curve in found["curves"]] == [24] * 3
    assert "follow-up of most rows ends there" in notes(found)["curve-gaps"]


@pytest.mark.parametrize("has_site_effects", [False, True])
def test_a_site_with_one_arm_needs_the_same_site_effects_in_both_models(has_site_effects):
    model = untidy.TREATED | {"site_effects": has_site_effects}
    outcomes = (WEIGHTED | {"site_effects": one} for one in (has_site_effects, not has_site_effects))
    _, same, other = ImputedStudy(untidy_table(0)).fit(model, *outcomes)

    assert other["failure"] == "one_arm_site"
    assert abs(same["coefficients"][0]["coef"]) < 3 * same["coefficients"][0]["se"]
    assert "At 1 of 4 sites" in notes(same)["one-arm-sites"]
    assert ("balance" in same, "unknown-balance" in notes(same)) == (not has_site_effects, has_site_effects)


@pytest.mark.parametrize(("smokers", "min_cell"), [(2, 5), (8, 10)])
def test_the_weighted_sums_of_a_small_cell_never_leave(smokers, min_cell):
    table = untidy_table(0)
    table["smoker"][np.flatnonzero((table["smoker"] == "yes") & (table["arm"] == "drug"))[smokers:]] = "no"
    study = ImputedStudy(table)
    study.rules = {1: SiteRules(min_cell=min_cell)}
    found = study.fit(untidy.TREATED, WEIGHTED)[1]

    assert [one["smd_weighted"] is None for one in found["balance"]["terms"]] == [False, True, True]
    task = study.planned_task(untidy.TREATED, WEIGHTED)
    study.totals = study.totals[-1:] * len(study.totals)  # it waited for the weights, and ends with its round 2
    assert np.count_nonzero(study.sent(task, 2, index=1)["arm_sums"]) == 6


def test_subgroups_with_their_own_propensity_models_have_their_own_balance():
    by = {"by": "setting"}
    for found in ImputedStudy(untidy_table(0)).fit(untidy.TREATED | by, WEIGHTED | by)[2:]:
        assert sum(found["balance"]["rows"]) == found["rows_used"]


def test_sampling_weights_have_no_test_of_proportional_hazards():
    found = ImputedStudy(untidy_table(0)).fit(untidy.FITS["weighted_cox"])[0]

    assert (found["hazards_tests"], "invalid with" in notes(found)["no-hazards-test"]) == ([], True)


@pytest.mark.parametrize("obstacle", ["none", "lone row", "few sites", "owner"])
def test_the_complete_rows_are_summed_only_if_both_sets_of_rows_pass_the_checks(obstacle):
    table = untidy_table(0)
    is_missing = np.isnan(table["albumin"])
    if obstacle == "lone row":
        table["setting"][np.flatnonzero(is_missing & (table["setting"] == "outpatient") & (table["site"] == 0))[1:]] = (
            "inpatient"
        )
    if obstacle == "few sites":
        table["albumin"][is_missing & (table["site"] > 1)] = 3.5
    study = ImputedStudy(table)
    study.rules = {0: SiteRules(max_leverage=0.06)} if obstacle == "owner" else {}
    with untidy.repeatable_draws():
        found = study.fit(IMPUTED | {"formula": "score ~ setting + albumin"})[0]

    assert found["imputation"]["sweeps"] == (2 if obstacle == "none" else 15)


@pytest.mark.slow
def test_chains_that_drift_give_no_estimate_until_they_have_the_advised_rounds():
    study = ImputedStudy(untidy_table(0, 6000))
    task = study.planned_task(untidy.IMPUTED["two_columns"] | {"imputations": 5})
    with untidy.repeatable_draws():
        failed, found = (study.run_task(replace(task, rounds=rounds)) for rounds in (18, 130))

    assert failed["message"].startswith("the imputations of marker")
    assert "set rounds = 130" in failed["message"]
    assert abs(found["coefficients"][0]["coef"]) < 2.5 * found["coefficients"][0]["se"]
