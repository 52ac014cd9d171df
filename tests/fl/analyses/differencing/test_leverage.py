"""The leverage rule against the hat matrix of the explicit row sets."""

import numpy as np
import pytest

from bflnode.fl.analyses.differencing.leverage import (
    HISTORY_WIDTH,
    MAX_RANK,
    History,
    Membership,
    isolates,
    per_person,
    projection,
    rank,
)
from tests.fl.analyses.clinical import PlannedStudy, read

COLON = read("colon")
AGE, EVERYONE = COLON["age"], np.ones(929, np.bool_)
COMPLETE = np.isfinite(COLON["nodes"])
TRIAL_PLAN = [
    EVERYONE,
    COMPLETE,
    COMPLETE & np.isfinite(COLON["differ"]),
    *(COLON["rx"] == arm for arm in np.unique(COLON["rx"])),
    *(
        COMPLETE & (group == side)
        for group in (COLON["sex"], AGE >= 65, COLON["obstruct"], COLON["node4"])
        for side in (0, 1)
    ),
]
ALL_BUT_THE_OLDEST = [EVERYONE, AGE < 60, (AGE >= 60) & (AGE.max() > AGE)]


def hat_values(sets):
    matrix = np.transpose(sets).astype(float)
    return (matrix * np.linalg.pinv(matrix, rcond=1e-10).T).sum(axis=1)


def history(sets, repeats=1):
    weights = sum(projection(bytes(task), len(sets)) for task in range(repeats))
    return History(np.packbits(sets, axis=1), weights + np.zeros((len(sets), HISTORY_WIDTH)))


def leverages(sets, earlier, sites=3, repeats=1):
    """Each row's leverage as its site computes it, with the first `earlier` sets in the history."""
    parts = np.array_split(np.array(sets), sites, axis=1)
    members = [Membership(history(part[:earlier], repeats), part[earlier:]) for part in parts]
    pooled = sum(one.intersections() for one in members)
    return np.concatenate([one.leverages(pooled, range(one.width)) for one in members])


@pytest.mark.parametrize(("sets", "largest"), [(TRIAL_PLAN, 0.06), (ALL_BUT_THE_OLDEST, 1.0)])
@pytest.mark.parametrize("earlier", [0, 2])
def test_an_ordinary_plan_passes_and_three_large_sets_that_leave_one_patient_do_not(sets, largest, earlier):
    found = leverages(sets, earlier)

    assert (round(found.max(), 2), isolates(found, 5).sum()) == (largest, largest == 1)
    assert found == pytest.approx(hat_values(sets), abs=1e-8)


@pytest.mark.parametrize(("count", "repeats"), [(10, 1), (MAX_RANK - 1, 1), (MAX_RANK - 1, 1000)])
def test_the_projection_of_earlier_sets_keeps_every_leverage_up_to_its_limit(count, repeats):
    sets = np.random.default_rng(count).random((count, 5000)) < 0.4
    sets = np.array([*sets, sets[0] ^ (np.arange(5000) == 7), sets[1], ~sets[2]])

    assert leverages(sets, count + 2, 1, repeats) == pytest.approx(hat_values(sets), abs=1e-6)
    assert rank(Membership(history(sets[:-1], repeats), sets[:0]).intersections()) == count + 1


@pytest.mark.parametrize(("people", "is_isolated"), [(4, True), (5, False)])
def test_the_limit_is_in_persons_however_many_rows_each_has(people, is_isolated):
    persons = np.arange(300, dtype=np.uint64) // 3

    found = per_person(leverages([persons >= 0, persons >= people], 1), persons)

    assert isolates(found, 5).any() == is_isolated


def test_a_pooled_matrix_without_the_sites_rows_fails_the_rule():
    membership = Membership(History(), np.array([EVERYONE]))

    assert isolates(membership.leverages(np.zeros((membership.width,) * 2), range(membership.width)), 5).all()


@pytest.mark.parametrize(
    ("width", "last", "objected", "reason"),
    [
        (384, "age >= 60 and age < 85", 1, "can single out 1 of"),
        (12, "age >= 60 and age < 85", 13, "can single out 1 of"),
        (12, "sex == 1", 0, ""),
        (10, "sex == 1", 13, "more than 2 independent row sets"),
    ],
)
def test_an_analysis_fails_alone_unless_the_tasks_sets_are_projected(monkeypatch, width, last, objected, reason):
    monkeypatch.setattr("bflnode.fl.analyses.differencing.overlaps.MAX_OWN_WIDTH", width)
    study, subsets = PlannedStudy(COLON), (*(None, "age < 60") * 6, last)

    found = study.fit(*({"analysis": "describe", "columns": ["time"], "subset": one} for one in subsets))

    assert [one["status"] for one in found] == ["finished"] * (13 - objected) + ["failed"] * objected
    assert all(reason in text for site in study.objections for text in site)
