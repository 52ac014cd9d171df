"""A validator's work in a task on sums: it checks vectors, and derives the result of their sum."""

import trio

from bflnode.consensus.chain.sum_terms import SumTerms
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import SumAggregate, SumOutcome
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import Aggregate, AttestTo
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.fl.sums.ring import TRAILER_WORDS, SpoiltSumError, total
from bflnode.node.workers.worker_protocol import SumJob
from bflnode.storage.blob_files import stage
from bflnode.storage.blob_store import BlobStore

from .context import Tools
from .models import fetch_sum_round


def check_vector(blobs: BlobStore, blob: BlobId, sums: SumTerms) -> None:
    """Check a client's vector; of a masked one only the size can be checked.

    Raises:
        SpoiltSumError: it would spoil the sum.
        MissingError: it is not here.
    """
    if blobs.size(blob) != sums.update_bytes:
        raise SpoiltSumError(f"it has {blobs.size(blob)} bytes instead of {sums.update_bytes}")
    if not sums.is_masked:
        total([blobs.get(blob)], max(0, sums.update_bytes // 8 - TRAILER_WORDS))


async def aggregate_sum(tools: Tools, duty: Aggregate | AttestTo, paths: tuple[str, ...], purpose: str) -> SumAggregate:
    """Sum the vectors in `paths`, and put the outputs into the blob store; `purpose` names scratch files."""
    slot, base = duty.slot, duty.models[0].base
    current = await fetch_sum_round(tools, duty, base)
    model_path, state_path = tools.scratch_file(purpose, slot), tools.scratch_file(f"{purpose}state", slot)
    result = await tools.trainer.run(SumJob(current, paths, str(model_path), str(state_path)))
    outcome = SumOutcome(result.outcome)

    def keep() -> tuple[BlobId, ...]:
        state = tools.blobs.adopt(*stage([state_path])) if result.has_state else NO_BLOB
        return sum_outputs(tools.blobs.adopt(*stage([model_path])), state)

    outputs = sum_outputs(base, duty.state) if outcome is SumOutcome.SPOILT else await trio.to_thread.run_sync(keep)
    return SumAggregate(slot, b"", outputs, None, outcome)
