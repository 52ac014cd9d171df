"""A figure or file claims no more than its result."""

import numpy as np
import pytest

from bflnode.fl.analyses.regressions.inference import spline_curve
from bflnode.node.reports.analysis_files import result_files
from tests.fl.analyses.imputed import ImputedStudy
from tests.fl.analyses.untidy_study import TABLE_ONE
from tests.fl.sums.untidy import untidy_table
from tests.node.dashboard.test_analysis_files import ORIGIN, Picture, points, rows
from tests.node.reports.cases import result


def test_the_band_of_an_imputed_spline_is_that_of_its_contrasts():
    model = {"analysis": "linear", "formula": "score ~ albumin + spline(age, 40, 60, 80)", "imputations": 5}
    found = ImputedStudy(untidy_table(0)).fit(model)[0]
    band = points(next(Picture(result_files(found)["spline-age.svg"]).body.iter(f"{ORIGIN}polygon")).get("points"))
    left, right = (band[band[:, 0] == end(band[:, 0]), 1] for end in (min, max))
    young, old = spline_curve(found, "age", [40, 80], 60)

    expected = (old["coef_high"] - old["coef_low"]) / (old["coef"] - young["coef"])
    assert np.ptp(right) / (left.mean() - right.mean()) == pytest.approx(expected, rel=0.02)


def test_a_survival_plot_interpolates_nothing_and_enlarges_rare_events():
    found = ImputedStudy(untidy_table(2)).fit(TABLE_ONE | {"censor_at": 24})[0]
    picture = Picture(result_files(found)["survival-arm.svg"])

    assert not any(np.diff(line, axis=0).all(axis=1).any() for line, _ in picture.lines())
    assert "(axis from 0." in picture.words
    assert "censored at 24" in picture.words


@pytest.mark.parametrize(
    ("case", "persons"), [("no person column", ""), ("some person columns", ""), ("few persons", "45.0")]
)
def test_the_summary_counts_persons_only_if_all_sites_name_them(case, persons):
    assert rows(result_files(result(case), figures=False)["summary.csv"])[0]["persons"] == persons


def test_a_private_result_names_its_subset():
    found = result("private without rows")

    assert "rows with age > 500" in found["notes"][-1]
    assert rows(result_files(found)["summary.csv"])[0]["subset"] == "age > 500"
