"""Descriptive statistics with `by`: agreement with R, and what the result and the sums withhold."""

import json
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
from scipy.optimize import linprog

from bflnode.fl.analyses.comparisons.suppression import hidden_cells
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.node.reports.analysis_tables import result_tables
from tests.fl.analyses.clinical import FOLDER, SPLINE, PlannedStudy, read

EXPECTED = json.loads((FOLDER / "comparisons.json").read_text())


def with_categories(table, names):
    texts = {
        name: np.array([f"{value:g}".replace("nan", "") for value in table[name]])
        for name in names
        if table[name].dtype.kind == "f"
    }
    return table | texts


@cache
def described(name):
    expected = EXPECTED["tables"][name]
    study = PlannedStudy(with_categories(read(name), [expected["by"], *expected["categories"]]))
    roles = {"outcome": expected["status"], "event": 1, "time": expected["time"], "by": expected["by"]}
    return study.fit({"analysis": "describe", "columns": [*expected["numbers"], *expected["categories"]], **roles})[0]


def cells(found, name):
    """A variable's summaries by group."""
    at = [one["name"] for one in found["variables"]].index(name)
    groups = {group["level"]: group["variables"][at] for group in found["table_one"]["groups"]}
    return {"overall": found["variables"][at], **groups}


def counts(variable):
    return [level["rows"] for level in variable["levels"]]


def trial(sizes, **columns):
    arm = np.repeat(list("ABCDEF"[: len(sizes)]), sizes)
    age = np.random.default_rng(0).normal(60, 10, len(arm))
    return {"site": np.arange(len(arm)) % 3, "arm": arm, "age": age, **columns}


def describe(table, **settings):
    study = PlannedStudy(table)
    columns = [name for name in table if name not in ("site", "arm", *settings.values())]
    study.last_task = study.planned_task({"analysis": "describe", "by": "arm", "columns": columns, **settings})
    return study.run_task(study.last_task), study


@pytest.mark.parametrize("name", EXPECTED["tables"])
def test_the_table_and_the_log_rank_test_equal_those_of_r(name):
    found, expected = described(name), EXPECTED["tables"][name]

    for column, groups in expected["numbers"].items():
        for level, (mean, deviation, *quartiles) in groups.items():
            own = cells(found, column)[level]
            assert (own["mean"], own["sd"]) == pytest.approx((mean, deviation), rel=1e-9)
            error = 0 if own["has_exact_quartiles"] else 0.075 * deviation
            assert own["quartiles"] == pytest.approx(quartiles, abs=error), (column, level)
    for column, groups in expected["categories"].items():
        assert {level: counts(cells(found, column)[level]) for level in groups} == groups
    differences = {column: found["table_one"]["differences"][column] for column in expected["differences"]}
    assert differences == pytest.approx(expected["differences"], rel=1e-8)
    assert found["log_rank"]["chi_squared"] == pytest.approx(expected["log_rank"], rel=1e-8)
    assert (found["log_rank"]["df"], found["rounds"]) == (len(expected["medians"]) - 1, 6 if name == "colon" else 7)


def test_few_whole_numbers_and_zeros_give_exact_quartiles():
    assert all(one["has_exact_quartiles"] for one in cells(described("colon"), "nodes").values())
    assert all(one["has_exact_quartiles"] for one in cells(described("arms"), "score").values())
    assert [one["quartiles"][0] for one in cells(described("arms"), "dose").values()] == [0] * 7
    assert "approximate, for marker, dose" in " ".join(described("arms")["notes"])


def test_six_curves_have_the_numbers_at_risk_and_the_medians_of_r():
    found, table = described("arms"), read("arms")

    assert [curve["level"] for curve in found["curves"]] == [None, *"ABCDEF"]
    for curve in found["curves"][1:]:
        times, events = (table[name][table["arm"] == curve["level"]] for name in ("time", "status"))
        still = [[time, np.sum((times > time) | ((times == time) & (events == 0)))] for time, _ in curve["at_risk"]]
        assert curve["at_risk"] == still
        assert list(curve["median"].values()) == pytest.approx(
            EXPECTED["tables"]["arms"]["medians"][curve["level"]], rel=0.12
        )


def test_a_median_that_is_not_reached_is_absent():
    (curve,) = (one for one in described("colon")["curves"] if one["level"] == "Lev+5FU")
    assert (curve["median"]["time"], curve["median"]["high"]) == (None, None)


@pytest.mark.parametrize("seed", range(40))
def test_no_suppressed_cell_follows_from_the_totals(seed):
    draw = np.random.default_rng(seed)
    table = draw.choice([0, 1, 4, 6, 30], draw.integers(2, 5, 2), p=[0.2, 0.07, 0.07, 0.3, 0.36]).astype(float)
    for line in (*table, *table.T):  # the one-way checks leave no small total
        line[line.argmax()] += 5 * (line.sum() < 5)
    is_hidden = hidden_cells(table)
    rows, columns = np.nonzero(is_hidden)
    totals = np.array([*(rows == row for row in set(rows)), *(columns == column for column in set(columns))], float)

    assert is_hidden[(table > 0) & (table < 5)].all()
    for cell in np.eye(len(rows)):
        least, most = (linprog(sign * cell, A_eq=totals, b_eq=totals @ table[is_hidden]).fun for sign in (1, -1))
        assert -most - least >= 5 - 1e-6


