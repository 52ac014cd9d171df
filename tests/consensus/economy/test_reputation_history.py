"""A book's history: its last step is always what the book itself says."""

from collections.abc import Sequence
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.codec.types import Hash, TransactionId
from bflnode.consensus.economy.reputation import TaskConduct, note_task, present_entry, reputation_score
from bflnode.consensus.economy.reputation_history import entry_behind, noted_tasks, steps
from bflnode.consensus.economy.scheduling import leave_task
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, ShapleyEvaluation, ShapleyValue, Stage
from bflnode.consensus.state.workspace import Workspace

from .contract_harness import VALUED_TERMS, ordered
from .ended import make_work, put_ended

CLIENTS = 4

clients = st.sets(st.integers(0, CLIENTS - 1))
tasks = st.tuples(
    st.lists(clients, max_size=3),
    st.lists(st.integers(0, CLIENTS - 1), max_size=4),
    st.none() | st.lists(st.integers(-2, 2), min_size=CLIENTS, max_size=CLIENTS),
)


def end_task(work: Workspace, task: Task, worths: Sequence[int] | None) -> None:
    """End a task as the ledger does, with what its models were worth where that was found."""
    accounts = [entry.account for entry in work.genesis.accounts[:CLIENTS]]
    losses, value = (b"", None) if worths is None else (bytes(4), TransactionId(bytes(32)))
    valuation = ShapleyEvaluation(task.id, Stage.DONE, Hash(bytes(32)), (), (), losses, value, (), 0, 0)
    VALUATIONS.put(work.view, task.id, valuation)
    by_account = None if worths is None else dict(zip(accounts, worths, strict=True))
    for account, worth in (by_account or {}).items():
        SHAPLEY_VALUES.put(work.view, task.id + account, ShapleyValue(worth, 0))
    work.put_task(replace(task, status=TaskStatus.DONE))
    leave_task(work, task)
    note_task(work, task, by_account)


@given(st.lists(tasks, max_size=6))
def test_the_last_step_is_what_the_book_says(played: list[tuple[list[set[int]], list[int], list[int] | None]]) -> None:
    work = make_work()
    requester = work.genesis.accounts[0].account
    for number, (rounds, faults, worths) in enumerate(played):
        end_task(work, put_ended(work, rounds, number=len(played) - number, faults=faults), worths)
    noted = noted_tasks(work.view, requester)
    for entry in work.genesis.accounts[:CLIENTS]:
        history = steps(noted, entry.account)
        if history:
            assert history[-1].entry == present_entry(work.view, requester, entry.account)


def test_a_bad_task_is_forgotten_with_the_next_one_that_ends_without_the_account() -> None:
    work = make_work()
    anna, ben = (entry.account for entry in work.genesis.accounts[:2])
    for number, (rounds, faults) in enumerate((([{0, 1}], [1, 1]), ([{0}], []), ([{0, 1}], []))):
        end_task(work, put_ended(work, rounds, number=number, faults=faults), None)
    history = steps(noted_tasks(work.view, anna), ben)
    assert [step.shown for step in history] == [TaskConduct.BAD, None, TaskConduct.GOOD]
    assert [(step.entry.good, step.entry.bad) for step in history] == [(0, 1), (0, 0), (1, 0)]


def test_the_entry_behind_a_payout_is_that_of_before_its_task() -> None:
    harness = ordered(VALUED_TERMS)
    harness.play_round()
    harness.play_round()
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    client = harness.settled(2).clients[0]
    now = reputation_score(harness.tree, harness.task.requester, client.account)
    assert now == client.standing, "it has earned a point, and lost half of the advance"
    entry = entry_behind(harness.tree, harness.task, client.account, client.standing)
    assert entry is not None
    assert (entry.good, entry.bad, entry.tasks) == (0, 0, 0)
