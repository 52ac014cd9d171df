"""The released module `bflnode.node.duties.sum_validator`."""

import trio

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import SumAggregate, SumOutcome
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.duties import Aggregate, AttestTo
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.node.duties.context import Tools
from bflnode.node.duties.models import fetch_sum_round
from bflnode.node.workers.round_schemes import check_vector as check_vector
from bflnode.node.workers.worker_protocol import SumJob
from bflnode.storage.blob_files import stage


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
