"""Lifting a table's default privacy for one task, down to what the gate releases."""

from dataclasses import replace

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.node.actions.approval import carry_out
from bflnode.node.owner.approval_plan import ApprovalRequest, plan_approval
from bflnode.node.owner.approvals import Choices, prepare_approval, reject_task
from bflnode.node.owner.enrolment import Consent, approve
from bflnode.node.owner.risk_list import task_risks
from bflnode.node.owner.task_review import approve_reviewed, review_task
from bflnode.node.privacy.disclosure.risks import RISKS, RiskError
from bflnode.node.privacy.ledger import RELEASES, Event
from bflnode.node.privacy.policy import PolicyError

from . import test_trees
from .consortium import Consortium, colon_rows
from .sites import Site, patients
from .test_differencing import DICTIONARY
from .test_trees import publish, set_policy

REQUIRED = "requires differential privacy"


@pytest.fixture
def site(tmp_path):
    """Tasks 1 and 2 train without noise."""
    site = Site(tmp_path, count=60)
    for _ in range(2):
        site.publish(epsilon_milli=0, sums=None)
    return site


def lift(site, number=1, name="shard"):
    prepare_approval(site.gate, site.context, site.task(number), Choices(name, named=("no-privacy",))).record()


def released(site, number):
    return [(one.event, one.cost) for one in site.gate.ledger.entries(site.task(number).key) if one.event in RELEASES]


def test_no_other_consent_and_no_program_that_accepts_every_risk_lifts_the_default(site):
    arguments = site.gate, site.context, site.task(1), "shard"
    for attempt in (
        lambda: site.register(1),
        lambda: task_risks(*arguments),
        lambda: approve(*arguments, Consent.DIFFERENCING, named=[*RISKS, "histograms", "code"]),
    ):
        with pytest.raises(PolicyError, match=REQUIRED) as refusal:
            attempt()
        assert not isinstance(refusal.value, RiskError)
    shown = review_task(*arguments)
    assert [(risk.name, risk.is_required) for risk in shown.risks] == [("no-privacy", True)]
    with pytest.raises(PolicyError, match="needs your consent that this task trains without noise"):
        approve_reviewed(*arguments[:3], shown, [])
    assert site.gate.ledger.entries(site.task(1).key) == ()

    approve_reviewed(*arguments[:3], shown, ["no-privacy"])
    site.register(1)
    assert released(site, 1) == [(Event.REGISTRATION, None)]


def test_the_consent_covers_one_task_until_its_data_changes_or_it_is_rejected(site):
    lift(site)
    site.register(1)
    site.train(1, 1)
    assert released(site, 1) == [(Event.REGISTRATION, None), (Event.MODEL, None)]
    assert site.gate.requires_privacy(site.context, "shard")
    with pytest.raises(PolicyError, match=REQUIRED):
        site.register(2)
    with pytest.raises(PolicyError, match="publishes raw samples"):
        site.gate.plan_probe(site.context, site.task(1), "shard", 1)
    report = site.command("data", "report")["report"]
    assert (report["uses"][-1]["consents"], report["actions"][-1]["consents"]) == (["no-privacy"], ["no-privacy"])

    site.command("data", "add", "shard", patients(site.folder, "north", 70), "--force")
    with pytest.raises(PolicyError, match=r"data has changed since.*approve \w+ --allow no-privacy`"):
        site.train(1, 2)
    assert len(released(site, 1)) == 2
    lift(site)
    site.train(1, 2)

    lift(site, 2)
    reject_task(site.gate, site.context, site.task(2), "")
    with pytest.raises(PolicyError, match=REQUIRED):
        approve(site.gate, site.context, site.task(2), "shard")


def test_an_explicit_or_inherited_requirement_is_never_lifted(site):
    lift(site)
    site.register(1)
    site.command("data", "policy", "shard", "--privacy", "required")
    site.command("data", "add", "copy", site.folder / "north.csv", "--task", 0)
    with pytest.raises(PolicyError, match=REQUIRED):
        site.train(1, 1)
    for name in ("shard", "copy"):
        with pytest.raises(PolicyError, match=f"`bflnode data policy {name} --privacy optional`"):
            lift(site, 2, name)
        assert REQUIRED in review_task(site.gate, site.context, site.task(2), name).refusal
    assert (released(site, 1), released(site, 2)) == ([(Event.REGISTRATION, None)], [])


