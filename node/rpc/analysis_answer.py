"""The method `analysis` on a running node, which fetches the schema and the solver state if it lacks them."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.lightclient.proof_file import MAX_PROOF_FILE_BYTES, analysis_files
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.chain.file_access import withholding_reason
from bflnode.node.queries.analyses import stored_analysis
from bflnode.node.runtime.node import Node


async def fetched_analysis(
    node: Node,
    task: Task,
    settled: SettledRound | None,
    patience_s: float,
    in_thread: Callable[..., Awaitable[AnalysisInfo]],
) -> AnalysisInfo:
    """The result after a round. It is "unavailable" if a file is too large, or does not arrive in time."""
    history = node.chain.store.history(node.chain.tree)
    with trio.move_on_after(patience_s), suppress(Rejection):
        for blob in () if settled is None else analysis_files(task, settled):
            if not withholding_reason(history, task, node.key.account, blob):
                await node.exchange.fetch(blob, max_bytes=MAX_PROOF_FILE_BYTES)
    return await in_thread(stored_analysis, node.blobs, task, settled)
