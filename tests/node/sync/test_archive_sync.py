"""A node that starts from a snapshot fetches archived tasks and its exact tasks' queries from its peers."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.archive import ARCHIVED_TABLES, SUMMARIES, task_entries
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.config.settings import load_configuration
from bflnode.node.privacy.context import ContextReader
from bflnode.node.sync import archive_sync, state_sync
from bflnode.node.sync.state_sync import sync_state
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.snapshot_store import SnapshotStore
from tests.consensus.economy.contract_harness import network
from tests.consensus.harness import blob
from tests.consensus.old_tasks import archive_all, begin, masked_round, push_out, with_history
from tests.consensus.rounds import test_sums as sums
from tests.node.networks import eventually
from tests.node.nodes import opened, running
from tests.node.stored_homes import home_of, home_with
from tests.waiting import DEADLINE_S


def records(reader):
    return [entry for prefix in ARCHIVED_TABLES for entry in reader.scan(prefix)]


@pytest.mark.slow
async def test_node_fetches_archives_in_pages_and_its_queries_after_state_sync(tmp_path, monkeypatch):
    harness = with_history()
    schema = BlobStore(tmp_path / "blobs").put(b"a schema")
    begin(harness, replace(sums.terms(Method.DESCRIBE, 0), schema=schema), **sums.SHAPE | {"rounds": 1})
    masked_round(harness, (0, 1, 2))
    before = records(harness.tree)
    harness.absent = frozenset({0})
    push_out(harness)
    archive_all(harness)
    peer, newcomer = (
        home_of(tmp_path / "peer", harness, 1),
        home_with(tmp_path / "new", harness.genesis, harness.keys[0]),
    )
    BlobStore(peer.blobs).put(b"a schema")
    SnapshotStore(peer.snapshots).create(harness.header, harness.last_commit, harness.tree.entries())
    monkeypatch.setattr(state_sync, "now_ms", lambda: harness.now_ms)
    monkeypatch.setattr(state_sync, "GATHER_S", 0.2)
    monkeypatch.setattr(archive_sync, "MAX_ARCHIVE_PAGE_ENTRIES", 5)

    async with opened([peer]) as [serving]:
        addresses = (serving.network.addresses[0],)
        flags = {"sync": {"state_sync": f"{harness.height}:{harness.header.id.hex()}", "state_sync_peers": addresses}}
        with trio.fail_after(DEADLINE_S):
            await sync_state(newcomer, load_configuration(newcomer, flags))
        with ChainStore.open(newcomer.chain) as store:
            assert len(store.archives.missing()) == 7
        async with running([newcomer], p2p={"persistent_peers": addresses}) as [node]:
            await eventually(lambda: not node.chain.store.archives.missing() and node.blobs.has(schema))

            assert records(node.chain.store.history(node.chain.tree)) == before


@pytest.mark.parametrize(("actor", "is_block_sync"), [(0, False), (0, True), (3, False)])
async def test_restored_site_fetches_the_plan_of_its_task_without_a_result(actor, is_block_sync, autojump_clock):
    harness, terms = network(edition=5), sums.terms(Method.DESCRIBE, 0)
    harness.registers = False
    terms = replace(terms, schema=blob("schema"), sums=replace(terms.sums, plan=blob("plan"), version=2, columns=()))
    begin(harness, terms, **sums.SHAPE | {"rounds": 1 + terms.sums.stages})
    masked_round(harness, (0, 1, 2), SumOutcome.SPOILT)
    task, account = harness.task_id, harness.account(actor)
    push_out(harness)
    archive_all(harness)
    is_pinned = bool(ContextReader(harness.genesis, account).read(harness.tree).task(task.hex()).cohort)
    assert (SUMMARIES.get(harness.tree, task).last_result, is_pinned) == (0, actor == 0)
    chain = SimpleNamespace(tree=genesis_state(harness.genesis) if is_block_sync else harness.tree)
    chain.changed, asked = trio.Event(), []

    async def attempt(wanted, max_bytes):
        asked.append(wanted)
        return asked.count(wanted) > 1  # no peer has it at first

    with trio.move_on_after(100):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archive_sync.fetch_queries, chain, SimpleNamespace(attempt=attempt), account)
            await trio.sleep(10)
            changed, chain.changed, chain.tree = chain.changed, trio.Event(), harness.tree
            changed.set()

    assert sorted(asked) == sorted([blob("schema"), blob("plan")] * 2 * is_pinned)


def test_archive_with_another_root_is_not_stored(tmp_path):
    harness = with_history()
    task = all_tasks(harness.tree)[1].id
    entries = list(task_entries(harness.tree, task))
    push_out(harness)
    archive_all(harness)
    start, summary = (harness.header, harness.last_commit, harness.tree.entries()), SUMMARIES.get(harness.tree, task)

    with ChainStore.create_from_snapshot(tmp_path / "chain", harness.genesis, *start) as store:
        for wrong in (entries[1:], entries[::-1], [*entries[:-1], (entries[-1][0], b"")]):
            assert (store.archives.add(task, summary, wrong), store.archives.has(task)) == (False, False)
        assert (store.archives.add(task, summary, entries), store.archives.has(task)) == (True, True)
