"""Tasks without noise beside a masked one. tests/node/studies/test_retraining.py has real nodes."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.enrolment import Consent, approval_entry, approve
from bflnode.node.owner.node_registration import register_by_node
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.owner.risk_list import task_risks
from bflnode.node.privacy.disclosure.risks import RiskError
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.tasks import status_reason
from tests.simulation.masking_world import World

from .sites import Site, patients

OTHERS = tuple(bytes([number]) * 32 for number in (1, 2, 3))
EXACT, MASKED = SumTerms(Method.NEWTON, 1), SumTerms(Method.NEWTON, 1, is_masked=True)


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


def finish_masked(site, sums=MASKED, *, takes_part=True, dataset="shard"):
    task, cohort = publish(site, sums), (site.home.load_account(),) * takes_part + OTHERS
    site.change(-1, is_open=False, status=TaskStatus.DONE, pinned=cohort)
    entry = replace(site.gate.store.describe(Event.REGISTRATION, dataset), task=task.key, cost=None)
    released = LedgerEntry(event=Event.MASKED, task=task.key, cost=None, cohort=tuple(map(account_text, cohort)))
    with site.gate.ledger.locked():
        for one in (entry, released) * takes_part:
            site.gate.ledger.append(one)


def required(site, task):
    return [risk.name for risk in task_risks(site.gate, site.context, task, "shard") if risk.is_required]


def start(site, *others):
    """Register for the newest task, beside these sites."""
    site.register(-1)
    site.change(-1, members=(site.home.load_account(), *others), status=TaskStatus.RUNNING)


def accept(site, *named):
    prepare_approval(site.gate, site.context, site.task(-1), Choices("shard", named=named)).record()


@pytest.mark.parametrize("earlier", [MASKED, SumTerms(Method.MEAN, 1, is_masked=True)])
@pytest.mark.parametrize(
    ("settings", "is_risky"),
    [
        ({"sums": EXACT, "start": 3, "is_named": True}, True),
        ({"start": 3}, True),
        ({"sums": MASKED, "start": 3}, True),
        ({"least": 3}, False),
        ({"is_named": True}, False),
        ({"sums": MASKED}, False),
        ({"start": 3, "is_named": True, "epsilon_milli": 2000}, False),
    ],
)
def test_a_task_that_plans_to_run_without_a_masked_site_needs_a_named_consent(site, earlier, settings, is_risky):
    finish_masked(site, earlier)

    assert ("other-sites" in required(site, publish(site, **settings))) == is_risky


def test_a_masked_task_on_another_dataset_does_not_count(tmp_path):
    site = Site(tmp_path)
    site.command("data", "add", "other", patients(tmp_path, "other"), "--task", "0", "--privacy", "optional")
    site.command("data", "policy", "shard", "--privacy", "optional")
    finish_masked(site, dataset="other")

    assert required(site, publish(site, start=3)) == []


def test_neither_automatic_nor_plain_approval_leaves_out_a_masked_site(site):
    finish_masked(site)
    task = publish(site, start=3)

    with pytest.raises(PolicyError, match=r"does not wait for all of .* --allow other-sites`"):
        register_by_node(site.gate, site.context, task, bytes)
    assert [one["task"] for one in pending_tasks(site.gate, site.context)] == [task.key]
    with pytest.raises(PolicyError, match=r"--allow other-sites`"):
        accept(site)
    accept(site, "other-sites")
    register_by_node(site.gate, site.context, task, bytes)


def test_nothing_leaves_if_a_masked_site_fails_to_register_and_each_absent_site_is_named_once(site):
    finish_masked(site)
    publish(site, least=3)
    start(site, *OTHERS[:2])

    with pytest.raises(RiskError, match=r"the cohort lacks 03030303.* --allow other-sites`"):
        site.train(-1, 1)
    accept(site, "other-sites")
    site.train(-1, 1)

    publish(site, start=3)
    start(site, *OTHERS[:2])
    site.train(-1, 1)
    publish(site, start=3)
    start(site, *OTHERS[1:])
    with pytest.raises(RiskError, match="the cohort lacks 01010101"):
        site.train(-1, 1)


def test_a_task_that_has_released_an_update_finishes(site):
    finish_masked(site)
    publish(site)
    start(site, *OTHERS)
    site.train(-1, 1)

    site.change(-1, members=site.task(-1).members[:-1])

    site.train(-1, 2)


@pytest.mark.parametrize("is_masked", [True, False])
def test_a_newcomer_whom_masks_cannot_hide_must_accept_that(site, is_masked):
    finish_masked(site, MASKED if is_masked else EXACT, takes_part=False)
    if not is_masked:
        site.change(-1, pinned=(), members=OTHERS)

    assert required(site, publish(site, MASKED)) == ["exact", "site-totals"]
    assert required(site, publish(site, EXACT)) == ["exact", "unmasked-sums"]


@pytest.mark.parametrize("is_founding", [False, True])
def test_exact_sums_without_masks_need_a_named_consent(site, is_founding):
    publish(site, EXACT)
    site.change(-1, is_founding=is_founding)
    arguments = site.gate, site.context, site.task(-1), "shard", Consent.EXACT

    with pytest.raises(PolicyError, match=r"--exact --allow unmasked-sums`"):
        register_by_node(*arguments[:3], bytes)
    with pytest.raises(PolicyError, match=r"without secure aggregation.* --exact --allow unmasked-sums`"):
        approve(*arguments)
    approve(*arguments, named=["unmasked-sums"])
    register_by_node(*arguments[:3], bytes)


def test_an_approval_of_unmasked_sums_from_before_that_consent_stays_valid(site):
    task = publish(site, EXACT)
    with site.gate.ledger.locked():
        site.gate.ledger.append(approval_entry(site.gate, site.context, task, "shard", Consent.EXACT))

    start(site, *OTHERS)
    site.train(-1, 1)


@pytest.mark.slow
async def test_on_a_chain_no_sums_leave_without_a_masked_site_and_the_requester_learns_why(tmp_path):
    world = World(tmp_path, exact=True, privacy="optional")
    staying = world.sites[:-1]
    world.publish(Method.DESCRIBE)
    await world.play()
    world.publish(is_masked=False, shape={"clients_start": 4, "clients_min": 3})
    for site in staying:
        approve(site.gate, site.context(), site.task, "shard", Consent.EXACT, named=["unmasked-sums"])

    await world.play(staying)

    assert (["the cohort lacks" in site.refusal for site in staying], world.totals) == ([True] * 3, {})
    assert "--allow other-sites" in status_reason(world.chain.tree, world.chain.task)
