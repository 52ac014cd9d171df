"""Kaplan-Meier curves against SciPy's estimate on the pooled exact times, their disclosure rules, and version 1."""

import numpy as np
import pytest
from scipy.stats import CensoredData, ecdf

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.footprint import conflicts, footprint
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.node.reports.analysis_plots import figures
from tests.fl.analyses.sites import Study
from tests.fl.analyses.trials import ENDS, Trial, trial


def fixed_follow_up(end, sizes=(300, 300), hazards=0.36):
    draw, arm = np.random.default_rng(0), np.repeat(np.arange(len(sizes)), sizes)
    death = np.ceil(end * draw.exponential(size=len(arm)) / np.broadcast_to(hazards, len(sizes))[arm])
    return Trial(end, arm.astype(str), death <= end, np.arange(len(arm)) % 3, np.minimum(death, end))


def early_events(seed, sizes=(3000, 450), risks=(0.1, 0.25)):
    """Relapses in the first two of sixteen years, as in children's cancers."""
    draw, arm = np.random.default_rng(seed), np.repeat(np.arange(len(sizes)), sizes)
    relapse = np.where(draw.random(len(arm)) < np.take(risks, arm), draw.lognormal(5.6, 0.8, len(arm)), np.inf)
    closing = draw.uniform(100, 5900, len(arm))
    return Trial(5900, arm.astype(str), relapse <= closing, np.arange(len(arm)) % 4, np.ceil(np.fmin(relapse, closing)))


def column(curve, key):
    return [point[key] for point in curve["points"]]


def pooled(case, curve):
    members = case.members(curve)
    return ecdf(CensoredData.right_censored(case.time[members], ~case.died[members])).sf


def sent(study, rounds):
    return study.sent(study.task("describe"), rounds)


@pytest.mark.parametrize("seed", [pytest.param(one, marks=[pytest.mark.release] * (one >= 21)) for one in range(63)])
def test_every_point_of_an_ordinary_trial_is_near_the_pooled_estimate(seed):
    case = trial(seed)
    times = () if seed % 3 else (case.end / 4, case.end / 2, case.end)

    found = case.study().run("describe", report_times=times)
    curves, fewest = found["curves"], 1 if "binning could move" in str(found["notes"]) else 3

    assert curves[0]["level"] is None
    for curve in curves:
        assert column(curve, "survival") == pytest.approx(pooled(case, curve).evaluate(column(curve, "time")), abs=0.02)
        assert max(column(curve, "time")) <= case.time[case.members(curve)].max()
        assert not set(column(curve, "events")) & {1, 2, 3, 4}
        assert set(column(curve, "time")) <= set(times) if times else len(curve["points"]) >= fewest


@pytest.mark.filterwarnings("ignore:The confidence interval is undefined")
@pytest.mark.parametrize("end", [*ENDS, 1826])
def test_with_fixed_follow_up_curves_and_intervals_are_exact_and_end_with_it(end):
    case = fixed_follow_up(end)

    curves = case.study().run("cox")["curves"]

    assert [column(curve, "time")[-1] for curve in curves] == [end] * 3
    for curve in curves:
        estimate, times = pooled(case, curve), column(curve, "time")
        interval = estimate.confidence_interval(method="log-log")
        for key, expected in (("survival", estimate), ("low", interval.low), ("high", interval.high)):
            assert column(curve, key) == pytest.approx(expected.evaluate(times))


@pytest.mark.parametrize("seed", range(5))
def test_the_grid_follows_early_events_and_has_numbers_at_risk_at_every_tick(seed):
    case = early_events(seed)

    curves = case.study().run("describe")["curves"]

    assert len(curves) == 3
    for curve in curves:
        times, survival, estimate = column(curve, "time"), column(curve, "survival"), pooled(case, curve)
        days, own = np.arange(times[-1]), case.members(curve)
        assert np.count_nonzero(column(curve, "events")) >= 7
        assert survival == pytest.approx(estimate.evaluate(times), abs=0.005)
        assert np.abs(np.interp(days, [0, *times], [1, *survival]) - estimate.evaluate(days)).max() < 0.025
        assert not set(column(curve, "events")) & {1, 2, 3, 4}
        at_risk = dict(curve["at_risk"])
        for tick in range(0, 6000, 1000):
            assert at_risk[tick] == np.sum(own & ((case.time > tick) | ((case.time == tick) & ~case.died)))


@pytest.mark.parametrize("seed", range(5))
def test_no_number_at_risk_gives_away_a_few_events(seed):
    case = early_events(seed, (800, 300))
    case.time[~case.died] = 5900

    for curve in case.study().run("describe")["curves"]:
        assert not set(-np.diff([rows for _, rows in curve["at_risk"]])) & {1, 2, 3, 4}


