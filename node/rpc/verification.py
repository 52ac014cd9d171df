"""The method `verify` on a running node, which fetches the models that re-execution needs from its peers."""

import shutil
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import cache, partial
from typing import Any

import trio

from bflnode.consensus.codec.blob import MAX_BLOB_BYTES
from bflnode.node.api import chain_types
from bflnode.node.runtime.node import Node
from bflnode.node.sync.blob_exchange import BlobExchange
from bflnode.node.sync.snapshots import base_state
from bflnode.node.workers.handle import make_worker
from bflnode.node.workers.jobs import JobWith
from bflnode.storage.blob_store import BlobStore


def verify_node(
    node: Node, *, reexecute: bool, report: Callable[[int, int], None] | None = None
) -> chain_types.Verification:
    """Verify the node's chain; runs in a thread of trio's, and ends early if that is cancelled.

    `report` gets each verified height, and the tip's. Built-in networks run in a separate worker, which delays no
    duty's job, and whose memory is freed at the end.
    """
    from bflnode.node.audit.fetching import FetchingStore
    from bflnode.node.audit.verify import verify_chain

    folder = node.home.scratch / "audit"  # one verification runs at a time, and removes what a crash left
    stack = AsyncExitStack()
    worker = cache(lambda: make_worker(node.home.run / "audit", node.workers.start, stack))

    async def run_in_worker(job: JobWith[Any]) -> object:
        return await worker().run(job)

    try:
        temporary = BlobStore(folder)
        exchange = trio.from_thread.run_sync(BlobExchange, node.network, temporary, node.peers.most_wanted_first)
        attempt = partial(exchange.attempt, max_bytes=MAX_BLOB_BYTES)  # the id in a final block binds the size
        blobs = FetchingStore(node.blobs, temporary, partial(trio.from_thread.run, attempt))

        def progress(height: int, tip: int) -> None:
            trio.from_thread.check_cancelled()
            blobs.release()
            if report is not None:
                report(height, tip)

        with node.snapshots.holding_blocks():
            start = base_state(node.chain.store, node.snapshots.store)
            found = verify_chain(
                node.chain.store,
                blobs,
                reexecute=reexecute,
                progress=progress,
                start=start,
                home=node.home,
                run_in_worker=lambda job: trio.from_thread.run(run_in_worker, job),
            )
            return found.to_json()
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        trio.from_thread.run(stack.aclose)
