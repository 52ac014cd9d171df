"""The rows and the design matrix of a plan, against R and through the engine."""

import json
from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses.design import Design
from bflnode.fl.analyses.rows import Selection
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.formulas.terms import Factor, PlanError
from tests.fl.analyses.sites import Study, values_of
from tests.fl.formulas.tables import FOLDER, planned_task, read_table, shard_of

CASES = {case["formula"]: case for case in json.loads((FOLDER / "references.json").read_text())}
LINEAR = {"analysis": "linear", "outcome": "y", "site_effects": "none"}


def least_squares(formula, table):
    """Estimates and errors in original units, the fitted terms, and the condition number of the internal matrix."""
    selection = Selection(planned_task({**LINEAR, "formula": formula}))
    design, rows = Design(selection, has_intercept=True), selection.rows(shard_of(table))
    fitted = design.fitted(np.array(design.counts(rows, True)["counts"]))
    matrix, back = design.matrix(fitted, rows).T, design.original_units(fitted)
    inverse = back @ np.linalg.pinv(matrix)
    residuals = rows.target - matrix @ np.linalg.lstsq(matrix, rows.target)[0]
    errors = np.sqrt((inverse**2).sum(axis=1) * (residuals @ residuals) / (len(rows) - len(fitted)))
    return inverse @ rows.target, errors, [design.terms[index] for index in fitted], np.linalg.cond(matrix)


def study_of(table):
    study = object.__new__(Study)
    study.shards = [shard_of(table, table["site"] == site) for site in (1, 2, 3, 4)]
    return study


def run(table, *analyses):
    """The findings of each analysis at four sites."""
    found = study_of(table).run_task(planned_task(*analyses))
    return found["analyses"] or [found]


def test_generated_formulas_give_the_estimates_of_r_or_are_refused():
    table, compared, refusals = read_table(), 0, []
    for formula, case in CASES.items():
        try:
            estimates, errors, terms, _ = least_squares(formula, table)
        except PlanError as error:
            refusals.append(str(error))
            continue
        if case["is_redundant"]:
            continue
        groups = list(dict.fromkeys(term.group for term in terms))
        assert [groups.index(term.group) for term in terms[1:]] == np.ravel(case["assign"]).tolist(), formula
        assert np.abs((estimates - case["estimates"]) / errors).max() < 1e-6, formula
        assert errors == pytest.approx(case["errors"], rel=1e-6), formula
        compared += 1
    assert [one for one in refusals if "lower-order terms" not in one and "not among the terms" not in one] == []
    assert compared == 207


@pytest.mark.parametrize("formula", ["a + a:x", "a + a:b", "a:x", "x + a:x", "a * b * c", "a + a:b + b:c", "x:z"])
def test_formulas_without_a_main_effect_are_coded_as_in_r(formula):
    assert least_squares(formula, read_table())[0] == pytest.approx(CASES[formula]["estimates"], rel=1e-7)


def test_every_formula_with_redundant_columns_in_r_is_refused():
    redundant = [formula for formula, case in CASES.items() if case["is_redundant"]]
    assert "a:b" in redundant
    for formula in redundant:
        with pytest.raises(PlanError):
            planned_task({**LINEAR, "formula": formula})


def test_interactions_are_centred_internally():
    assert least_squares("a * x * year", read_table())[3] < 10  # 1e9 for R's columns


def test_four_sites_get_the_estimates_of_r():
    formulas = ["a * x * year", "a + a:x", 'reference(b, "III") * spline(x, 45, 55, 65, 75) + log(z)']
    results = run(read_table(), *({**LINEAR, "formula": formula} for formula in formulas))
    for formula, found in zip(formulas, results, strict=True):
        assert found["status"] == "finished", found["message"]
        errors, estimates = (np.roll(values_of(found, key), 1) for key in ("se", "coef"))  # the intercept is last
        assert np.abs((estimates - CASES[formula]["estimates"]) / errors).max() < 1e-6
        assert errors == pytest.approx(CASES[formula]["errors"], rel=1e-6)
    assert [one["term"] for one in results[1]["coefficients"]][:3] == ["a_q", "a_p:x", "a_q:x"]
    assert results[2]["coefficients"][0]["reference"] == "III"


@pytest.mark.parametrize(
    ("settings", "failure", "text"),
    [
        ({"formula": "x + log(z)"}, "undefined_value", "log(z) is undefined"),
        ({"formula": "a * power(z, -1)"}, "undefined_value", "power(z, -1) is undefined"),
        ({"formula": "cut(x, 60, 200)"}, "sparse_interval", "cut(x, 60, 200)"),
        ({"formula": "spline(x, 45, 60, 60.1, 75)"}, "sparse_interval", "spline(x, 45, 60, 60.1, 75)"),
        ({"formula": "reference(b, III)", "subset": "b != III"}, "rare_level", "b = III"),
    ],
)
def test_an_analysis_with_undefined_values_or_sparse_intervals_fails_alone(settings, failure, text):
    table = read_table()
    table["z"][7] = 0
    failed, other = run(table, {**LINEAR, **settings}, {**LINEAR, "formula": "x + log(z)", "subset": "z > 0"})
    assert (failed["failure"], other["status"], other["rows_used"]) == (failure, "finished", 399)
    assert text in failed["message"]


