"""Tasks that run at the same time, and clients that are slow, restarting or gone."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Exclusion, Phase, TaskStatus
from bflnode.consensus.chain.transaction import Fault
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.rounds.publication import PUBLISHING_PRICE
from bflnode.consensus.state.supply import money
from bflnode.consensus.state.tables import ACCOUNTS, OFFENCES, running_rounds
from tests.consensus.economy.test_scheduling import FIRST, SECOND, order
from tests.consensus.harness import Harness, opened
from tests.consensus.setups import DEADLINES, SPECIFICATION, Setup

from .contract_harness import TERMS, accept, network, ordered, publish


def running(*requesters):
    harness = network(actors=6)
    harness.registers = False
    return harness, order(harness, *requesters)


def time_to_finish(harness):
    start_ms = harness.now_ms
    while harness.task.status is not TaskStatus.DONE:
        harness.play_round()
    return harness.now_ms - start_ms


@pytest.mark.parametrize("other", [FIRST, SECOND])
def test_a_task_is_as_quick_beside_one_that_waits_for_silent_clients(other):
    harness, (silent, _) = running(other, FIRST)
    assert time_to_finish(harness) == time_to_finish(running(FIRST)[0])
    assert [(one.slot.task, one.phase) for one in running_rounds(harness.tree)] == [(silent, Phase.COMMIT)]


def test_a_requester_runs_two_rounds_at_most_and_its_tasks_take_turns():
    harness, tasks = running(FIRST, FIRST, FIRST, SECOND)
    assert {one.slot.task for one in running_rounds(harness.tree)} == {tasks[0], tasks[1], tasks[3]}
    harness.task_id = tasks[0]
    harness.play_round()
    assert {one.slot.task for one in running_rounds(harness.tree)} == set(tasks[1:])


def test_tasks_that_share_the_packing_queue_run_one_at_a_time():
    harness = Harness(specifications=(SPECIFICATION, replace(SPECIFICATION, name="second")))
    harness.step()
    harness.step()
    assert len(running_rounds(harness.tree)) == 1


def test_the_earliest_deadline_of_all_rounds_needs_a_block():
    harness, _ = running(FIRST, SECOND)
    deadlines = {one.deadline_header_ms for one in running_rounds(harness.tree)}
    assert len(deadlines) == 2
    assert next_deadline_ms(harness.genesis, harness.tree) == min(deadlines)


def test_another_task_changes_neither_probe_nor_aggregators():
    def draws(other_rounds):
        harness, (own, _) = running(FIRST, SECOND)
        for _ in range(other_rounds):
            harness.play_round()
        harness.task_id = own
        return harness.play_round().probe_seed, harness.task.beacon, harness.round.places

    assert draws(0) == draws(2)


@pytest.mark.parametrize("is_author_first", [True, False])
def test_the_earliest_commit_wins_across_tasks(is_author_first):
    harness, (slow, quick) = running(FIRST, SECOND)
    harness.task_id = slow
    harness.play_to(Phase.REVEAL)
    model = harness.model(0)
    if is_author_first:
        harness.block(harness.reveal(0))
    harness.task_id = quick
    harness.block(harness.commit(0), harness.commit(1, model), harness.commit(2))
    harness.block(harness.reveal(0), harness.reveal(1, model), harness.reveal(2))
    assert (harness.round.clients[1].exclusion is Exclusion.COPY) == is_author_first
    harness.task_id = slow
    assert harness.play_round().included == (0, 1, 2)


def test_an_author_keeps_its_precedence_after_a_void_attempt():
    harness = network(actors=6, specifications=(replace(SPECIFICATION, clients_start=3, clients_min=3),))
    harness.registers, plain = False, harness.task_id
    harness.block(*(harness.register(actor) for actor in range(3)))
    harness.play_to(Phase.REVEAL)
    model = harness.model(0)
    harness.block(harness.reveal(0))
    harness.wait_until_due()
    order(harness, FIRST)
    harness.block(harness.commit(0), harness.commit(1, model), harness.commit(2))
    harness.block(harness.reveal(1, model))
    harness.task_id = plain
    for act in (harness.commit, harness.reveal):
        harness.block(*map(act, range(3)))
    assert (harness.slot.attempt, harness.phase) == (1, Phase.AVAILABLE)


def test_two_slashes_of_one_aggregator_in_one_block_are_both_recorded():
    harness = network(actors=6, stakes=(1, 1, 10_000))
    harness.registers, verdicts = False, []
    for task in order(harness, FIRST, SECOND):
        harness.task_id = task
        harness.play_to(Phase.ATTEST)
        verdicts.append(harness.attest(2, Fault.OUTPUT_MISMATCH))
    harness.block(*verdicts)
    assert (harness.stake(2).bonded, sum(offence.slashed for _, offence in OFFENCES.scan(harness.tree))) == (
        2_500,
        7_500,
    )


def test_nobody_waits_for_a_client_that_has_left():
    harness = opened()
    harness.block(*(harness.commit(actor) for actor in range(2)), harness.leave(3))
    assert harness.duties(3) == ()
    assert harness.refusal(harness.commit(3)) == (Rejection, Reason.NOT_PARTICIPANT)
    harness.block(harness.commit(2))
    assert harness.phase is Phase.REVEAL
    harness.play_round()
    assert (harness.participant(3).misses, harness.participant(3).reputation) == (0, 0)


def test_a_client_that_leaves_after_its_commit_finishes_the_round():
    harness = opened()
    harness.block(harness.commit(3), harness.leave(3))
    assert harness.play_round().included == (0, 1, 2, 3)


def test_void_attempts_count_as_misses_so_the_task_waits_instead_of_failing():
    harness = ordered()
    for _ in range(3):
        harness.step((0, 1))
        harness.wait_until_due()
    assert harness.participant(2).is_leaving
    assert (harness.task.status, harness.phase) == (TaskStatus.REGISTRATION, None)
    harness.block(harness.register(2))
    assert harness.play_round().included == (0, 1, 2)


def test_a_client_that_missed_quick_rounds_comes_back_by_itself_with_its_reputation():
    harness = ordered(clients=(0, 1, 2, 3), rounds=9)
    harness.play_round()
    for _ in range(3):
        harness.play_round((0, 1, 2))
    assert harness.participant(3).is_leaving
    harness.registers = True
    harness.play_round()
    assert (harness.play_round().included, harness.participant(3).reputation) == ((0, 1, 2, 3), 2)


@pytest.mark.parametrize("waits", [True, False])
def test_a_task_can_wait_for_all_clients_until_the_deadline(waits):
    harness = ordered(replace(TERMS, waits_for_all=waits), clients=(0, 1, 2, 3))
    harness.play_round()
    deadline_ms = harness.round.deadline_ms
    harness.step((0, 1, 2))
    assert (harness.round.deadline_ms == deadline_ms) == waits


@pytest.mark.parametrize(("edition", "rounds", "prices"), [(4, 200, 1), (4, 201, 2), (4, 10**6, 5_000), (3, 10**6, 1)])
def test_the_publishing_price_grows_with_the_archived_rounds(edition, rounds, prices):
    harness = network(edition=edition)
    before = money(harness.tree)["pool"]
    publish(harness, rounds=rounds, reward=0)
    accept(harness)
    assert money(harness.tree)["pool"] - before == prices * PUBLISHING_PRICE


@pytest.mark.parametrize("edition", [3, 4])
def test_the_refund_of_a_founding_task_goes_to_the_pool(edition, monkeypatch):
    def founded(setup, keys, make=Setup.genesis):
        genesis = make(setup, keys)
        return replace(genesis, tasks=(replace(genesis.tasks[0], requester=treasury_account(genesis.beacon)),))

    monkeypatch.setattr(Setup, "genesis", founded)
    harness = Harness(edition=edition)
    before = money(harness.tree)
    while harness.task.status is not TaskStatus.CANCELLED:
        harness.wait(DEADLINES.registration_ms)
    lost = ACCOUNTS.get(harness.tree, harness.task.requester).balance
    gained = money(harness.tree)["pool"] - before["pool"]
    assert (lost, gained) == ((0, before["escrow"]) if edition >= 4 else (before["escrow"], 0))