def test_a_small_cell_hides_a_rectangle_and_the_standardised_difference():
    stage = np.array(["I"] * 2 + ["II"] * 28 + ["III"] * 60 + ["I", "II", "III"] * 20 + ["I", "II", "III"] * 40)
    found, study = describe(trial([90, 60, 120], stage=stage))

    assert {level: counts(one) for level, one in cells(found, "stage").items()} == {
        "overall": [62, 88, 120],
        "A": [None, None, 60],
        "B": [None, None, 20],
        "C": [40, 40, 40],
    }
    assert found["table_one"]["differences"]["stage"] is None
    final = json.loads(study.task_states[-1])["analyses"][0]["arrays"]
    assert not {2, 28} & {value for name, values in final.items() if "histogram" not in name for value in values}


def test_a_rare_level_is_never_split_by_group():
    stage = np.array(["rare"] + ["few"] * 9 + ["I", "II"] * 85)
    _, study = describe(trial([90, 90], stage=stage))

    assert study.sent(study.last_task, 2)["sums 2 0"].tolist() == [40, 40, 0, 0]


@pytest.mark.parametrize("is_at_one_site", [False, True])
def test_a_withheld_group_takes_the_smallest_other_with_it_and_sends_nothing(is_at_one_site):
    table = trial([90, 60, 120, 30 if is_at_one_site else 3])
    table["site"][270:] *= not is_at_one_site
    found, study = describe(table)

    assert [group["rows"] for group in found["table_one"]["groups"]] == [90, None, 120, None]
    assert [one["mean"] is None for one in cells(found, "age").values()] == [False, False, True, False, True]
    sent = study.sent(study.last_task, 2)
    assert not any(sent[name].any() for name in ("sums 1 1", "sums 1 3", "bins 1 2", "bins 1 4"))
    assert "Withheld groups of arm: B, D." in " ".join(found["notes"])


def test_a_mean_of_few_values_does_not_follow_from_the_other_groups():
    table = trial([90, 60, 120])
    table["age"][1:90] = np.nan
    found, study = describe(table)

    assert [one["is_withheld"] for one in cells(found, "age").values()] == [False, True, True, False]
    assert not any(study.sent(study.last_task, 2)[f"sums 1 {group}"].any() for group in (0, 1))


def test_no_curve_gives_a_suppressed_number_of_events():
    died = np.ones(450)
    died[[0, 1, 2, *range(150, 170), *range(300, 360)]] = 0
    days = np.where(died == 1, np.random.default_rng(1).integers(1, 100, 450), 100.0)
    found, _ = describe(trial([150, 150, 150], died=died, days=days), outcome="died", event=1, time="days")

    assert [None in counts(one) for one in cells(found, "died").values()] == [False, True, True, False]
    assert [curve["level"] for curve in found["curves"]] == [None, "C"]


def test_rows_without_a_group_are_dropped_and_an_unused_level_is_empty():
    table = trial([90, 60, 60])
    table["arm"][0] = ""
    found, _ = describe(table, subset="arm != C")

    assert [found["rows_used"], *(group["rows"] for group in found["table_one"]["groups"])] == [149, 89, 60, 0]
    assert result_tables(found)[0].headings == ["column", "overall", "A", "B", "SMD"]


def test_a_site_with_a_higher_minimum_objects_to_a_cell():
    study = PlannedStudy(trial([90, 90], sex=np.array(["F"] * 7 + ["M"] * 110 + ["F"] * 63)))
    study.rules = {1: SiteRules(min_cell=10)}

    assert study.fit({"analysis": "describe", "by": "arm", "columns": ["sex"]})[0]["failure"] == "objected"
    assert "sex by arm" in study.objections[1][0]


def test_too_many_groups_or_too_few_rounds_are_refused():
    study = PlannedStudy(trial([130], ward=np.array([f"w{index % 13}" for index in range(130)])))
    with pytest.raises(UnsupportedTaskError, match="ward has 13 levels, but a table has at most 12"):
        study.fit({"analysis": "describe", "by": "ward", "columns": ["age"]})
    with pytest.raises(UnsupportedTaskError, match="needs at least 4 rounds"):
        study.run_task(replace(study.planned_task({"analysis": "describe", "by": "arm", "columns": ["age"]}), rounds=3))


def test_the_printed_table_is_that_of_a_journal():
    table, medians, test = result_tables(json.loads(json.dumps(described("colon"))))

    assert table.rows[0] == ["n", "929", "310", "304", "315", ""]
    assert ["nodes, median [Q1, Q3]", "2 [1, 5]", "2 [1, 5]", "2 [1, 4]", "2 [1, 5]", ""] in table.rows
    assert ["sex = 1", "484 (52.1)", "177 (57.1)", "141 (46.4)", "166 (52.7)", ""] in table.rows
    assert "beyond 2700" in medians.rows[2]
    assert test.rows == [["rx", "12.58", "2", "0.002"]]


@pytest.mark.slow
def test_the_whole_plan_of_the_colon_trial_takes_eleven_rounds_without_objection():
    binary = ["sex", "obstruct", "perfor", "adhere", "surg", "node4"]
    study = PlannedStudy(with_categories(read("colon"), [*binary, "differ", "extent"]))
    death, arm = {"outcome": "status", "event": 1, "time": "time"}, "reference(rx, Obs)"
    adjusted = " + ".join([arm, *binary[:-1], "differ", "extent", SPLINE, "log1p(nodes)"])
    formulas = [arm, adjusted, *(f"{arm} * {other}" for other in ("sex", "cut(age, 65)", "obstruct", "node4"))]

    table, *models = study.fit(
        {"analysis": "describe", **death, "by": "rx", "columns": ["age", "nodes", "differ", "extent", *binary]},
        *({"analysis": "cox", **death, "formula": formula} for formula in formulas),
    )

    assert (len(study.totals), study.objections) == (11, [[]] * 4)
    assert (len(table["curves"]), all(model["hazards_tests"] for model in models)) == (4, True)
