"""The analyses of a plan run side by side, give the results that they give alone, and fail alone."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.ring import GRID
from tests.fl.analyses.clinical import PlannedStudy
from tests.fl.analyses.sites import patients, values_of

COLUMNS, DIED, SITE, DAYS = patients(600)
ROW = np.arange(len(SITE))
TABLE = {
    **COLUMNS,
    "site": SITE,
    "died": DIED * 1.0,
    "days": DAYS,
    "months": 12 * COLUMNS["age"],
    "dose": np.where(ROW == 4, 1e4, DAYS % 7),
    "huge": (DAYS % 5) * 1e12,
}
DEATH = {"outcome": "died", "event": 1}
COX = {"name": "cox", "analysis": "cox", **DEATH, "time": "days", "formula": "arm + stage + age"}
LOGISTIC = {"name": "logistic", "analysis": "logistic", **DEATH, "formula": "arm + age"}
LINEAR = {"name": "linear", "analysis": "linear", "outcome": "days", "formula": "age"}
DESCRIBE = {"name": "table", "analysis": "describe", **DEATH, "columns": ["age", "stage"]}


def test_each_analysis_equals_its_own_task_and_the_plan_takes_as_long_as_the_slowest():
    study, alone, lengths = PlannedStudy(TABLE), [], []
    for analysis in (DESCRIBE, LINEAR, COX, LOGISTIC):
        alone += study.fit(analysis)
        lengths.append(len(study.totals))

    found = study.run_task(study.planned_task(DESCRIBE, LINEAR, COX, LOGISTIC))

    assert found["analyses"] == alone
    assert (found["analysis"], found["status"], found["notes"]) == ("plan", "finished", [])
    assert found["rounds"] + found["stages"] == len(study.totals) == max(lengths)


@pytest.mark.parametrize(
    ("formula", "failure", "named"),
    [
        ("age + months", "collinear", "months is a linear combination of age"),
        ("age + dose", "objected", "(its columns: age, dose)"),
        ("huge", "objected", "(its columns: huge)"),
    ],
)
def test_a_model_fails_alone_with_a_message_that_names_its_columns(formula, failure, named):
    study = PlannedStudy(TABLE, is_scaled=False)

    found = study.run_task(study.planned_task({**LOGISTIC, "name": "bad", "formula": formula}, COX))

    bad, good = found["analyses"]
    assert (bad["failure"], named in bad["message"]) == (failure, True)
    assert (found["status"], found["notes"]) == ("finished", ["1 of 2 analyses failed: bad."])
    assert [good] == study.fit(COX)


def test_a_contradictory_sum_fails_only_its_analysis():
    study = PlannedStudy(TABLE)
    task = study.planned_task(LINEAR, COX)
    study.run_task(task)
    engine, values = analysis_engine(task), study.totals[1].values.copy()
    values[0] = -1 / GRID

    state = engine.read_state(engine.advance(study.starts[1], replace(study.totals[1], values=values)).state)

    assert [one.status for one in state.analyses] == ["contradictory", "running"]


def test_an_analysis_fails_with_the_one_that_it_depends_on():
    treated = {"name": "treated", "analysis": "logistic", "outcome": "arm", "event": "drug", "formula": "age + months"}
    study = PlannedStudy(TABLE)

    found = study.run_task(study.planned_task(treated, {**COX, "weights": {"propensity": "treated"}}))

    assert [one["failure"] for one in found["analyses"]] == ["collinear", "dependency_failed"]
    assert (found["status"], found["failure"]) == ("failed", "all_failed")


def test_by_gives_the_analysis_of_each_levels_rows():
    study = PlannedStudy(TABLE)

    each = study.fit({**LOGISTIC, "by": "stage"})

    assert [(one["name"], one["by"], one["level"]) for one in each] == [
        ("logistic", "stage", level) for level in ("I", "II", "III")
    ]
    for one in each:
        is_member = TABLE["stage"] == one["level"]
        (expected,) = PlannedStudy({name: values[is_member] for name, values in TABLE.items()}).fit(LOGISTIC)
        assert values_of(one, "coef") == pytest.approx(values_of(expected, "coef"))
        assert (one["rows_used"], one["rows_dropped"], one["rows_excluded"]) == (is_member.sum(), 0, (~is_member).sum())


def test_too_many_repetitions_are_refused():
    study = PlannedStudy({**TABLE, "ward": (ROW % 65).astype(str)})
    task = study.planned_task({**LINEAR, "by": "ward"}, {**LOGISTIC, "by": "ward"})

    with pytest.raises(UnsupportedTaskError, match="the plan has 130, but the limit is 128"):
        analysis_engine(task)


def test_a_person_who_stands_alone_cannot_hide_behind_several_rows():
    person = ROW // 18 * 3 + SITE
    table = {**TABLE, "id": person, "second": COLUMNS["age"] + (person == 4)}
    study, clustered = PlannedStudy(table, has_unit=True), {**LOGISTIC, "errors": "clustered"}

    plain, twin = study.fit(clustered, {**clustered, "name": "twin", "formula": "age + second"})

    assert (plain["status"], twin["failure"]) == ("finished", "objected")
    assert "stands alone in age, second (leverage 1.00" in study.objections[1][0]
