"""The leverage rule across tasks, from the sites' files to the sums that leave."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.fl.analyses.differencing import overlaps
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.owner.enrolment import Consent, approve
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.query import task_query
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.policy import PolicyError
from tests.simulation import masking_world

from .consortium import Consortium, colon_rows

BINARY = ("sex", "obstruct", "node4")
COLUMNS = (
    CategoryColumn(name="rx", levels=("Obs", "Lev", "Lev+5FU")),
    *(CategoryColumn(name=name, levels=("0", "1")) for name in BINARY),
    CategoryColumn(name="differ", levels=("1", "2", "3")),
    NumberColumn(name="age", centre=60, scale=12),
    NumberColumn(name="nodes", centre=3, scale=3),
)
TIME, STATUS = NumberColumn(name="time", centre=1500, scale=800), CategoryColumn(name="status", levels=("0", "1"))
CLASSES = (TargetClass(name="alive", values=("0",)), TargetClass(name="dead", values=("1",)))
SCHEMA = Schema(target="status", classes=CLASSES, columns=COLUMNS, time=TIME, version=2)
DICTIONARY = Schema(target="", classes=(), columns=(*COLUMNS, STATUS, TIME), version=2)

DEATH = {"outcome": "status", "event": "1", "time": "time"}
PLAN = (
    {"analysis": "describe", **DEATH},
    {"analysis": "describe", **DEATH, "by": "rx"},
    {"analysis": "cox", **DEATH, "formula": "rx + sex + age + obstruct + nodes + differ"},
    {"analysis": "cox", **DEATH, "formula": "rx * cut(age, 65) + log1p(nodes)"},
    {"analysis": "cox", **DEATH, "formula": "rx + differ", "by": "sex"},
    {"analysis": "cox", **DEATH, "formula": "rx + nodes", "subset": "node4 == 1"},
)


def mean_in(subset=None):
    return {"analysis": "describe", "outcome": "time", "columns": ["age"], "subset": subset}


EVERYONE, OLDER, TRICK = mean_in(), mean_in("age >= 40"), mean_in("age < 40 and time > 200")
"""Each condition and each set is large at every site, but the last two sets leave out only patient 671."""

EXPOSED = 671 % 3
DONE, OBJECTED = ["finished"], ["objected"]


@pytest.fixture
def trial(tmp_path):
    return Consortium(tmp_path, colon_rows(), DICTIONARY, unit="id")


@pytest.mark.parametrize("is_one_task", [True, False])
@pytest.mark.slow
def test_the_ordinary_plan_of_a_trial_needs_no_override(trial, is_one_task):
    plans = [PLAN] if is_one_task else zip(PLAN)
    tasks = [trial.play(trial.start(*plan, named=["empty-cells"]), rounds=5) for plan in plans]

    assert [task.objections for task in tasks] == [[]] * len(tasks)
    assert {outcome for task in tasks for outcome in task.outcomes} <= {"running", "finished"}


@pytest.mark.slow
def test_the_task_that_completes_an_isolating_combination_fails_and_leaves_no_trace(trial):
    assert [trial.run(EVERYONE), trial.run(OLDER)] == [DONE, DONE]

    task = trial.play(trial.start(TRICK, mean_in("sex == 1")))

    assert task.outcomes == ["objected", "finished"]
    [reason] = task.objections
    assert "can single out 1 of this site's people (leverage 1.00" in reason
    assert trial.run(mean_in("age < 40")) == DONE


@pytest.mark.slow
def test_only_the_exposed_sites_override_counts(trial):
    assert trial.run(EVERYONE, OLDER, TRICK, overriding={0, 1, 2} - {EXPOSED}) == DONE * 2 + OBJECTED
    assert trial.run(TRICK, overriding={EXPOSED}) == DONE

    task = trial.play(trial.start(EVERYONE))

    assert ("earlier tasks already" in task.objections[0], task.outcomes) == (True, OBJECTED)


@pytest.mark.slow
def test_the_intervals_of_a_cut_count_as_row_sets(trial):
    trial.play(trial.start({"analysis": "logistic", "outcome": "status", "event": "1", "formula": "cut(age, 39)"}), 5)

    assert trial.run(TRICK) == OBJECTED


def test_close_censoring_times_would_date_one_death(trial):
    first, second = ({"analysis": "describe", **DEATH, "columns": [], "censor_at": day} for day in (365, 367))

    assert trial.run(first, second) == ["finished", "objected"]


@pytest.mark.parametrize(("rounds", "outcomes"), [(3, DONE), (4, OBJECTED)])
@pytest.mark.slow
def test_a_cancelled_task_counts_once_values_have_left(trial, rounds, outcomes):
    trial.cancel(trial.play(trial.start(EVERYONE, OLDER), rounds))

    assert trial.run(TRICK) == outcomes


@pytest.mark.slow
def test_a_home_without_its_records_finds_the_earlier_sets_on_the_chain(trial):
    assert [trial.run(EVERYONE, OLDER), trial.run(TRICK)] == [DONE * 2, OBJECTED]
    trial.sites[EXPOSED].lose_privacy_records()

    assert trial.run(TRICK, mean_in("sex == 1")) == OBJECTED + DONE


@pytest.mark.parametrize(
    ("second", "lead", "is_safe"), [(OLDER, 0, True), (OLDER, 1, True), (TRICK, 0, False), (TRICK, 1, False)]
)
@pytest.mark.slow
def test_tasks_that_run_at_the_same_time_are_checked_together(trial, second, is_safe, lead):
    tasks = trial.start(EVERYONE, OLDER), trial.play(trial.start(second), lead)
    while running := [task for task in tasks if task.view.is_open]:
        vectors = {id(task): [] for task in running}
        for at, site in enumerate(trial.sites):
            for task in running[:: -1 if at % 2 else 1]:
                vectors[id(task)].append(site.vector(task))
        for task in running:
            trial.settle(task, vectors[id(task)])

    assert all(set(task.outcomes) == {"finished"} for task in tasks) == is_safe


@pytest.mark.slow
def test_a_site_objects_if_another_left_out_a_task(trial):
    assert trial.run(EVERYONE, OLDER) == DONE * 2
    task, lagging = trial.start(TRICK), trial.sites[EXPOSED - 1]
    context = lagging.context
    lagging.context = lambda: replace(context(), tasks=context().tasks[1:])

    assert (trial.play(task).outcomes, len(task.objections)) == (OBJECTED, 2)
    assert "were not checked together" in task.objections[0]


@pytest.mark.slow
def test_repeated_sets_take_no_room_and_a_full_history_needs_the_override(trial, monkeypatch):
    monkeypatch.setattr(overlaps, "MAX_RANK", 2)
    assert trial.run(EVERYONE, OLDER, mean_in("age < 40"), OLDER) == DONE * 4
    assert trial.run(mean_in("sex == 1")) == DONE

    task = trial.play(trial.start(OLDER))

    assert "more than 2 independent row sets" in task.objections[0]
    assert "--allow overlapping-groups" in task.objections[0]
    assert trial.run(OLDER, overriding={0, 1, 2}) == DONE


@pytest.mark.slow
def test_a_withdrawal_needs_an_override_only_at_its_own_site(trial):
    assert trial.run(EVERYONE) == DONE
    site = trial.sites[1]
    site.add(DICTIONARY, rows=site.rows[1:], unit="id")

    with pytest.raises(PolicyError, match=r"other rows \(1 gone or changed\)"):
        site.join(trial.publish(OLDER))
    assert trial.run(OLDER, overriding={1}) == DONE


@pytest.mark.slow
def test_empty_cells_that_isolate_a_person_need_a_consent_and_no_objection(tmp_path):
    rows = colon_rows()
    rows[2]["age"] = ""
    trial = Consortium(tmp_path, rows, DICTIONARY, unit="id")
    assert trial.run(EVERYONE) == DONE
    task = trial.publish({"analysis": "logistic", "outcome": "status", "event": "1", "formula": "age"})

    queries = [task_query(site.gate, site.context(), site.view(task)) for site in trial.sites]
    for site in trial.sites:
        site.join(task, named=["empty-cells"])

    asked = [any(risk["name"] == "empty-cells" for risk in query["risks"]) for query in queries]
    assert (asked, trial.play(task).outcomes) == ([True, False, False], DONE)


@pytest.mark.slow
async def test_a_nodes_duties_apply_the_rule_with_its_earlier_tasks(tmp_path):
    world = masking_world.World(tmp_path, 3)
    shard = masking_world.table(0)
    values = shard.train.exact.copy()
    values[np.argsort(values[:, 0])[np.arange(-5, 1)], 1] = 50  # the pulse of the youngest and of the five oldest
    store_dataset(
        world.sites[0].gate.store, GateContext(), "shard", replace(shard, train=replace(shard.train, exact=values))
    )
    rounds = []
    for subsets in ((None, "age >= 55"), ("age < 55 and pulse > 60",)):
        plan = build_plan([{"analysis": "describe", "subset": one} for one in subsets], masking_world.SCHEMA).to_bytes()
        world.publish(Method.DESCRIBE, shape={"rounds": 6}, version=2, plan=world.put(plan))
        for site in world.sites:
            site.blobs.put(plan)
            approve(site.gate, site.context(), site.task, "shard", Consent.EXACT)
        await world.play()
        rounds.append(len(world.totals))

    assert rounds == [5, 4], "the second task ends in the round of objections"
