"""A new analysis gets the version of its chain, and a chain refuses versions that it does not have."""

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import unsupported_term
from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.sums.methods import stages_of, update_bytes
from bflnode.node.tasks.analysis_version import with_analysis_version
from bflnode.node.tasks.builder import OrderError
from bflnode.node.tasks.notes import publishing_notes
from bflnode.node.tasks.publish import draft
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.workers.sum_jobs import sum_task
from tests.fl.sums.analyses.sites import Study, patients

SCHEMA = Study(*patients()).schema


def drafted(folder, edition, **settings):
    order = parse_settings({"name": "trial", "reward": 1, "analysis": "cox", "schema": SCHEMA, **settings})
    return with_analysis_version(draft(order, folder, has_sums=True))


@pytest.mark.parametrize("key", ["times", "report_times"])
def test_report_times_reach_the_sites_in_ascending_order(tmp_path, key):
    order = drafted(tmp_path, 5, **{key: [24, 0.5, 12]})
    files = {manifest_of([content]).id: content for content in order.files}
    task = sum_task(order.body.specification, order.body.terms, files.__getitem__)

    assert (task.version, task.report_times) == (2, (0.5, 12, 24))
    assert order.body.terms.sums.update_bytes == update_bytes(task)


@pytest.mark.parametrize(("edition", "version"), [(4, 1), (5, 2)])
def test_an_older_chain_gets_version_1_with_a_warning_and_refuses_version_2(tmp_path, edition, version):
    body = drafted(tmp_path, edition).body
    is_warned = any("curves can be wrong" in note for note in publishing_notes(body.specification, body.terms))

    assert (body.terms.sums.version, is_warned) == (version, edition == 4)
    assert bool(unsupported_term(body.terms, rules_of(4))) == (version == 2)


@pytest.mark.parametrize(
    ("edition", "analysis", "message"), [(4, "cox", "needs edition 5"), (5, "logistic", "only for analysis describe")]
)
def test_report_times_are_refused_where_they_would_have_no_effect(tmp_path, edition, analysis, message):
    with pytest.raises(OrderError, match=message):
        drafted(tmp_path, edition, analysis=analysis, times=[12])


@pytest.mark.parametrize("edition", [4, 5])
def test_stages_come_on_top_of_the_rounds_of_the_task_file(tmp_path, edition):
    order = drafted(tmp_path, edition, rounds=3)
    files = {manifest_of([content]).id: content for content in order.files}
    specification, terms = order.body.specification, order.body.terms
    task = sum_task(specification, terms, files.__getitem__)

    assert (task.rounds, specification.rounds) == (3, 3 + stages_of(task))
    assert (terms.sums.stages >= 3) == (edition == 5)


@pytest.mark.parametrize(("edition", "version"), [(5, 2), (6, 3)])
def test_edition_5_gets_version_2_with_a_warning_and_refuses_version_3(tmp_path, edition, version):
    order = drafted(tmp_path, edition, formula="age + arm", imputations=5)

    assert (order.body.terms.sums.version, "for convergence" in str(order.warnings)) == (version, edition == 5)
    assert unsupported_term(order.body.terms, rules_of(5)) == ("sums.version" if version == 3 else "")


@pytest.mark.parametrize(("edition", "version"), [(11, 3), (12, 4)])
def test_only_edition_12_gets_and_accepts_version_4(tmp_path, edition, version):
    terms = drafted(tmp_path, edition, formula="age + arm").body.terms

    assert terms.sums.version == version
    assert unsupported_term(terms, rules_of(11)) == ("sums.version" if version == 4 else "")


def test_random_intercepts_on_few_sites_are_refused_at_publication(tmp_path):
    model = {"analysis": "logistic", "formula": "age", "site_effects": "random"}

    assert drafted(tmp_path, 6, participants=10, **model).plan
    with pytest.raises(OrderError, match="need 10 sites, but the task starts with 4"):
        drafted(tmp_path, 6, participants=4, **model)
