"""A node that starts from a snapshot fetches archived tasks and its exact tasks' queries from its peers."""

from dataclasses import replace

import trio

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.store.archive import ARCHIVED_TABLES, SUMMARIES, task_entries
from bflnode.consensus.store.tables import all_tasks
from bflnode.node.config.settings import load_configuration
from bflnode.node.sync import archive_sync, state_sync
from bflnode.node.sync.state_sync import sync_state
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.snapshot_store import SnapshotStore
from tests.consensus.old_tasks import archive_all, begin, masked_round, push_out, with_history
from tests.consensus.rounds import test_sums as sums
from tests.node.networks import eventually
from tests.node.nodes import opened, running
from tests.node.stored_homes import home_of, home_with
from tests.waiting import DEADLINE_S


def records(reader):
    return [entry for prefix in ARCHIVED_TABLES for entry in reader.scan(prefix)]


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