def test_each_missing_or_shortened_curve_has_its_own_reason():
    case = early_events(0, (1500, 450, 100), (0.1, 0.25, 0.2))
    case.time[case.arm == "1"] = np.minimum(case.time[case.arm == "1"], 3000)
    notes = " ".join(case.study().run("describe")["notes"])
    withheld = fixed_follow_up(365, (300, 200, 300), (0.5, 0.5, 0.01)).study().run("describe")["notes"]

    assert "No survival curve for arm = 2. A curve needs 30 events" in notes
    assert "end early at 3000 for arm = 1. Too few rows are followed" in notes
    assert "No survival curve for arm = 1. Such a curve would expose a small group" in withheld[0]


def test_a_report_time_after_few_events_is_explained_under_the_figure():
    case = fixed_follow_up(365)
    late = np.flatnonzero(case.died & (case.arm == "1") & (case.time > 200))[3:]
    case.died[late], case.time[late] = False, 365

    found = case.study().run("describe", report_times=(100.0, 200.0, 365.0))

    assert "at 365 for arm = 1. An estimate would reveal a count of fewer than 5" in found["notes"][0]
    assert "Survival is not reported at 365" in figures(found)["survival-arm"].svg


def test_an_arm_with_few_events_does_not_coarsen_the_other():
    found = fixed_follow_up(365, hazards=(1.0, 0.06)).study().run("describe")

    assert [(curve["level"], len(curve["points"]) > 10) for curve in found["curves"]] == [(None, True), ("0", True)]
    assert found["notes"][0].startswith("No survival curve for arm = 1.")


def test_a_small_trial_has_several_points_or_no_curve():
    several, none = (fixed_follow_up(365, (size, size), 0.7).study().run("describe") for size in (66, 20))

    assert len(several["curves"]) > 1
    assert min(len(curve["points"]) for curve in several["curves"]) >= 3
    assert (none["curves"], none["notes"][0][:29]) == ([], "There are no survival curves.")


@pytest.mark.parametrize(("levels", "curves"), [(6, 7), (7, 1)])
def test_columns_with_up_to_six_levels_get_curves(levels, curves):
    found = fixed_follow_up(90, [200] * levels).study().run("cox")

    assert (len(found["curves"]), any("No survival curves by arm" in note for note in found["notes"])) == (
        curves,
        levels == 7,
    )


@pytest.mark.parametrize("hazard", [1e-9, 0.01])
def test_no_curve_gives_away_the_few_events_of_another_arm_by_subtraction(hazard):
    study = fixed_follow_up(365, (300, 200, 300), (0.5, 0.5, hazard)).study()

    assert [curve["level"] for curve in study.run("describe")["curves"]] == [None, "0"]
    assert [name for name, sums in sent(study, 2).items() if "intervals" in name and sums.any()] == [
        "intervals 0",
        "intervals 1",
    ]


def test_the_events_of_a_rare_level_never_leave_and_do_not_follow_from_the_others():
    study = fixed_follow_up(365, (300, 200, 2), (0.5, 0.5, 100)).study()
    study.run("describe")

    events = sent(study, 1)["group_events"]
    assert (events[3], events[0] - events[1:].sum() > 10) == (0, True)


def test_at_risk_counts_the_rows_that_enter_an_interval_with_those_censored_at_its_start():
    case = fixed_follow_up(36)
    case.time[np.flatnonzero(~case.died)[:20]] = 12

    curve = case.study().run("describe", report_times=(12.0, 24.0))["curves"][0]

    assert column(curve, "at_risk") == [600, np.count_nonzero(case.time > 12) + 20]


def test_report_times_that_cannot_be_reported_are_named():
    found = fixed_follow_up(36).study().run("cox", report_times=(12.0, 24.0, 60.0))

    assert [column(curve, "time") for curve in found["curves"]] == [[12, 24]] * 3
    assert "not reported at 60 for all rows; at 60 for arm = 0; at 60 for arm = 1." in found["notes"][0]


def test_report_times_cannot_date_single_events_within_a_task_or_across_tasks():
    study = fixed_follow_up(365).study()
    first, second = (footprint(study.task("cox", report_times=(day,)), study.shards[0]) for day in (100.0, 101.0))

    assert conflicts(first, second) == ["it reports survival at other times"]
    with pytest.raises(UnsupportedTaskError, match="from 100 to 101"):
        analysis_engine(study.task("cox", report_times=(100.0, 101.0, 365.0)))


def test_report_times_need_a_follow_up_time():
    case = fixed_follow_up(365)

    with pytest.raises(UnsupportedTaskError, match="needs a follow-up time"):
        Study({"arm": case.arm}, case.died, case.site).run("describe", report_times=(12.0,))


def test_the_fall_to_zero_of_version_1_stays_in_its_state_but_is_not_reported():
    case = fixed_follow_up(730)
    study = case.study()

    found = study.run("describe", version=1)

    assert b",0.0," in study.states[-1]
    assert "Omitted: " in found["notes"][-1]
    assert len(found["curves"]) == 3
    for curve in found["curves"]:
        assert column(curve, "survival") == pytest.approx(pooled(case, curve).evaluate(column(curve, "time")))
