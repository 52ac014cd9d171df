"""Re-executes a settled learning round of a task on sums, from its stored vectors."""

import tempfile
from dataclasses import dataclass
from pathlib import Path

from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.node.workers.sum_jobs import sum_files, sum_task
from bflnode.node.workers.worker_protocol import SumJob, SumResult, SumRound

from .reexecution import Check, RoundAudit, file_id


@dataclass(frozen=True, slots=True)
class SumAudit(RoundAudit):
    """The model, the solver state and the outcome of one round, bit for bit. Masks cancel, so it needs no secret."""

    terms: Terms

    def run(self) -> tuple[BlobId, ...]:
        """Check the round if its files are here; returns those that are not.

        Raises:
            FaultError: the result differs.
        """
        clients, state = self._clients(), self.settled.state
        vectors, missing = self._find([client.revealed.model for client in clients if client.revealed])
        start, missing_start = self._find([blob for blob in (clients[0].base, state) if blob != NO_BLOB])
        missing += missing_start + self._find(sum_files(self.terms))[1]
        self._find(self.aggregation.outputs)  # one that has changed is a fault
        if missing:
            return missing
        current = SumRound(sum_task(self.specification, self.terms, self.blobs.get), self.settled.slot.number, *start)
        with tempfile.TemporaryDirectory(prefix="bflnode-verify-") as folder:
            model_path, state_path = Path(folder, "model"), Path(folder, "state")
            result = self._run(SumJob(current, vectors, str(model_path), str(state_path)), Path(folder))
            assert isinstance(result, SumResult), result
            outcome, outputs = SumOutcome(result.outcome), sum_outputs(clients[0].base, state)
            if outcome is not SumOutcome.SPOILT:
                outputs = sum_outputs(file_id(model_path), file_id(state_path) if result.has_state else NO_BLOB)
        computed, claimed = _text(outcome, outputs), _text(self.aggregation.outcome, self.aggregation.outputs)
        if computed != claimed:
            raise self._found(Check.OUTPUT, "level-2", f"{self._name()}, result of the sum", computed, claimed)
        return ()


def _text(outcome: SumOutcome, outputs: tuple[BlobId, ...]) -> str:
    return " ".join([outcome.name.lower(), *(output.hex() for output in outputs[:-1])])
