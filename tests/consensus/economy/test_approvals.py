"""A published task waits days for sites that approve by hand, at no cost to other tasks."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.ledger import next_deadline_ms
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, accept, network, publish
from tests.consensus.harness import Harness
from tests.consensus.setups import DEADLINES

DAY_MS = 86_400_000


def waiting(terms: Terms = TERMS, edition: int = 4, max_step_ms: int = 30 * DAY_MS) -> Harness:
    """An accepted task that expects four participants and needs three."""
    harness = network(edition=edition, parameters={"max_step_ms": max_step_ms})
    harness.registers = False
    publish(harness, terms, clients_start=4)
    accept(harness)
    return harness


def register(harness: Harness, *actors: int) -> None:
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in actors))


@pytest.mark.parametrize(
    ("edition", "asked_ms", "wait_ms"), [(4, 0, 7 * DAY_MS), (4, DAY_MS, DAY_MS), (3, 0, 2 * DEADLINES.registration_ms)]
)
def test_a_task_is_cancelled_when_its_approval_time_ends(edition: int, asked_ms: int, wait_ms: int) -> None:
    harness = waiting(replace(TERMS, approval_ms=asked_ms), edition)
    harness.wait(wait_ms - 1)
    assert harness.task.status is TaskStatus.REGISTRATION
    harness.wait(1)
    assert (harness.task.status, harness.task.escrow) == (TaskStatus.CANCELLED, 0)


def test_other_tasks_run_meanwhile_and_a_late_site_joins_the_next_round() -> None:
    harness = waiting()
    slow = harness.task_id
    register(harness, 0, 1)
    harness.wait(3 * DAY_MS)
    publish(harness, rounds=1)
    accept(harness)
    register(harness, 0, 1, 2)
    assert harness.task.status is TaskStatus.RUNNING
    harness.play_round()

    harness.task_id = slow
    harness.wait(3 * DAY_MS)
    register(harness, 2)
    register(harness, 3)
    assert [len(harness.play_round().included) for _ in range(2)] == [3, 4]
    assert harness.replayed().root == harness.tree.root


def test_the_minimum_still_starts_a_task_after_the_registration_time() -> None:
    harness = waiting()
    register(harness, 0, 1, 2)
    harness.wait(DEADLINES.registration_ms - 101)
    assert harness.task.status is TaskStatus.REGISTRATION
    harness.wait(1)
    assert harness.round.slot.task == harness.task_id


def test_heartbeats_keep_a_long_wait_on_time_and_a_halt_does_not_end_it() -> None:
    parameters = default_parameters()
    harness = waiting(max_step_ms=parameters.max_step_ms)
    harness.wait(DEADLINES.registration_ms)
    for _ in range(3):
        assert (next_deadline_ms(harness.genesis, harness.tree) or 0) > harness.now_ms + parameters.heartbeat_ms
        harness.wait(parameters.heartbeat_ms)
        assert harness.task.clock_ms == harness.now_ms
    before_ms = harness.now_ms
    harness.wait(30 * DAY_MS)
    assert harness.task.clock_ms == before_ms + 2 * parameters.heartbeat_ms


@pytest.mark.parametrize(("edition", "asked_ms", "reason"), [(3, DAY_MS, Reason.UNSUPPORTED), (4, 1, Reason.MALFORMED)])
def test_an_approval_time_that_cannot_hold_is_refused(edition: int, asked_ms: int, reason: Reason) -> None:
    harness = network(edition=edition)
    body = TaskPublish(ORDER, replace(TERMS, approval_ms=asked_ms))
    assert harness.rejection(harness.sign(REQUESTER, body, nonce=0)).reason is reason
