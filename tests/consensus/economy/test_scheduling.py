"""Whose task is next where tasks take turns, and what becomes of one that waits for its turn."""

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.ledger import next_deadline_ms
from bflnode.consensus.state.tables import TASKS
from tests.consensus.economy.contract_harness import accept, network, publish
from tests.consensus.harness import Harness
from tests.consensus.setups import DEADLINES

CLIENTS = (0, 1, 2)

FIRST, SECOND = 4, 5
"""Requesters that are no clients."""


def quiet_network() -> Harness:
    harness = network(actors=6, edition=3)
    harness.registers = False
    return harness


def order(harness: Harness, *requesters: int, rounds: int = 3) -> list[Hash]:
    """Have each requester order a model that the same clients register for; the first one's task runs."""
    tasks = []
    for requester in requesters:
        tasks.append(publish(harness, actor=requester, rounds=rounds))
        accept(harness)
    for task in tasks:
        harness.block(*(harness.register(client, task=task) for client in CLIENTS))
    return tasks


def play_turns(harness: Harness, tasks: list[Hash], count: int) -> list[int]:
    """Play so many learning rounds; return whose they were."""
    turns = []
    for _ in range(count):
        harness.task_id = harness.round.slot.task
        turns.append(tasks.index(harness.task_id))
        harness.play_round()
    return turns


def test_who_orders_again_after_a_long_task_is_not_kept_waiting_by_who_is_new() -> None:
    harness = quiet_network()
    order(harness, FIRST, rounds=12)
    for _ in range(12):
        harness.wait(9_000)
        harness.play_round()
    tasks = order(harness, SECOND, FIRST, rounds=8)
    turns = []
    for _ in range(3):
        harness.wait(9_000)
        turns += play_turns(harness, tasks, 1)
    assert 1 in turns


def test_a_halt_of_the_chain_costs_nobody_its_turns() -> None:
    harness = quiet_network()
    tasks = order(harness, FIRST, SECOND, rounds=10)
    harness.wait(10 * 3_600_000)
    assert 0 in play_turns(harness, tasks, 8)[1:]


def test_a_task_whose_clients_are_silent_keeps_the_turn_for_one_attempt() -> None:
    harness = quiet_network()
    tasks = order(harness, FIRST, SECOND)
    harness.wait_until_due()
    assert harness.round.slot.task == tasks[1]
    harness.task_id = tasks[0]
    assert (harness.task.status, harness.task.attempt) == (TaskStatus.REGISTRATION, 1)


def test_a_task_that_waits_for_its_turn_needs_no_blocks() -> None:
    harness = quiet_network()
    order(harness, FIRST, SECOND)
    harness.wait(3 * DEADLINES.registration_ms)
    due_ms = next_deadline_ms(harness.genesis, harness.tree)
    assert due_ms == harness.round.deadline_header_ms


def test_a_block_writes_no_task_that_only_waits() -> None:
    """Else everybody writes and hashes 64 of them ten times a second."""
    harness = quiet_network()
    order(harness, FIRST, SECOND)
    publish(harness, actor=FIRST)
    _, execution = harness.build(harness.context(), ())
    assert not [key for key in execution.changes if key.startswith(TASKS.prefix)]


def test_a_client_that_leaves_ends_no_task_that_has_long_waited_for_its_turn() -> None:
    harness = quiet_network()
    harness.task_id = order(harness, FIRST, SECOND)[1]
    harness.wait(3 * DEADLINES.registration_ms)
    harness.block(harness.leave(0))
    harness.wait(DEADLINES.registration_ms - 1)
    assert (harness.task.status, harness.task.is_extended) == (TaskStatus.REGISTRATION, False)
    harness.wait(1)
    assert harness.task.is_extended
    for _ in range(harness.task.approval_ms // harness.genesis.parameters.max_step_ms + 1):
        harness.wait(harness.genesis.parameters.max_step_ms)
    assert harness.task.status is TaskStatus.CANCELLED
