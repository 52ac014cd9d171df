"""Consent to boosted trees, and their part in the pins of exact sums."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import Participant, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.engines import engine_for
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.tables.views.roles import Roles, with_roles
from bflnode.node.owner.enrolment import Consent, approve, candidates, register
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.query import task_query
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.ledger import Approval, Event
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.workers.aggregation.sum_planning import sum_task

from .consortium import Consortium, colon_rows
from .test_differencing import DICTIONARY, DONE, EVERYONE, OLDER

SCHEMA = with_roles(DICTIONARY, Roles("status", ("1",), "", ("rx", "sex", "age", "nodes")))
OTHER = with_roles(DICTIONARY, Roles("node4", ("1",), "", ("age", "differ")))


def set_policy(site, **changes):
    store = site.gate.store
    store.set_policy("trial", store.policy("trial").model_copy(update=changes))


@pytest.fixture
def trial(tmp_path):
    chain = Consortium(tmp_path, colon_rows(), DICTIONARY, unit="id")
    for site in chain.sites:
        set_policy(site, privacy="optional")
    return chain


def publish(trial, schema=SCHEMA, **sums):
    task = trial.publish("describe", schema=schema, version=1)
    terms = replace(task.view.terms, sums=replace(task.view.sums, **{"method": Method.TREES, "version": 2, **sums}))
    specification = replace(task.view.specification, architecture=f"trees/1x1x{schema.features}/2/2x2", rounds=3)
    task.view = replace(task.view, terms=terms, specification=specification)
    task.analysis = sum_task(specification, terms, lambda _: schema.to_bytes())
    return task


def consent(site, task, level=Consent.EXACT, named=("histograms",)):
    approve(site.gate, site.context(), site.view(task), "trial", level, named=named)


def grow(trial, schema=SCHEMA, sites=None):
    """Run a task through the sites' gates, and return its model."""
    task, sites = publish(trial, schema), sites or trial.sites
    for site in sites:
        consent(site, task)
        body = register(site.gate, site.context(), site.view(task), "trial", Approval.MANUAL)
        record = Participant(site.account, body.samples, body.histogram, body.data_commitment, NO_BLOB, 0, False, 0)
        task.participants[site.account] = record
    engine, start = engine_for(task.analysis), RoundStart(1, {})
    for number in (1, 2, 3):
        vectors, cohort = [], tuple(map(account_text, task.participants))
        for site in sites:
            plan = site.gate.plan_model(site.context(), site.view(task), number)
            vectors.append(encode(engine.statistic(start, load_shard(plan.path, exact=False)).values).tobytes())
            entry = replace(plan.entry, event=Event.MASKED, cohort=cohort, blob=f"{number:02x}")
            site.gate.release(site.context(), site.view(task), entry)
        result = engine.advance(start, total(vectors, engine.length))
        start = RoundStart(number + 1, result.model, result.state)
    task.view = replace(task.view, pinned=tuple(task.participants), is_open=False, status=TaskStatus.DONE, round=3)
    return start.model


@pytest.mark.parametrize("is_founding", [False, True])
def test_neither_blanket_consent_nor_exact_covers_trees(trial, is_founding):
    site, task = trial.sites[0], publish(trial)
    task.view = replace(task.view, is_founding=is_founding)
    set_policy(site, exact=True)
    reason = candidates(site.gate, site.context(), site.view(task))["trial"]
    assert "members can read single rows in the deep ones" in reason
    assert reason.endswith("--exact --allow histograms`")
    with pytest.raises(PolicyError, match="--allow histograms"):
        consent(site, task, named=())
    consent(site, task)
    assert candidates(site.gate, site.context(), site.view(task)) == {"trial": ""}
    assert candidates(site.gate, site.context(), site.view(publish(trial)))["trial"]


@pytest.mark.parametrize("privacy", ["default", "required"])
def test_trees_need_optional_privacy(trial, privacy):
    site, task = trial.sites[0], publish(trial)
    set_policy(site, privacy=privacy, exact=True)
    with pytest.raises(PolicyError, match="--privacy optional"):
        approve(site.gate, replace(site.context(), limit=4.0), task.view, "trial", Consent.EXACT, named=["histograms"])


def test_the_gate_does_not_rely_on_the_chain_to_refuse_other_terms(trial):
    with pytest.raises(PolicyError, match="trees need secure aggregation"):
        consent(trial.sites[0], publish(trial, is_masked=False))
    with pytest.raises(PolicyError, match="cannot be trained by gradient steps"):
        consent(trial.sites[0], publish(trial, method=Method.MEAN), Consent.NONE, ())


def test_the_query_names_the_trees_and_the_risk(trial):
    site, task = trial.sites[0], publish(trial)
    query = task_query(site.gate, site.context(), site.view(task))
    assert query["parts"][0]["text"] == "2 boosted trees of depth 2, status ~ rx + sex + age + nodes"
    assert query["parts"][0]["rows"]["kept"] > 0
    assert (list(query["consents"]), query["refusal"]) == (["histograms"], "")


@pytest.mark.slow
def test_trees_and_analyses_of_one_registered_table_follow_each_other(trial):
    assert trial.run(EVERYONE) == DONE
    assert grow(trial)["leaves"].any(axis=(1, 2)).all()
    grow(trial, OTHER)
    assert trial.run(OLDER) == DONE


@pytest.mark.parametrize(
    ("first", "second", "change", "reason"),
    [
        ("trees", "trees", "row", "other rows .1 gone"),
        ("trees", "analysis", "value", "age has other values"),
        ("analysis", "trees", "row", "other rows .1 gone"),
    ],
)
def test_changed_data_is_refused_across_trees_and_analyses(trial, first, second, change, reason):
    grow(trial) if first == "trees" else trial.run(EVERYONE)
    site = trial.sites[0]
    site.add(DICTIONARY, rows=site.rows[1:] + [site.rows[0] | {"age": "33"}] * (change == "value"), unit="id")
    task, named = (publish(trial), ["histograms"]) if second == "trees" else (trial.publish(EVERYONE), [])
    with pytest.raises(PolicyError, match=reason):
        consent(site, task, named=named)
    consent(site, task, Consent.DIFFERENCING, named)


def test_trees_on_another_training_split_are_refused(trial):
    trial.add(SCHEMA, unit="id")
    grow(trial)
    site = trial.sites[0]
    shard = load_shard(site.gate.store.path("trial"))
    whole, cut = all_records(shard), len(shard.train) - 1
    moved = replace(shard, train=whole.take(np.arange(cut)), test=whole.take(np.arange(cut, len(whole))))
    store_dataset(site.gate.store, GateContext(), "trial", replace(moved, split=b"explicit"))
    with pytest.raises(PolicyError, match="1 have moved between the training and the test split"):
        consent(site, publish(trial))


def test_a_site_that_joins_or_leaves_later_trees_is_protected(tmp_path):
    trial = Consortium(tmp_path, [row | {"site": int(row["id"]) % 4} for row in colon_rows()], DICTIONARY, unit="id")
    grow(trial, sites=trial.sites[:3])
    with pytest.raises(PolicyError, match="without this site"):
        grow(trial)


def test_no_consent_lets_trees_ignore_a_raised_min_cell(trial):
    site, task = trial.sites[0], publish(trial)
    set_policy(site, min_cell=100)
    with pytest.raises(PolicyError, match="--min-cell 100, which this task's exact sums cannot honour"):
        consent(site, task, Consent.DIFFERENCING)
