"""The advice for changing a task's dataset leads to that dataset."""

from dataclasses import replace

import pytest

from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.descriptions import NEXT_ROUND
from bflnode.node.owner.task_review import review_task
from bflnode.node.privacy.policy import PolicyError

from .sites import Site, patients


def prepared(site, number, choices):
    return prepare_approval(site.gate, site.context, site.task(number), choices)


def refusal(site, number, choices):
    with pytest.raises(PolicyError) as caught:
        prepared(site, number, choices).record()
    return str(caught.value)


def leave(site, number):
    site.change(number, participant=replace(site.task(number).participant, is_leaving=True))


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    site.command("data", "add", "march", patients(tmp_path, "march"))
    return site


def test_each_refusal_names_the_registration_with_the_wanted_dataset(site):
    site.register(0)
    key = site.task(0).key[:12]
    command = f"`bflnode task register {key} --data march`"
    assert refusal(site, 0, Choices("march")).endswith(f"run `bflnode task leave {key}`, then {command}")
    leave(site, 0)
    assert refusal(site, 0, Choices("march")).endswith(f"return with {command}")
    assert refusal(site, 0, Choices()).endswith(f"{key} --data shard`, or name another dataset with --data")


def test_pinned_data_gets_no_advice_to_change_it(site):
    site.register(0)
    site.change(0, pinned=(bytes(32),))
    assert refusal(site, 0, Choices("march")).endswith("for a new task to use another")
    leave(site, 0)
    assert refusal(site, 0, Choices("march")).endswith("--data shard`")


def test_a_node_that_has_left_can_consent_for_another_dataset(tmp_path):
    site = Site(tmp_path, settings='rounds = 3\nselect = "accuracy"\nepsilon = 0\nsolver = "gradient"')
    site.command("data", "add", "march", patients(tmp_path, "march"))
    site.command("data", "policy", "march", "--privacy", "optional")
    site.command("task", "approve", 0, "--data", "shard", "--share-metrics")
    site.register(0)
    wanted = Choices("march", named=("site-metrics",))
    assert "repeat this approval, then" in refusal(site, 0, wanted)
    leave(site, 0)
    with pytest.raises(PolicyError, match="needs your consent"):
        site.register(0, "march")

    on_page = review_task(site.gate, site.context, site.task(0), "march")
    assert (on_page.refusal, [risk.name for risk in on_page.risks]) == ("", ["site-metrics"])
    approval = prepared(site, 0, wanted)
    approval.record()
    assert approval.next_step(NEXT_ROUND).endswith("--data march`")
    site.register(0, "march")
    assert site.gate.ledger.binding(site.task(0).key).dataset == "march"
