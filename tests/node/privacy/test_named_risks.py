"""A named risk lifts one safeguard, and a safeguard stops one analysis before its counts leave."""

import tomllib
from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses.differencing import overlaps
from bflnode.fl.analyses.staged.members import Stage
from bflnode.fl.analyses.staged.state import TaskState
from bflnode.fl.engines import engine_for
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.enrolment import Consent, candidates
from bflnode.node.owner.query import task_query
from bflnode.node.owner.task_review import approve_reviewed, review_task
from bflnode.node.privacy.disclosure.risks import RISKS, RiskError
from bflnode.node.privacy.policy import PolicyError

from .consortium import Consortium, colon_rows
from .test_differencing import DEATH, DICTIONARY, DONE, EVERYONE, EXPOSED, OBJECTED, OLDER, TRICK, mean_in
from .test_trees import set_policy

ROWS = colon_rows()
ADULTS = mean_in("age >= 30")
"""Excludes fewer than five patients at some site, but more in all."""


@pytest.fixture
def trial(tmp_path):
    return Consortium(tmp_path, ROWS, DICTIONARY, unit="id")


def run(trial, *analyses, named):
    task = trial.publish(*analyses)
    for site in trial.sites:
        site.join(task, named=named)
    return trial.play(task).outcomes


def failed_stage(task):
    return Stage(int(TaskState.from_bytes(task.state).analyses[-1].number("stage")))


def with_bound(name, high):
    columns = tuple(replace(one, high=high) if one.name == name else one for one in DICTIONARY.columns)
    return replace(DICTIONARY, columns=columns)


@pytest.mark.parametrize("version", [2, 3])
def test_a_small_filter_stops_only_its_analysis_and_no_sum_has_its_size(trial, version):
    task = trial.start(EVERYONE, ADULTS, version=version, overriding={0, 1, 2})
    vectors = [site.vector(task) for site in trial.sites]
    words = sum(np.frombuffer(one, "<i8") for one in vectors)
    adults = sum(int(row["age"]) >= 30 for row in ROWS)
    assert (len(ROWS) in words, adults in words) == (True, False)
    trial.settle(task, vectors)
    assert (trial.play(task).outcomes, failed_stage(task)) == (DONE + OBJECTED, Stage.ROWS)


def test_a_small_filter_is_never_automatic_and_can_be_accepted_by_name(trial):
    task = trial.publish(ADULTS)
    task.view = replace(task.view, is_founding=True)
    for site in trial.sites:
        set_policy(site, exact=True)
    reasons = [candidates(site.gate, site.context(), site.view(task))["trial"] for site in trial.sites]
    assert any("tells the requester that some site" in reason for reason in reasons)
    assert run(trial, EVERYONE, ADULTS, named=["small-filter"]) == DONE * 2


def test_a_bound_stops_only_the_analyses_of_its_column(trial):
    nodes = {"analysis": "describe", "columns": ["nodes"]}
    assert trial.run(nodes, EVERYONE, schema=with_bound("age", 84)) == DONE + OBJECTED


@pytest.mark.parametrize("earlier", [0, 2])
def test_subsets_are_checked_before_any_count_of_the_outcome(trial, earlier):
    plan, site = (EVERYONE, OLDER, TRICK), trial.sites[EXPOSED]
    if earlier:
        trial.run(*plan[:earlier])
    task = trial.start(*plan[earlier:])
    assert any("single out" in one for one in task_query(site.gate, site.context(), site.view(task))["warnings"])
    assert (trial.play(task).outcomes, failed_stage(task)) == ((DONE * 2 + OBJECTED)[earlier:], Stage.COUNTS)


