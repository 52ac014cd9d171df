"""What the node says about joining a task agrees with consensus, and it names the sites that a task waits for."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.consensus.chain.transaction import TaskRegister
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.economy.reputation import NEW
from bflnode.consensus.rounds.registration import BROKEN_TO_LEAVE, register
from bflnode.consensus.state.tables import PARTICIPANTS, participant_key
from bflnode.consensus.state.task_tables import REPUTATIONS, reputation_key
from bflnode.node.chain.participation import awaited_sites, registration_refusal
from bflnode.node.cli.console.task_report import render_task
from bflnode.node.queries.tasks import Roster, task_json
from bflnode.node.runtime.health.duty_health import missing_site_findings
from tests.consensus.economy.ended import make_work, put_ended
from tests.consensus.rounds.test_sums import ALL, commit, masked, play, reveal, settle


@pytest.mark.parametrize("cohort", ["none", "with", "without"])
@pytest.mark.parametrize("fault", ["none", "full", "broken", "barred"])
def test_a_refusal_is_predicted_exactly_when_consensus_refuses(cohort, fault):
    work = make_work()
    account, other = (entry.account for entry in work.genesis.accounts[:2])
    task = put_ended(work, [{0, 1}])
    task = replace(
        task,
        cohort={"none": (), "with": (account, other), "without": (other,)}[cohort],
        clients=task.specification.clients_max if fault == "full" else 1,
        terms=terms_in_force(task.terms, rules_of(LATEST_EDITION)),
        rotates_queue=True,
        keeps_clusters=True,
    )
    work.put_task(task)
    key = participant_key(task.id, account)
    known = replace(PARTICIPANTS.get(work.view, key), is_leaving=True)
    PARTICIPANTS.put(work.view, key, replace(known, reputation=BROKEN_TO_LEAVE) if fault == "broken" else known)
    if fault == "barred":
        REPUTATIONS.put(work.view, reputation_key(task.requester, account), replace(NEW, bad=100))
    histogram = (known.samples,) + (0,) * (task.specification.classes - 1)
    predicted, is_refused = registration_refusal(work.view, task, account), False
    try:
        register(work, account, TaskRegister(task.id, known.samples, histogram, known.data_commitment))
    except Rejection:
        is_refused = True
    assert bool(predicted) == is_refused == (cohort == "without" or fault != "none")
    assert predicted.isascii()
    assert registration_refusal(work.view, replace(task, status=TaskStatus.DONE), account) == ""


def test_a_pinned_site_that_has_stopped_is_named_until_the_task_ends(capsys):
    harness = masked(epsilon_milli=0)
    settle(harness)
    *running, stopped = (harness.account(actor) for actor in ALL)
    names, name = {"west": account_text(stopped)}, f"west ({stopped.hex()[:12]})"

    def warnings(present):
        return [one.finding.text for one in missing_site_findings(harness.tree, running[0], present, names)]

    assert warnings([*running, stopped]) == [], "all are training"
    seen = set()
    while harness.task.status is not TaskStatus.CANCELLED:
        if harness.phase is not None and not any(client.committed for client in harness.round.clients):
            harness.block(*(commit(harness, actor) for actor in ALL[:3]))
        [warning] = warnings(running)
        seen.add(warning.partition(" waits for ")[2])
        attendance = Roster(harness.tree, harness.genesis, {}).attendance(harness.task)
        render_task(
            {
                **task_json(harness.tree, harness.task),
                "is_founding": False,
                "has_clusters": False,
                "prospect": None,
                "attendance": attendance,
            },
            names,
        )
        assert f"waiting for {name}" in " ".join(capsys.readouterr().out.split())
        if harness.phase is None:
            harness.wait(harness.genesis.parameters.max_step_ms)
        else:
            harness.wait_until_due()
    assert seen == {f"site {name}, which is not connected to this node"}
    assert warnings(running) == []


def test_a_pinned_site_that_has_left_is_named_although_it_is_connected():
    harness = masked(epsilon_milli=0)
    settle(harness)
    harness.block(harness.leave(3))
    accounts = [harness.account(actor) for actor in ALL]
    [found] = missing_site_findings(harness.tree, accounts[0], accounts, {})
    assert found.finding.text.endswith(
        f"{accounts[3].hex()[:12]}, which is in its pinned cohort but no longer registered"
    )


def test_a_task_with_noise_waits_only_for_the_masks_of_sites_that_have_committed():
    harness = masked()
    assert awaited_sites(harness.tree, harness.task) == ()
    play(harness, commit, ALL)
    harness.block(*(reveal(harness, actor) for actor in ALL[:3]))
    assert awaited_sites(harness.tree, harness.task) == (harness.account(3),)