def test_the_consent_neither_raises_the_budget_nor_removes_the_noise_of_a_private_task(site):
    with pytest.raises(PolicyError, match=r"training\.epsilon is"):
        lift(site, site.publish(epsilon_milli=9000))
    task = site.task(0)
    approve(site.gate, site.context, task, "shard", named=["no-privacy"])
    site.register(0)
    with pytest.raises(PolicyError, match=REQUIRED):
        site.gate.release(site.context, task, replace(site.train(0, 1).entry, cost=None))


def test_a_consent_that_the_task_does_not_need_is_not_kept_for_a_stricter_policy(site):
    site.command("data", "policy", "shard", "--privacy", "optional")
    plan = plan_approval(site.gate, site.context, site.task(1), ApprovalRequest(Choices(named=("no-privacy",))))
    assert "does not need the consent no-privacy" in plan.warnings[-1]
    carry_out(plan, notify=print)
    site.command("data", "policy", "shard", "--privacy", "default")
    with pytest.raises(PolicyError, match=REQUIRED):
        site.register(1)
    for _ in range(2):
        lift(site)
    assert site.gate.ledger.entries(site.task(1).key)[-1].consents == ("no-privacy",)


@pytest.fixture
def trial(tmp_path):
    return Consortium(tmp_path, colon_rows(), DICTIONARY, unit="id")


def planned(site, task, choices=None):
    context = replace(site.context(), limit=4.0)
    return plan_approval(site.gate, context, site.view(task), ApprovalRequest(choices or Choices()))


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        ({"min_cell": 10}, "has --min-cell 10"),
        ({"requesters": (account_text(b"x" * 32),)}, "its requester may not use"),
        ({"privacy": "required", "asks_exact": True}, "--privacy optional"),
    ],
)
def test_a_restriction_is_reported_instead_of_consents_that_would_not_help(trial, policy, reason):
    site, task = trial.sites[0], publish(trial)
    set_policy(site, **{"privacy": "default", **policy})
    for choices in (Choices(), Choices("trial", Consent.DIFFERENCING, ("no-privacy", "histograms"))):
        with pytest.raises(PolicyError, match=reason):
            planned(site, task, choices)


def test_retraining_trees_after_new_rows_and_with_a_new_member_takes_one_approval_each(tmp_path, monkeypatch):
    rows = [row | {"site": int(row["id"]) % 4} for row in colon_rows()]
    trial, lacking = Consortium(tmp_path, rows, DICTIONARY, unit="id"), {}

    def approve_once(site, task):
        plan = planned(site, task)
        lacking[trial.sites.index(site)] = [risk.name for risk in plan.lacking]
        carry_out(plan, notify=print)

    def play(sites):
        """All approve before any registers, as on a network that waits for them."""
        task = publish(trial)
        task.view = replace(task.view, takes_abstentions=True)
        for site in sites:
            approve_once(site, task)
        monkeypatch.setattr(test_trees, "publish", lambda *_: task)
        test_trees.grow(trial, sites=sites)
        assert all(Event.MASKED in {one.event for one in site.gate.ledger.entries(task.view.key)} for site in sites)

    monkeypatch.setattr(test_trees, "consent", lambda *_: None)
    for site in trial.sites:
        set_policy(site, privacy="default")
        monkeypatch.setattr(site, "context", lambda plain=site.context: replace(plain(), limit=4.0))
    play(trial.sites[:3])
    trees = ["exact", "no-privacy", "histograms"]
    assert lacking == dict.fromkeys(range(3), trees)
    trial.sites[0].add(DICTIONARY, rows=[*trial.sites[0].rows, rows[0] | {"id": "9000"}], unit="id")
    play(trial.sites)
    assert lacking == {0: [*trees, "changed-data"], 1: trees, 2: trees, 3: [*trees, "site-totals"]}
