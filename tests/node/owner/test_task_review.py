"""An approval from a page covers what the page showed, and each risk needs its own choice."""

from dataclasses import replace

import pytest

from bflnode.fl.formulas.terms import Condition
from bflnode.node.config.home import Home
from bflnode.node.owner.approvals import reject_task
from bflnode.node.owner.audit_report import recorded_actions
from bflnode.node.owner.enrolment import reject
from bflnode.node.owner.task_review import StaleReviewError, approve_reviewed, review_task
from bflnode.node.privacy.actors import acting_as
from bflnode.node.privacy.policy import PolicyError
from tests.node.privacy.sites import Site
from tests.node.privacy.test_cohort_rules import analysis, describe, first_release, publish_plan
from tests.node.privacy.test_sum_tasks import change_policy
from tests.simulation.masking_world import World

LOGISTIC = analysis("logistic", "age", outcome="ill", event=("ill",))


def review(site):
    return review_task(site.gate, site.context(), site.task)


def approve(site, shown, *accepted):
    approve_reviewed(site.gate, site.context(), site.task, shown, accepted)


def risks(shown):
    return {risk.name: risk.is_required for risk in shown.risks}


def test_each_consent_is_a_choice_of_its_own(tmp_path):
    world = World(tmp_path, 1, asks_exact=True)
    [site] = world.sites
    publish_plan(world, replace(LOGISTIC, per_site=True))
    shown = review(site)
    assert risks(shown) == {"exact": True, "per-site": True}
    for accepted in ((), ("exact",), ("per-site",), ("exact", "per-site", "differencing")):
        with pytest.raises(PolicyError, match="consent"):
            approve(site, shown, *accepted)
    assert site.gate.ledger.decision(site.task.key) is None
    with acting_as("ada"):
        approve(site, shown, "exact", "per-site")
    last = recorded_actions(site.gate, site.context())[-1]
    assert (last["actor"], last["action"], last["consents"]) == ("ada", "approved", ["exact", "per-site"])


@pytest.mark.parametrize(
    "change",
    [lambda site: change_policy(site, min_cell=6), lambda site: reject(site.gate, site.task, "by a colleague")],
    ids=["policy", "decision"],
)
def test_a_change_after_the_review_needs_a_new_review(tmp_path, change):
    world = World(tmp_path, 1, asks_exact=True)
    [site] = world.sites
    publish_plan(world, LOGISTIC)
    shown = review(site)
    change(site)
    with pytest.raises(StaleReviewError):
        approve(site, shown, "exact")
    assert site.gate.ledger.binding(site.task.key) is None
    approve(site, review(site), "exact")


def test_a_task_that_no_consent_allows_has_a_reason_and_no_choices(tmp_path):
    world = World(tmp_path, 1, privacy="required")
    publish_plan(world, replace(LOGISTIC, subset=(Condition("age", ">=", (30.0,)),)))
    shown = review(world.sites[0])
    assert ("--ask-exact" in shown.refusal, shown.risks) == (True, ())
    with pytest.raises(PolicyError):
        approve(world.sites[0], shown)


async def test_an_override_is_separate_and_so_is_the_consent_to_stay_out(tmp_path, monkeypatch):
    world = World(tmp_path, exact=True)
    *old, new = world.sites
    describe(world)
    await first_release(world, old)
    describe(world, 4)
    await world.step(old)
    shown = review(new)
    assert risks(shown) == {"exact": True, "site-totals": True}
    with pytest.raises(PolicyError, match="members can subtract"):
        approve(new, shown, "exact")
    approve(new, shown, "exact", "differencing")
    await first_release(world, world.sites)

    describe(world, 4)
    shown, sent = review(old[0]), []
    assert risks(shown) == {"exact": True, "other-sites": False, "overlapping-groups": False}
    approve(old[0], shown, "exact")
    assert not old[0].gate.ledger.binding(old[0].task.key).allows_differencing
    monkeypatch.setattr(Home, "load_account", lambda _: new.account)
    assert "will refuse" in reject_task(new.gate, new.context(), new.task, "")
    reject_task(new.gate, new.context(), new.task, "", sent.append)
    assert [body.task for body in sent] == [new.task.id]


def test_a_rejection_after_a_registration_that_awaits_its_block_names_the_command_to_leave(tmp_path):
    site = Site(tmp_path)
    waiting, untouched = site.publish(), site.publish()
    site.register(waiting)
    site.change(waiting, participant=None)
    assert "`bflnode task leave 010101010101`" in reject_task(site.gate, site.context, site.task(waiting), "")
    assert reject_task(site.gate, site.context, site.task(untouched), "") == ""