@pytest.mark.slow
def test_accepting_a_withdrawal_keeps_the_leverage_rule_for_everybody_else(trial):
    assert trial.run(EVERYONE) == DONE
    site = trial.sites[EXPOSED]
    site.add(DICTIONARY, rows=site.rows[1:], unit="id")
    with pytest.raises(RiskError, match="--allow changed-data`"):
        site.join(trial.publish(OLDER), named=sorted(RISKS.keys() - {"changed-data"}))

    assert run(trial, EVERYONE, OLDER, TRICK, named=["changed-data"]) == DONE * 2 + OBJECTED
    assert run(trial, TRICK, named=["changed-data", "overlapping-groups"]) == DONE


def test_the_command_and_the_page_have_one_list_and_one_refusal_names_all_of_it(trial):
    curves = {"analysis": "describe", **DEATH, "columns": []}
    trial.play(trial.start(curves | {"report_times": [365]}), 1)
    site, task = trial.sites[0], trial.publish(curves | {"report_times": [366]})
    site.add(DICTIONARY, rows=site.rows[1:], unit="id")
    asked = site.gate, site.context(), site.view(task)
    with pytest.raises(PolicyError, match="--exact --allow changed-data --allow repeated-query`"):
        prepare_approval(*asked, Choices()).record()

    shown, named = review_task(*asked), ("changed-data", "repeated-query")
    assert shown.risks == prepare_approval(*asked, Choices("", Consent.EXACT, named)).risks
    approve_reviewed(*asked, shown, ["exact", *named])
    recorded = site.gate.ledger.binding(task.view.key)
    assert (recorded.consents, recorded.allows_differencing) == (named, False)


def model(formula, **options):
    return {"analysis": "linear", "outcome": "time", "formula": formula, "site_effects": False, **options}


@pytest.mark.slow
def test_equal_sets_of_a_large_plan_count_once_unless_a_bound_parts_them(trial, monkeypatch):
    monkeypatch.setattr(overlaps, "MAX_OWN_WIDTH", 10)
    plan = (model("rx + cut(age, 39)"), model("rx + age"), model("rx + nodes"), TRICK)
    task = trial.play(trial.start(*plan, schema=with_bound("nodes", 5)))
    assert task.outcomes == DONE * 2 + OBJECTED * 2
    assert any("needs a task of its own" in reason for reason in task.objections)
    with pytest.raises(UnsupportedTaskError, match="split the plan"):
        engine_for(trial.publish(model("rx + sex", by="differ")).analysis)


LOGISTIC = {"analysis": "logistic", "formula": "status == 1 ~ age + nodes"}
COX = {"analysis": "cox", "formula": "Surv(time, status == 1) ~ age + nodes"}
NODES, IMPUTED = {"analysis": "describe", "columns": ["nodes"]}, {"name": "imputed", "imputations": 2}


@pytest.mark.parametrize(
    ("regression", "pooled", "advice"),
    [(LOGISTIC, NODES, 'site_effects = "none"'), (COX, NODES, "imputations = 0"), (COX, COX, "imputations = 0")],
)
def test_three_sites_refuse_a_plan_that_imputes_and_pools_a_column(trial, regression, pooled, advice):
    with pytest.raises(PolicyError, match=f"both an imputation model.*{advice} in the analysis imputed"):
        trial.sites[0].join(trial.publish(regression | IMPUTED, pooled))
    trial.sites[0].join(trial.publish(regression | IMPUTED | tomllib.loads(advice), pooled))


@pytest.mark.parametrize("order", [1, -1])
def test_imputing_and_pooling_in_two_tasks_needs_site_means(trial, order):
    first, second = (COX | IMPUTED, NODES)[::order]
    trial.play(trial.start(first), 1)
    with pytest.raises(RiskError, match="--allow site-means`"):
        trial.sites[0].join(task := trial.publish(second))
    trial.sites[0].join(task, named=["site-means"])


def test_imputation_is_accepted_beside_centred_models_and_sums_of_other_columns(trial):
    centred = COX | {"imputations": 2}, model("age", site_effects=True)
    trial.sites[0].join(trial.publish(LOGISTIC | IMPUTED, *centred, LOGISTIC | {"formula": "status == 1 ~ rx"}))
