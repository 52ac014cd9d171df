"""A real ledger for a task on sums. It decides the verdicts, the pay, the round points, expulsion and cancellation."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from bflnode.consensus.chain.screen_records import SumMeasurement
from bflnode.consensus.chain.task import LearningRound, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import is_masked, update_bytes
from bflnode.consensus.chain.transaction import (
    Body,
    MaskedCommit,
    ScreenedSum,
    SumAggregate,
    SumOutcome,
    TaskLeave,
    model_commitment,
    reveal_body,
)
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.ledger import build_block
from bflnode.consensus.rounds.duties import Duty, MaskUpdate, Train
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.consensus.state.tables import TASKS, current_round
from bflnode.consensus.state.workspace import BlockContext
from bflnode.consensus.validators.leaders import current_leader
from bflnode.node.experiments.chain import ChainSetup, Offer, Registration, VirtualChain


@dataclass(frozen=True, slots=True)
class Claim:
    """The aggregator's result. There are no measurements if the round is not screened."""

    outcome: SumOutcome
    measurements: tuple[SumMeasurement, ...] = ()


class SumChain(VirtualChain):
    """Vectors, models and solver states are only ids here, and masks are not computed, since they would cancel."""

    def __init__(self, setup: ChainSetup, registration: Callable[[int], Registration]) -> None:
        with patch("bflnode.node.experiments.chain.MAX_VALIDATORS", 1):  # the others would only add signatures
            super().__init__(setup, registration)

    @property
    def stored_task(self) -> Task:
        task = TASKS.get(self.tree, self._task)
        assert task is not None, "the genesis has a task"
        return task

    def play_sums(
        self,
        senders: Collection[int],
        aggregate: Callable[[Offer], Claim],
        *,
        joining: Sequence[int] = (),
        leaving: Sequence[int] = (),
    ) -> SettledRound:
        """Play the running round, in which only `senders` commit. Sites join or leave from the next round on."""
        task = self.stored_task
        size = update_bytes(task.specification, task.terms)
        vectors = {site: (_blob("vector", task.round, site), size) for site in senders}

        def body(offer: Offer) -> SumAggregate:
            return _aggregate_body(self._current(), aggregate(offer))

        self._include(self._answers(self._current(), vectors, body))
        self._include([*map(self._register, joining), *(self._paid(site, TaskLeave(self._task)) for site in leaving)])
        while (settled := self.settled(task.round)) is None:
            current = self._current()
            if answers := self._answers(current, vectors, body):
                self._include(answers)
            else:
                self._wait_for_deadline(current)
        return settled

    @property
    def is_running(self) -> bool:
        return current_round(self.tree) is not None

    @property
    def is_done(self) -> bool:
        return self.stored_task.status is TaskStatus.DONE

    def _wait_for_deadline(self, current: LearningRound) -> None:
        height = self.height + 1
        context = BlockContext(height, 0, current.deadline_header_ms, current_leader(self.tree, height, 0))
        self._apply(
            *build_block(self._genesis, self.tree, self.header, context, last_commit=self._commit, candidates=())
        )

    def _answer(self, client: int, duty: Duty, models: Mapping[int, tuple[BlobId, int]], *rest: Any) -> Body | None:
        if isinstance(duty, Train) and client not in models:
            return None
        if not (isinstance(duty, Train | MaskUpdate) and is_masked(duty.terms)):
            return super()._answer(client, duty, models, *rest)
        chain, slot = self._genesis.chain_id, duty.slot
        salt = self._keys[client].derive_salt("commit", chain, slot.to_bytes())
        if isinstance(duty, MaskUpdate):
            return reveal_body(slot, *models[client], salt, b"")
        key = _blob("key", slot, client)
        return MaskedCommit(slot, model_commitment(chain, slot, self._accounts[client], key, salt), key)


def _blob(*parts: object) -> BlobId:
    return BlobId(tagged_hash("experiment-data", repr(parts).encode()))


def _aggregate_body(current: LearningRound, claim: Claim) -> SumAggregate:
    slot, outputs = current.slot, sum_outputs(current.clients[0].base, current.state)
    if claim.outcome is not SumOutcome.SPOILT:
        outputs = sum_outputs(_blob("model", slot.number), _blob("state", slot.number))
    if claim.measurements:
        return ScreenedSum(slot, b"", outputs, None, claim.outcome, claim.measurements)
    return SumAggregate(slot, b"", outputs, None, claim.outcome)
