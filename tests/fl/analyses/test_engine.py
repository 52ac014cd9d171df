"""What sites and validators refuse, and the footprint that pins an analysis' rows."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.footprint import conflicts, footprint
from bflnode.fl.analyses.state import State
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.sums.engine import RoundStart, UnsupportedTaskError
from bflnode.fl.sums.ring import GRID, SpoiltSumError
from tests.fl.analyses.sites import Study, patients

COLUMNS, DIED, SITE, DAYS = patients()


@pytest.mark.parametrize(
    ("method", "time", "settings", "message"),
    [
        ("linear", None, {}, "needs a numeric target, but outcome has classes"),
        ("cox", None, {}, "needs a follow-up time"),
        ("cox", DAYS, {"has_site_effects": False}, "always stratified by site"),
        ("describe", None, {"rounds": 2}, "needs at least 3 rounds"),
        ("logistic", None, {"columns": (3,)}, "a column that its schema lacks"),
        ("evaluate", None, {"architecture_id": "linear/1x1x5/3"}, "does not fit the target"),
    ],
)
def test_an_unsuitable_task_is_refused(method, time, settings, message):
    with pytest.raises(UnsupportedTaskError, match=message):
        analysis_engine(Study(COLUMNS, DIED, SITE, time).task(method, **settings))


@pytest.mark.parametrize(
    ("arrays", "message"),
    [
        ({"counts": [300, 299, 1, 100, 100, 100]}, "rare_level"),
        ({"rows": 99}, "do not include this dataset's rows"),
        ({"coefficients": [0]}, "does not fit the analysis"),
    ],
)
def test_a_site_checks_the_state_itself(arrays, message):
    study = Study(COLUMNS, DIED, SITE)
    study.run("logistic", version=1)
    state = State.from_bytes(study.states[0]).updated(arrays).to_bytes()

    with pytest.raises(DatasetError, match=message):
        analysis_engine(study.task("logistic", version=1)).statistic(RoundStart(2, {}, state), study.shards[0])


@pytest.mark.parametrize(
    ("change", "message"),
    [({"units": np.arange(99, dtype=np.uint64) % 98}, "keep one row per person"), ({"exact": None}, "add it again")],
)
def test_repeated_persons_and_datasets_without_exact_values_are_refused(change, message):
    study = Study(COLUMNS, DIED, SITE)
    shard = replace(study.shards[0], test=replace(study.shards[0].test, **change))

    with pytest.raises(DatasetError, match=message):
        footprint(study.task("logistic"), shard)


@pytest.mark.parametrize("method", ["describe", "linear", "cox"])
def test_a_damaged_sum_gives_a_state_or_is_spoilt(method):
    study = Study(COLUMNS, DAYS, SITE) if method == "linear" else Study(COLUMNS, DIED, SITE, DAYS)
    study.run(method, version=1)
    engine, draw, outcomes = analysis_engine(study.task(method, version=1)), np.random.default_rng(0), set()
    for start, total in list(zip(study.starts, study.totals, strict=True)) * 30:
        values = total.values.copy()
        values[draw.choice(np.flatnonzero(values), 3)] = draw.choice([0, -1, 1, 2**50], 3) / GRID
        try:
            outcomes.add(State.from_bytes(engine.advance(start, replace(total, values=values)).state).status)
        except SpoiltSumError:
            outcomes.add("spoilt")

    assert outcomes > {"spoilt", "running"}


def test_a_final_state_holds_only_reported_numbers():
    study = Study(COLUMNS, DAYS, SITE)
    study.run("linear")

    lists = {name for name, values in State.from_bytes(study.states[-1]).arrays.items() if len(values) > 1}
    assert lists == {"counts", "estimates", "errors", "covariance", "merged", "made_missing"}


def test_the_footprint_changes_with_rows_and_values_but_not_with_scales_or_complete_columns():
    def of(changed, columns=(), is_scaled=False):
        study = Study({**COLUMNS, **changed}, DIED, SITE, DAYS, is_scaled=is_scaled)
        return footprint(study.task("cox", columns=columns), study.shards[0])

    pinned, is_first = of({}, (0, 1)), np.arange(300) == 0

    assert conflicts(pinned, of({}, is_scaled=True)) == []
    assert conflicts(pinned, of({"age": COLUMNS["age"] + is_first})) == ["the column age has other values"]
    assert conflicts(pinned, of({"ecog": np.where(is_first, np.nan, DAYS)})) == [
        "it uses other rows (a regression drops rows with a missing value in any of its columns), or the same rows "
        "under another schema, where the node cannot recognise them"
    ]