def test_the_cells_of_a_rare_level_are_never_summed():
    table = read_table()
    table["b"] = np.where(np.arange(400) == 7, 2, np.minimum(table["b"], 1))
    totals = []
    for level in (0, 1):  # the patient swaps a level with another patient
        table["a"][[7, 8]] = level, 1 - level
        study = study_of(table)
        found = study.run_task(planned_task({**LINEAR, "formula": "a * b"}))
        assert (found["failure"], "b = III" in found["message"]) == ("rare_level", True)
        totals.append([total.values.tolist() for total in study.totals])
    assert totals[0] == totals[1]


def test_a_small_cell_of_common_levels_fails_before_any_outcome_is_summed():
    table = read_table()
    table["a"][np.flatnonzero((table["a"] == 1) & (table["c"] == 1))[3:]] = 0
    (found,) = run(table, {**LINEAR, "formula": "a * c"})
    assert (found["failure"], "a_q:c_v" in found["message"]) == ("rare_level", True)


def test_the_first_level_with_rows_is_the_reference():
    (found,) = run(read_table(), {**LINEAR, "formula": "b * x", "subset": "b in [II, III]"})
    assert [one["term"] for one in found["coefficients"]][:3] == ["b_III", "x", "b_III:x"]


def test_a_dictionary_is_described_without_an_outcome():
    table = read_table()
    (found,) = run(table, {"analysis": "describe", "columns": ["x", "a"], "subset": "year >= 2000"})
    assert [one["name"] for one in found["variables"]] == ["x", "a"]
    assert found["notes"][-1] == "Analysed as: describe, x + a; rows with year >= 2000."
    assert found["variables"][0]["mean"] == pytest.approx(table["x"][table["year"] >= 2000].mean())


SMALL = {
    "a": np.array([0, 1, 1, 1, np.nan, 1, 0]),
    "b": np.array([0, 2, 2, 1, 1, 0, np.nan]),
    "c": np.array([0.0, 0, 1, 1, 0, 0, 0]),
    "x": np.array([5.0, 20, 10, 10, 3, 4, 8]),
    "z": np.array([0.0, 1, 2, 10, 0, 0, 0]),
    "year": np.arange(7.0) + 1,
    "y": np.ones(7),
}


def selection_with(**roles):
    """Roles are set after validation, so that this does not depend on the options that are implemented."""
    settings = {"analysis": "cox", "formula": "Surv(x, a == q) ~ c", "subset": "year != 6 and b not in [II]"}
    (task,) = planned_task(settings).analyses()
    return Selection(task.for_analysis(replace(task.planned, **roles)))


def test_rows_follow_the_roles_the_subset_and_censoring():
    roles = {"entry": "z", "strata": ("b",), "weights": "year", "offset": Factor("log", "year"), "censor_at": 10.0}
    rows = selection_with(**roles).rows(shard_of(SMALL), by_time=True)
    assert (rows.indices.tolist(), rows.dropped, rows.excluded) == ([1, 2, 0], 4, 4)
    assert (rows.time.tolist(), rows.target.tolist()) == ([10, 10, 5], [0, 1, 0])
    assert (rows.entry.tolist(), rows.strata.tolist(), rows.weights.tolist()) == ([1, 2, 0], [1, 1, 0], [2, 3, 1])
    assert rows.offset == pytest.approx(np.log([2, 3, 1]))


def test_rows_without_an_outcome_or_time_at_risk_are_counted_as_dropped():
    rows = selection_with(subset=(), entry="z").rows(shard_of(SMALL))
    assert (rows.indices.tolist(), rows.dropped, rows.excluded) == ([0, 1, 2, 5, 6], 2, 0)


def test_repeated_persons_need_clustered_errors_or_entry_times():
    shard = shard_of(SMALL, units=np.array([1, 2, 2, 3, 4, 5, 6], np.uint64))
    with pytest.raises(DatasetError, match='errors = "clustered"'):
        selection_with().rows(shard)
    for roles in ({"errors": "clustered"}, {"entry": "z"}):
        assert selection_with(**roles).rows(shard).persons.tolist() == [1, 2, 2]


def test_row_sets_cover_subsets_cells_and_intervals():
    selection = Selection(planned_task({**LINEAR, "formula": "a * c + spline(x, 4, 8, 12)", "subset": "year < 7"}))
    shard = shard_of(SMALL)
    sets = selection.row_sets(shard) | Design(selection, has_intercept=True).row_sets(selection.rows(shard))
    wanted = {"rows used": [0, 1, 2, 3, 5], "year < 7": [0, 1, 2, 3, 4, 5], "a_q:c_v": [2, 3], "spline(x)_>12": [1]}
    assert {label: np.flatnonzero(sets[label]).tolist() for label in wanted} == wanted
