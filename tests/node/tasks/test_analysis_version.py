"""A new analysis gets the latest version, and a chain refuses versions that it does not have."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import LATEST_VERSION
from bflnode.consensus.chain.terms import unsupported_term
from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.engines import stages_of, update_bytes
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.workers.aggregation.sum_planning import sum_task
from tests.fl.analyses.sites import Study, patients

SCHEMA = Study(*patients()).schema


def drafted(folder, **settings):
    order = parse_settings({"name": "trial", "reward": 1, "analysis": "cox", "schema": SCHEMA, **settings})
    return build_draft(order, folder)


@pytest.mark.parametrize("key", ["times", "report_times"])
def test_report_times_reach_the_sites_in_ascending_order(tmp_path, key):
    order = drafted(tmp_path, **{key: [24, 0.5, 12]})
    files = {manifest_of([content]).id: content for content in order.files}
    task = sum_task(order.body.specification, order.body.terms, files.__getitem__)

    assert (task.version, task.report_times) == (LATEST_VERSION, (0.5, 12, 24))
    assert order.body.terms.sums.update_bytes == update_bytes(task)


def test_report_times_are_refused_where_they_would_have_no_effect(tmp_path):
    with pytest.raises(TaskSettingsError, match="only for analysis describe"):
        drafted(tmp_path, analysis="logistic", times=[12])


def test_stages_come_on_top_of_the_rounds_of_the_task_file(tmp_path):
    order = drafted(tmp_path, rounds=3)
    files = {manifest_of([content]).id: content for content in order.files}
    specification, terms = order.body.specification, order.body.terms
    task = sum_task(specification, terms, files.__getitem__)

    assert (task.rounds, specification.rounds) == (3, 3 + stages_of(task))
    assert terms.sums.stages >= 3


@pytest.mark.parametrize(("version", "edition"), [(2, 5), (3, 6), (4, 12)])
def test_a_chain_accepts_a_version_only_from_its_edition(tmp_path, version, edition):
    terms = drafted(tmp_path).body.terms
    terms = replace(terms, sums=replace(terms.sums, version=version))

    assert [unsupported_term(terms, rules_of(one)) for one in (edition - 1, edition)] == ["sums.version", ""]


def test_random_intercepts_on_few_sites_are_refused_at_publication(tmp_path):
    model = {"analysis": "logistic", "formula": "age", "site_effects": "random"}

    assert drafted(tmp_path, participants=10, **model).plan
    with pytest.raises(TaskSettingsError, match="need 10 sites, but the task starts with 4"):
        drafted(tmp_path, participants=4, **model)
