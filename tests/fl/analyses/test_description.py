"""Descriptive statistics and Kaplan-Meier curves."""

import numpy as np
import pytest

from tests.fl.analyses.sites import Study, patients

COLUMNS, DIED, SITE, DAYS = patients()
ROW = np.arange(len(SITE))


def test_moments_and_histograms_equal_those_of_the_pooled_values():
    age = np.where(ROW < 7, np.nan, COLUMNS["age"])
    found, outcome = Study({"age": age}, DIED, SITE, is_scaled=True).run("describe")["variables"]

    assert (found["rows"], found["missing"]) == (293, 7)
    assert (found["mean"], found["sd"]) == pytest.approx((np.nanmean(age), np.nanstd(age, ddof=1)), rel=1e-12)
    assert (found["centre"], found["scale"]) == (round(found["mean"]), round(found["sd"]))
    counts, edges = [one["rows"] for one in found["histogram"]], [one["low"] for one in found["histogram"][1:]]
    assert counts == np.histogram(age[7:], [0, *edges, 200])[0].tolist()
    assert min(counts) >= 5 < len(counts)
    assert outcome["levels"] == [{"level": "no", "rows": 300 - DIED.sum()}, {"level": "yes", "rows": DIED.sum()}]


def test_a_rare_level_is_suppressed_together_with_the_next_smallest():
    found, _ = Study({"grade": np.repeat(["a", "b", "c"], [200, 99, 1])}, DIED, SITE).run("describe")["variables"]

    assert [one["rows"] for one in found["levels"]] == [200, None, None]


def test_values_of_a_few_rows_or_of_one_site_never_leave():
    columns = {"dose": np.where(ROW < 4, 17.0, 0.0), "local": np.where(SITE == 0, DAYS, np.nan)}
    study = Study(columns, DIED, SITE)

    assert [one["is_withheld"] for one in study.run("describe")["variables"]] == [True, True, False]
    sent = [name for at in (1, 2) for name, sums in study.sent(study.task("describe"), at).items() if sums.any()]
    assert sent == ["levels 2"]


@pytest.mark.parametrize(("version", "levels"), [(1, []), (2, ["I", "II", "III"])])
def test_curves_equal_kaplan_meier_where_times_lie_on_the_grid(version, levels):
    columns, died, site, days = patients(3000)
    days = np.ceil(days / 10) * 10
    study = Study(columns, died, site, days)

    settings = {"version": version, "report_times": (10.0, 20.0, 30.0, 40.0) if version > 1 else ()}
    curves = study.run("cox", **settings)["curves"]

    assert curves == study.run("describe", **settings)["curves"]
    assert [curve["level"] for curve in curves] == [None, "control", "drug", *levels]
    for curve in curves:
        name = curve["column"] or "arm"
        members = (columns[name] == curve["level"]) | (curve["level"] is None)
        for point in curve["points"]:
            times = np.arange(10, point["time"] + 1, 10)[:, None]
            events, at_risk = (members & died & (days == times)).sum(axis=1), (members & (days >= times)).sum(axis=1)
            survival = np.prod(1 - events / at_risk)
            error = np.sqrt((events / at_risk / (at_risk - events)).sum()) / -np.log(survival)
            assert (point["survival"], point["low"]) == pytest.approx((survival, survival ** np.exp(1.959964 * error)))
            assert point["events"] >= 5


def test_no_curves_by_a_column_that_a_few_rows_lack():
    arm = np.where(ROW < 2, "", COLUMNS["arm"])

    assert [one["column"] for one in Study({"arm": arm}, DIED, SITE, DAYS).run("describe")["curves"]] == [None]
