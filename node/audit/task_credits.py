"""Finds the credits that tasks paid to an account in a block.

The state records the block of a round's pay, but only the amounts of refunds and contribution pay. Their block follows
from the event that ended the task or its evaluation. After a time-out only an earliest time is known, and
`account_history` matches the amount with the change of the balance.
"""

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, replace

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import selection_of
from bflnode.consensus.chain.transaction import ActionKind, Decide, Slot, TaskCancel, TaskJudge
from bflnode.consensus.codec.types import AccountId, Amount, Hash
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.store.membership import REMOVED, lineage
from bflnode.consensus.store.tables import SETTLED, settled_key
from bflnode.consensus.store.task_tables import VALUATIONS, WORTH, Stage, Valuation
from bflnode.consensus.store.tree import StateReader
from bflnode.storage.chain_store import ChainStore

from .statement import task_statement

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
    found = _stopped_tasks(block)
    for transaction in block.transactions:
        slot = getattr(transaction.body, "slot", None)
        if task := slot.task if isinstance(slot, Slot) else getattr(transaction.body, "task", None):
            found.add(task)
    return found


def _stopped_tasks(block: Block) -> set[Hash]:
    bodies = [transaction.body for transaction in block.transactions]
    actions = (action for body in bodies if isinstance(body, Decide) for action in body.actions)
    stopped = {action.task for action in actions if action.kind is ActionKind.STOP_TASK}
    return stopped | {body.task for body in bodies if isinstance(body, TaskCancel)}


@dataclass(frozen=True, slots=True)
class BlockCredits:
    """The credits of one account in one block."""

    store: ChainStore
    state: StateReader
    account: AccountId
    block: Block

    def of_task(self, task: Task) -> list[Payout]:
        """The certain and the possible payouts of a task; raises `MissingArchiveError`."""
        last = self._round(task, last_settled(self.state, task))
        found = [] if last is None else [*self._round_pay(task, last)]
        trained_ms, now_ms = max(task.header_ms, last.settled_header_ms if last else 0), self.block.header.time_ms
        if trained_ms <= now_ms and task.status in (*ENDED, TaskStatus.VALUING):
            found += [*self._refund(task, trained_ms), *self._contribution_pay(task, trained_ms)]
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

    def _round_pay(self, task: Task, last: SettledRound) -> Iterator[Payout]:
        def height_of(number: int) -> int:
            return found.height if (found := self._round(task, number)) else 0

        if last.height < self.block.height:
            return
        number = bisect_left(range(last.slot.number), self.block.height, key=height_of)
        if (settled := self._round(task, number)) is None or settled.height != self.block.height:
            return
        training = sum(one.gross - one.fee for one in settled.clients if self.receives(one.account))
        amounts = {f"pay for training round {number} of": training}
        if settled.aggregation is not None and self.receives(settled.aggregation.aggregator):
            amounts[f"pay for aggregating round {number} of"] = settled.aggregator_income
        yield Payout(task, amounts)

    def _refund(self, task: Task, trained_ms: int) -> Iterator[Payout]:
        if not self.receives(self._first_requester(task)):
            return
        # A task that goes on after a round sets `header_ms`, as does the block in which its wait expires.
        waiting = task if task.is_extended else replace(task, status=TaskStatus.PROPOSED)
        has_expired = task.status is not TaskStatus.DONE and task.clock_ms >= waiting.registration_deadline_ms
        is_dated = has_expired or trained_ms > task.header_ms
        is_here = (is_dated and trained_ms == self.block.header.time_ms) or task.id in _stopped_tasks(self.block)
        if is_here or (not is_dated and selection_of(task.terms) is not None):  # an evaluation round has no record
            refund = task_statement(self.store.genesis, self.state, task)["refund"] or 0
            yield Payout(task, {REFUND: refund}, None if is_here else trained_ms)

    def _first_requester(self, task: Task) -> AccountId:
        """A task names the heir of a key that was replaced between its refund and the end of its evaluation."""
        return lineage(self.state, task.requester)[-1]

    def _contribution_pay(self, task: Task, trained_ms: int) -> Iterator[Payout]:
        valuation = VALUATIONS.get(self.state, task.id)
        if task.terms is None or valuation is None or valuation.stage is not Stage.DONE:
            return
        earliest_ms: int | None = trained_ms + task.terms.unseal_ms * (valuation.key is None)
        if _has_quorum(valuation):
            if self._has_last_judgement(valuation):
                earliest_ms = None
            elif not any(isinstance(one.body, Decide) for one in self.block.transactions):  # it can shrink a committee
                return
        shares = WORTH.scan(self.state, task.id)
        pay = sum(share.amount for key, share in shares if self.receives(AccountId(key[len(task.id) :])))
        amounts = {"contribution pay for": pay}
        if valuation.centre_income and self.receives(valuation.centres[0]):
            amounts["pay for evaluating contributions to"] = valuation.centre_income
        yield Payout(task, amounts, earliest_ms)

    def _has_last_judgement(self, valuation: Valuation) -> bool:
        bodies = (one.body for one in self.block.transactions if one.sender == valuation.judgements[-1].account)
        return any(isinstance(body, TaskJudge) and body.value == valuation.value for body in bodies)


def _has_quorum(valuation: Valuation) -> bool:
    if not valuation.judgements:
        return False
    committee = ValidatorSet(valuation.committee)
    return committee.is_quorum(committee.weight_of(vote.account for vote in valuation.judgements if vote.is_good))
