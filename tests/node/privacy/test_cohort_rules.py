"""No site's totals follow from two analyses without its consent, with the sites' real duties on the real ledger."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import TaskAbstain
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.formulas.plan import Analysis, Plan
from bflnode.fl.formulas.terms import Factor
from bflnode.node.owner.enrolment import Consent, approve
from bflnode.node.owner.query import task_query
from bflnode.node.privacy.disclosure.cohort_rules import absent_sites, awaits_abstention
from bflnode.node.privacy.policy import PolicyError
from tests.consensus.economy.contract_harness import cancel
from tests.simulation.masking_world import World

MAX_STEPS = 10


def describe(world, sites=3, **shape):
    world.publish(Method.DESCRIBE, shape={"clients_min": sites, "clients_start": sites, **shape})


def consent(site, level=Consent.EXACT):
    approve(site.gate, site.context(), site.task, "shard", level, named=["unmasked-sums"] * (not site.task.is_masked))


def query(site):
    return task_query(site.gate, site.context(), site.task)


def analysis(kind, *columns, **roles):
    terms = tuple((Factor("column", name),) for name in columns)
    return Analysis(**{"name": kind, "kind": kind, "terms": terms, **roles})


def publish_plan(world, *analyses, **shape):
    plan = Plan(analyses).to_bytes()
    world.publish(Method[analyses[0].kind.upper()], plan=world.put(plan), shape={"rounds": 30, **shape})
    for site in world.sites:
        site.blobs.put(plan)


async def first_release(world, present):
    """Play the round that pins the cohort, and end the task with it."""
    for _ in range(MAX_STEPS):
        if not world.is_open:
            break
        if world.chain.phase is Phase.REVEAL and not world.chain.task.is_cancelled:
            cancel(world.chain, 0)
        await world.step(present)
    assert [site.refusal for site in present if site.refusal] == []
    assert world.totals[1].sites == len(present)


@pytest.mark.slow
async def test_a_newcomer_is_asked_at_its_own_node_and_the_others_are_not(tmp_path):
    world = World(tmp_path, exact=True)
    *old, new = world.sites
    describe(world)
    await first_release(world, old)
    for level in (Consent.DIFFERENCING, Consent.EXACT):
        describe(world, 4)
        assert "without this site" in query(new)["warnings"][-1]
        await world.step(old)
        assert [await new.do(duty) for duty in new.duties()] == [None], "blanket consent is not enough"
        assert ("this site's totals" in new.refusal, "--allow site-totals" in new.refusal) == (True, level > 1)
        consent(new, level)
        await first_release(world, world.sites)


async def test_a_newcomer_that_registered_first_sends_nothing(tmp_path):
    world = World(tmp_path, exact=True)
    *old, new = world.sites
    describe(world)
    await first_release(world, old)
    describe(world, 4)
    await world.step()
    assert new.task.takes_part
    await world.step()
    assert ("this site's totals" in new.refusal, new.computed, world.totals) == (True, {}, {})


async def test_three_newcomers_hide_each_other(tmp_path):
    world = World(tmp_path, 6, exact=True)
    describe(world)
    await first_release(world, world.sites[:3])
    describe(world, 6, clients_max=6)
    await first_release(world, world.sites)


async def test_the_others_wait_until_the_absent_site_consents_on_the_chain(tmp_path):
    world = World(tmp_path, exact=True)
    *staying, absent = world.sites
    chain, first = world.chain, staying[0]
    describe(world)
    await first_release(world, world.sites)
    earlier = first.task
    describe(world)
    await world.step(staying)
    assert absent_sites(first.gate.store, first.task, [earlier]) == {account_text(absent.account)}
    for abstaining, is_refused in ((staying[1], True), (absent, False)):
        chain.block(chain.sign(abstaining.actor, TaskAbstain(chain.task_id), nonce=chain.nonce(abstaining.actor)))
        [duty] = first.duties()
        assert (await first.do(duty) is None) == is_refused
        assert (f"lacks {account_text(absent.account)[:12]}" in first.refusal) == is_refused
    first.restart()
    await first_release(world, staying)
    describe(world, clients_max=3)
    with pytest.raises(PolicyError, match="at most 3 sites instead of 4"):
        consent(first)


def describe_at(world, sites):
    shape = dict.fromkeys(("clients_min", "clients_start", "clients_max"), len(sites))
    world.publish(Method.DESCRIBE, shape=shape, sites=sites)


def is_asked(site):
    return awaits_abstention(site.gate.store, site.context(), site.task)


@pytest.mark.parametrize("count", [4, 5], ids=["dropped", "swapped"])
async def test_a_study_of_four_is_repeated_without_one_only_with_its_consent(tmp_path, count):
    world = World(tmp_path, count, exact=True)
    chain, (absent, *named) = world.chain, world.sites
    describe_at(world, world.sites[:4])
    assert [is_asked(site) for site in world.sites] == [False] * count, "nobody has sums in an earlier result"
    await first_release(world, world.sites[:4])

    describe_at(world, named)

    assert [is_asked(site) for site in world.sites] == [True] + [False] * len(named)
    assert absent.duties() == []
    for site in named[:3]:
        assert [await site.do(duty) for duty in site.duties()] == [None]
        assert f"the task leaves out {account_text(absent.account)[:12]}" in site.refusal
    chain.block(chain.sign(absent.actor, TaskAbstain(chain.task_id), nonce=chain.nonce(absent.actor)))
    assert not is_asked(absent)
    for newcomer in named[3:]:
        consent(newcomer, Consent.DIFFERENCING)
    await first_release(world, named)


async def test_a_site_that_was_not_named_still_decides_about_joining_later(tmp_path):
    world = World(tmp_path, exact=True)
    *old, new = world.sites
    describe_at(world, old)
    await first_release(world, old)

    describe_at(world, world.sites)

    await world.step(old)
    assert [await new.do(duty) for duty in new.duties()] == [None]
    assert "this site's totals" in new.refusal


DESCRIBE, LINEAR = analysis("describe", "pulse"), analysis("linear", "age", outcome="pulse")


@pytest.mark.parametrize("order", [1, -1])
async def test_three_sites_refuse_site_intercepts_with_pooled_sums_in_either_order(tmp_path, order):
    world = World(tmp_path, 3, exact=True)
    first, second = (DESCRIBE, LINEAR)[::order]
    publish_plan(world, first)
    await first_release(world, world.sites)
    publish_plan(world, second)
    site = world.sites[0]
    assert [await site.do(duty) for duty in site.duties()] == [None]
    assert ("pooled sums of pulse" in site.refusal, "fewer than 4 sites" in site.refusal) == (True, True)
    consent(site, Consent.DIFFERENCING)


async def test_site_intercepts_in_one_plan_are_refused_at_three_sites_and_warned_of_at_four(tmp_path):
    world = World(tmp_path, exact=True)
    site = world.sites[0]
    publish_plan(world, DESCRIBE, LINEAR, clients_max=3)
    with pytest.raises(PolicyError, match="the plan has both"):
        consent(site, Consent.DIFFERENCING)
    for harmless in ((DESCRIBE, replace(LINEAR, site_effects="none")), (analysis("describe", "ill"), LINEAR)):
        cancel(world.chain, 0)
        publish_plan(world, *harmless, clients_max=3)
        assert (query(site)["warnings"], query(site)["refusal"]) == ([], "")
    cancel(world.chain, 0)
    publish_plan(world, DESCRIBE, LINEAR)
    assert ("the plan has both" in query(site)["warnings"][0], query(site)["refusal"]) == (True, "")
    await world.step(world.sites[:3])
    await world.step(world.sites[:3])
    assert ("fewer than 4 sites" in site.refusal, site.computed) == (True, {}), "only three have come"
