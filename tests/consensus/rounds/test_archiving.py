"""Ended tasks leave the state in bounded steps, and the chain store gives every record back."""

from copy import deepcopy
from itertools import pairwise

import pytest

from bflnode.consensus.chain.transaction import TaskLeave
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.rounds import archiving
from bflnode.consensus.rounds.archiving import summary_of
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.archive import ARCHIVED_TABLES, SUMMARIES, archived_tasks, task_entries, task_of_key
from bflnode.consensus.state.tables import TASKS, all_tasks
from bflnode.consensus.state.tree import StateTree
from bflnode.node.chain.task_result import last_successful_round
from bflnode.storage.chain_store import ChainStore
from tests.consensus.old_tasks import archive_all, is_archiving, push_out, upgrade, with_history
from tests.node.stored_homes import store_chain


@pytest.fixture(scope="module")
def played():
    return with_history()


@pytest.fixture
def harness(played):
    return deepcopy(played, {id(key): key for key in played.keys})


def per_task(reader):
    return [entry for prefix in ARCHIVED_TABLES for entry in reader.scan(prefix)]


def test_task_stays_whole_until_it_leaves_the_window(harness):
    before, old = per_task(harness.tree), all_tasks(harness.tree)[1:]
    push_out(harness, 64 - len(old))
    harness.block()
    assert per_task(harness.tree) == before

    push_out(harness, 1)
    harness.block()

    assert list(archived_tasks(harness.tree)) == [old[0].id]
    assert per_task(harness.tree) == [entry for entry in before if task_of_key(entry[0]) != old[0].id]


def test_only_the_task_and_its_summary_remain(harness):
    """Fails for a new table that is keyed by task and is missing from `ARCHIVED_TABLES`."""
    old, whole = all_tasks(harness.tree)[1:], StateTree(harness.tree.entries())
    push_out(harness)
    archive_all(harness)

    for task in old:
        assert [key for key, _ in harness.tree.entries() if task.id in key] == [
            SUMMARIES.prefix + task.id,
            TASKS.prefix + task.id,
        ]
        for question in (summary_of, last_settled, settled_rounds, last_successful_round):
            assert question(harness.tree, task) == question(whole, task)


@pytest.mark.parametrize(("limit", "value"), [("ENTRIES_PER_BLOCK", 7), ("BYTES_PER_BLOCK", 2_000)])
def test_small_steps_give_the_same_summaries_and_lose_no_record(harness, tmp_path, monkeypatch, limit, value):
    before = per_task(harness.tree)
    expected = {task.id: summary_of(harness.tree, task) for task in all_tasks(harness.tree)[1:]}
    monkeypatch.setattr(archiving, limit, value)
    push_out(harness)
    sizes = [len(per_task(harness.tree))]
    while is_archiving(harness):
        harness.block()
        sizes.append(len(per_task(harness.tree)))
        if len(sizes) % 12 == 0:
            store_chain(harness, tmp_path / str(harness.height))
            with ChainStore.open(tmp_path / str(harness.height)) as store:
                assert per_task(store.history(harness.tree)) == before
                store.archives.check(harness.tree)

    assert len(sizes) > 20
    assert max(first - second for first, second in pairwise(sizes)) <= (7 if value == 7 else 30)
    assert dict(SUMMARIES.scan(harness.tree)) == expected


def test_archived_task_cannot_change(harness):
    leaving = harness.sign(0, TaskLeave(all_tasks(harness.tree)[1].id), nonce=harness.nonce(0))
    push_out(harness)
    assert harness.rejection(leaving).reason is Reason.NOT_OPEN
    archive_all(harness)
    assert harness.rejection(leaving).reason is Reason.NOT_OPEN


def test_task_whose_summary_would_be_too_large_stays_in_the_state(harness, monkeypatch):
    monkeypatch.setattr(archiving, "MAX_SUMMARY_BYTES", 4 * archiving.CLIENT_BYTES)
    before, (_, plain, _, private, *_) = StateTree(harness.tree.entries()), all_tasks(harness.tree)
    push_out(harness)
    archive_all(harness)

    assert [*task_entries(harness.tree, private.id)] == [*task_entries(before, private.id)] != []
    assert [*task_entries(harness.tree, plain.id)] == []


def test_earlier_edition_archives_nothing_until_its_upgrade():
    harness = with_history(edition=4)
    before = per_task(harness.tree)
    push_out(harness)
    harness.block()
    assert (per_task(harness.tree), is_archiving(harness)) == (before, False)

    upgrade(harness)
    archive_all(harness)

    assert (per_task(harness.tree), len([*archived_tasks(harness.tree)])) == ([], 6)
