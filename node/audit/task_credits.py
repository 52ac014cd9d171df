"""Finds the credits that tasks paid to an account in a block.

The state records the block of a round's pay, but only the amounts of refunds and contribution pay. Their block follows
from the event that ended the task or its evaluation. After a time-out or an evaluation round only an earliest time is
known, and `attribution` compares the amount with the change of the balance. A payout is reported as certain only if
the records prove its block, and as possible in every block that they do not rule out.
"""

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, field

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import SettledRound, Task, TaskStatus
from bflnode.consensus.chain.transaction import Decide, Slot, TaskJudge
from bflnode.consensus.codec.types import AccountId, Amount, Hash
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.state.membership import REMOVED
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.task_tables import ShapleyEvaluation
from bflnode.consensus.state.tree import StateReader
from bflnode.storage.chain_store import ChainStore

from .pay_records import COMMITTEE_ACTIONS, PayRecords, TaskRecords, stopped_tasks

REFUND = "refund from"


@dataclass(frozen=True, slots=True)
class Payout:
    """A task's simultaneous credits to one account.

    Attributes:
        task: the paying task.
        amounts: by their reason, which the task's name completes.
        earliest_ms: None if the block paid them; else the earliest header time at which any block can have.
    """

    task: Task
    amounts: dict[str, Amount]
    earliest_ms: int | None = None

    @property
    def total(self) -> Amount:
        """The sum of the credits."""
        return sum(self.amounts.values())


def named_tasks(block: Block) -> set[Hash]:
    """The tasks that a block's transactions refer to."""
    found = stopped_tasks(block)
    for transaction in block.transactions:
        slot = getattr(transaction.body, "slot", None)
        if task := slot.task if isinstance(slot, Slot) else getattr(transaction.body, "task", None):
            found.add(task)
    return found


@dataclass(frozen=True, slots=True)
class BlockCredits:
    """The credits of one account in one block."""

    store: ChainStore
    state: StateReader
    account: AccountId
    block: Block
    _records: PayRecords | None = field(default=None, repr=False, compare=False)

    def of_task(self, task: Task) -> list[Payout]:
        """The certain and the possible payouts of a task; raises `MissingArchiveError`."""
        records = (self._records or PayRecords(self.store.genesis, self.state)).of_task(task)
        found = [*self._round_pay(records)]
        now_ms = self.block.header.time_ms
        if task.status in (*ENDED, TaskStatus.VALUING) and records.trained_ms <= now_ms:
            found += [*self._refund(records), *self._contribution_pay(records)]
        return [payout for payout in found if payout.total and (payout.earliest_ms or 0) <= now_ms]

    def receives(self, key: AccountId) -> bool:
        """Whether a payment to a key reached the account in this block, also as the key's heir."""
        while (removal := REMOVED.get(self.state, key)) is not None and removal.height <= self.block.height:
            if removal.heir is None:
                return False
            key = removal.heir
        return key == self.account

    def _round(self, task: Task, number: int) -> SettledRound | None:
        return SETTLED.get(self.state, settled_key(task.id, number)) if number else None

    def _round_pay(self, records: TaskRecords) -> Iterator[Payout]:
        task, last = records.task, records.last

        def height_of(number: int) -> int:
            return found.height if (found := self._round(task, number)) else 0

        if last is None or last.height < self.block.height or self.block.height < records.first_height:
            return
        number = bisect_left(range(last.slot.number), self.block.height, key=height_of)
        if (settled := self._round(task, number)) is None or settled.height != self.block.height:
            return
        training = sum(one.gross - one.fee for one in settled.clients if self.receives(one.account))
        amounts = {f"pay for training round {number} of": training}
        if settled.aggregation is not None and self.receives(settled.aggregation.aggregator):
            amounts[f"pay for aggregating round {number} of"] = settled.aggregator_income
        yield Payout(task, amounts)

    def _refund(self, records: TaskRecords) -> Iterator[Payout]:
        task, now_ms = records.task, self.block.header.time_ms
        if not self.receives(records.first_requester):
            return
        if records.ended_ms is not None:
            is_certain = is_possible = records.ended_ms == now_ms
        elif records.is_cancelled_in_training:
            is_certain = task.id in stopped_tasks(self.block)
            is_possible = is_certain or now_ms in (records.trained_ms, task.header_ms)
        else:  # an evaluation round has no record
            is_certain, is_possible = False, True
        if is_possible:
            yield Payout(task, {REFUND: records.refund}, None if is_certain else records.trained_ms)

    def _contribution_pay(self, records: TaskRecords) -> Iterator[Payout]:
        task, valuation = records.task, records.valuation
        if task.terms is None or valuation is None:
            return
        earliest_ms: int | None = records.trained_ms + task.terms.unseal_ms * (valuation.key is None)
        if _has_quorum(valuation):
            # The quorum comes with the last vote, or with a later decision that shrinks the committee.
            if not self._has_last_judgement(valuation):
                if not _changes_committees(self.block):
                    return
            elif records.chain.last_committee_change < self.block.height:
                earliest_ms = None
        amounts = {"contribution pay for": sum(pay for key, pay in records.shares.items() if self.receives(key))}
        if valuation.centre_income and self.receives(valuation.centres[0]):
            amounts["pay for evaluating contributions to"] = valuation.centre_income
        yield Payout(task, amounts, earliest_ms)

    def _has_last_judgement(self, valuation: ShapleyEvaluation) -> bool:
        bodies = (one.body for one in self.block.transactions if one.sender == valuation.judgements[-1].account)
        return any(isinstance(body, TaskJudge) and body.value == valuation.value for body in bodies)


def _changes_committees(block: Block) -> bool:
    decisions = (one.body for one in block.transactions if isinstance(one.body, Decide))
    return any(action.kind in COMMITTEE_ACTIONS for decision in decisions for action in decision.actions)


def _has_quorum(valuation: ShapleyEvaluation) -> bool:
    if not valuation.judgements:
        return False
    committee = ValidatorSet(valuation.committee)
    return committee.is_quorum(committee.weight_of(vote.account for vote in valuation.judgements if vote.is_good))
