"""Warnings promise only the safeguards that an approval leaves on, and pages name their own actions."""

import pytest

from bflnode.node.dashboard.advice import page_advice
from bflnode.node.owner.descriptions import withdrawal_consequences
from bflnode.node.owner.enrolment import Consent
from bflnode.node.owner.query import task_query
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import plan_json, withdraw
from tests.node.privacy.consortium import Consortium, colon_rows
from tests.node.privacy.test_differencing import DICTIONARY, DONE, EVERYONE, EXPOSED, OLDER, TRICK


@pytest.fixture
def trial(tmp_path):
    return Consortium(tmp_path, colon_rows(), DICTIONARY, unit="id")


def query(site, task, consent=Consent.NONE):
    return task_query(site.gate, site.context(), site.view(task), consent=consent)


def warning(site, task, consent=Consent.NONE):
    [text] = [one for one in query(site, task, consent)["warnings"] if "single out 1 of" in one]
    return text


def test_after_a_withdrawal_the_risk_is_named_and_the_page_advises_no_command(trial):
    assert trial.run(EVERYONE) == DONE
    site = trial.sites[0]
    plan = plan_withdrawal(site.gate.store, site.context(), [site.rows[0]["id"]], "")
    preview = page_advice(" ".join(withdrawal_consequences(plan_json(plan))))
    assert ("by approving the task with consent to changed-data" in preview, "task approve" in preview) == (True, False)
    withdraw(site.gate.store, plan, is_node_running=False)

    task = trial.publish(EVERYONE)
    for consent in Consent:
        found = query(site, task, consent)
        assert [one["name"] for one in found["risks"] if one["is_required"]] == ["exact", "changed-data"]
        assert found["warnings"] == [], "no objection is promised for the person who withdrew"
    assert page_advice(query(site, task)["refusal"]).endswith(
        "stay out by rejecting the task. To accept that risk, approve the task with consent to changed-data"
    )


def test_an_optional_override_changes_the_warning_once_it_is_given(trial):
    assert trial.run(EVERYONE, OLDER) == DONE * 2
    task, site = trial.publish(TRICK), trial.sites[EXPOSED]
    assert "will object" in warning(site, task)
    assert "does NOT object" in warning(site, task, Consent.DIFFERENCING)
    site.join(task, "trial", Consent.DIFFERENCING)
    assert "does NOT object" in warning(site, task)
    assert "will object" in warning(site, task, Consent.EXACT)
