"""Tasks without noise beside a masked one. tests/node/studies/test_retraining.py has real nodes."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.node.privacy.disclosure._masked_sites import needs_owner, site_warnings
from bflnode.node.privacy.owner._node_registration import register_by_node
from bflnode.node.privacy.owner.enrolment import approve
from bflnode.node.privacy.owner.overview import pending_tasks
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.stewardship.approvals import task_warnings

from .sites import Site

OTHERS = tuple(bytes([number]) * 32 for number in (1, 2, 3))
EXACT, MASKED = SumTerms(Method.NEWTON, 1), SumTerms(Method.NEWTON, 1, is_masked=True)
ANALYSIS = SumTerms(Method.DESCRIBE, 1, is_masked=True)


@pytest.fixture(scope="module")
def founded(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("masked"))
    site.command("data", "policy", "shard", "--privacy", "optional")
    return site, site.context, site.home.privacy_ledger.read_bytes()


@pytest.fixture
def site(founded):
    site, context, ledger = founded
    site.home.privacy_ledger.write_bytes(ledger)
    site.context = replace(context, is_automatic=True)
    return site


def publish(site, sums=None, *, start=4, least=4, is_named=False, **terms):
    sites = tuple(sorted((site.home.load_account(), *OTHERS[: start - 1]))) if is_named else ()
    number = site.publish(**{"epsilon_milli": 0, "sums": sums, "sites": sites} | terms)
    sizes = {"clients_start": start, "clients_min": min(start, least), "clients_max": start if is_named else 64}
    site.change(number, specification=replace(site.task(number).specification, **sizes))
    return site.task(number)


def finish_masked(site, sums=MASKED, *, takes_part=True):
    publish(site, sums)
    own = (site.home.load_account(),) * takes_part
    site.change(-1, is_open=False, status=TaskStatus.DONE, pinned=(*own, *OTHERS))


@pytest.mark.parametrize(
    ("settings", "cause", "waits"),
    [
        ({"sums": EXACT, "start": 3, "is_named": True}, "this task leaves out 03030303", True),
        ({"start": 3}, "this task does not wait for all of", True),
        ({"sums": MASKED, "start": 3}, "this task does not wait for all of", True),
        ({"sums": ANALYSIS, "least": 3}, "this task does not wait for all of", True),
        ({"least": 3}, "may stay out of this task", False),
        ({}, "may stay out of this task", False),
        ({"is_named": True}, "", False),
        ({"sums": MASKED}, "", False),
        ({"start": 3, "is_named": True, "epsilon_milli": 2000}, "", False),
        ({"start": 3, "is_named": True, "schema": NO_BLOB}, "", False),
    ],
)
def test_the_warning_and_the_wait_follow_from_the_chain(site, settings, cause, waits):
    finish_masked(site)
    task = publish(site, **settings)

    warnings = [one for one in site_warnings(site.home, site.context, task) if "without this site" not in one]

    assert [cause in one for one in warnings] == [True] * bool(cause), warnings
    assert needs_owner(site.gate.store, site.context, task) == waits


def test_a_task_on_other_data_than_tables_has_the_warning_too(site):
    finish_masked(site)
    site.change(-1, terms=replace(site.task(-1).terms, schema=NO_BLOB))
    task = publish(site, start=3, is_named=True, schema=NO_BLOB)

    assert "this task leaves out" in " ".join(task_warnings(site.gate, site.context, task, ""))


def test_two_analyses_are_left_to_the_gates_own_rules(site):
    finish_masked(site, ANALYSIS)

    assert site_warnings(site.home, site.context, publish(site, ANALYSIS, start=3, is_named=True)) == []
    assert "leaves out" in site_warnings(site.home, site.context, publish(site, EXACT, start=3, is_named=True))[0]


def test_automatic_approval_waits_until_the_owner_has_approved_one_task_with_that_gap(site):
    finish_masked(site)
    first = publish(site, start=3)

    with pytest.raises(PolicyError, match="needs your approval"):
        register_by_node(site.gate, site.context, first, bytes)
    assert [one["task"] for one in pending_tasks(site.gate, site.context)] == [first.key]
    approve(site.gate, site.context, first, "shard")
    register_by_node(site.gate, site.context, first, bytes)

    same, other = publish(site, start=3), publish(site, start=3, is_named=True)
    assert [needs_owner(site.gate.store, site.context, one) for one in (same, other)] == [False, True]


@pytest.mark.parametrize("earlier", [MASKED, EXACT])
def test_a_newcomer_is_warned_that_masks_may_not_hide_it(site, earlier):
    finish_masked(site, earlier, takes_part=False)

    (warning,) = site_warnings(site.home, site.context, publish(site, MASKED))

    assert "without this site" in warning
    assert site_warnings(site.home, site.context, publish(site, EXACT)) == []
