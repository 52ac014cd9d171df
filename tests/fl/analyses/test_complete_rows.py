"""`complete_rows` gives a plan's analyses the results of a table from which the incomplete rows were deleted."""

import numpy as np
import pytest

from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.formulas.terms import PlanError
from tests.fl.analyses.clinical import PlannedStudy
from tests.fl.sums.untidy import untidy_table

PLAN = (
    {"analysis": "linear", "formula": "score ~ age", "site_effects": "none"},
    {"analysis": "logistic", "formula": "ill == 1 ~ age + albumin"},
    {"analysis": "poisson", "formula": "visits ~ age + ward"},
    {"analysis": "cox", "formula": "Surv(months, died == 1) ~ age"},
    {"analysis": "describe", "columns": ["age", "ferritin"], "outcome": "score"},
    {"analysis": "describe", "columns": ["albumin"], "outcome": "score", "by": "setting"},
)
COMMON = [one | {"complete_rows": True} for one in PLAN]


def complete(table):
    is_complete = np.isfinite(table["albumin"] + table["ferritin"]) & (table["ward"] != "")
    return {name: values[is_complete] for name, values in table.items()}


def figures(found):
    estimates = [one[key] for one in found["coefficients"] for key in ("coef", "se")]
    return [found["rows_used"], *estimates, *(one["mean"] for one in found["variables"])]


@pytest.mark.slow
def test_all_analyses_use_the_same_complete_rows_and_say_so():
    table = untidy_table(0)
    kept = complete(table)

    results = PlannedStudy(table).fit(*COMMON)

    for found, expected in zip(results, PlannedStudy(kept).fit(*PLAN), strict=True):
        assert (found["status"], found["rows_dropped"]) == ("finished", len(table["age"]) - len(kept["age"]))
        assert figures(found) == pytest.approx(figures(expected), rel=1e-6)
        [text] = [one["text"] for one in found["typed_notes"] if one["code"] == "dropped-rows"]
        assert ("ferritin" in text, "marker" in text) == (True, False)
    assert results[0]["coefficients"][0]["coef"] == pytest.approx(np.polyfit(kept["age"], kept["score"], 1)[0])


def test_an_analysis_can_opt_out_or_list_its_columns():
    schema = PlannedStudy(untidy_table(0, 200)).schema
    own = [COMMON[0], PLAN[1] | {"complete_rows": False}, PLAN[2] | {"complete_rows": ["Marker"]}]

    assert [one.complete_rows for one in build_plan(own, schema).analyses] == [("age", "score"), (), ("marker",)]
    for settings in ({"imputations": 5}, {"complete_rows": ["height"]}, {"complete_rows": 1}):
        with pytest.raises(PlanError, match="complete_rows"):
            build_plan([COMMON[1] | settings], schema)
