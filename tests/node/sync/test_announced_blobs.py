"""A validator's fetch of its own masked update ends with the release."""

import trio
import trio.testing

from bflnode.consensus.codec.blob import manifest_of
from bflnode.node.sync import blob_exchange
from bflnode.storage.blob_store import BlobStore
from tests.waiting import DEADLINE_S


async def test_a_waiting_fetch_ends_when_the_node_stores_the_blob_itself(tmp_path, monkeypatch):
    monkeypatch.setattr(blob_exchange, "RETRY_DELAY_S", float("inf"))
    blobs = BlobStore(tmp_path)
    own = blob_exchange.BlobExchange(None, blobs, tuple)
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: own.fetch(manifest_of([b"masked"]).id, max_bytes=6))
            await trio.testing.wait_all_tasks_blocked()
            await own.announce(blobs.put(b"masked"))
