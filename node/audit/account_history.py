"""Explains a block's effect on an account's balance: the amount, the counterpart and the reason of each change."""

from collections.abc import Iterator
from dataclasses import dataclass

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.transaction import (
    ActionKind,
    AdmitBody,
    Bond,
    Decide,
    Slot,
    TaskPublish,
    Transaction,
    Transfer,
    Unbond,
)
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.store.tables import SETTLED, TASKS, settled_key
from bflnode.consensus.store.tree import StateReader
from bflnode.node.api.chain_types import AccountEntry
from bflnode.node.formatting import plain_tokens, short
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.task_archives import MissingArchiveError

OTHER_CREDIT = "other credit, such as a refund, contribution pay or released stake"
"""The chain records no reason for these."""


@dataclass(frozen=True, slots=True)
class AccountHistory:
    """The entries of one account. Those of a block add up to the change of its free balance."""

    store: ChainStore
    state: StateReader
    account: AccountId

    def concerns(self, transaction: Transaction, *, payments: bool) -> bool:
        """Whether the account sent or received it; with `payments`, the free transactions of duties do not count."""
        body = transaction.body
        if transaction.sender != self.account:
            return isinstance(body, Transfer) and body.to == self.account
        return not payments or transaction.has_nonce or isinstance(body, AdmitBody)

    def entry(self, block: Block, transaction: Transaction) -> AccountEntry:
        """The effect of a transaction that concerns the account, its fee included."""
        if isinstance(body := transaction.body, Transfer):
            received = body.amount * (body.to == self.account)
            if transaction.sender != self.account:
                return _entry(block, received, "transfer received", transaction.sender)
            return _entry(block, received - body.amount - transaction.fee, "transfer sent", body.to)
        change, reason = self._effect(transaction)
        return _entry(block, change - transaction.fee, reason)

    def _effect(self, transaction: Transaction) -> tuple[int, str]:
        match body := transaction.body:
            case AdmitBody():
                return self.store.genesis.parameters.admission_amount, "admission, paid by the admission pool"
            case Bond(amount):
                return -amount, "bonded as stake"
            case Unbond(amount):
                return 0, f"began to unbond {plain_tokens(amount)} tokens"
            case TaskPublish(specification):
                return -specification.rounds * specification.reward, f"escrow for {self._task(Hash(transaction.id))}"
        kind = transaction.kind.name
        if isinstance(slot := getattr(body, "slot", None), Slot):
            return 0, f"{kind} in round {slot.number} of {self._task(slot.task)}"
        task = getattr(body, "task", None)
        return 0, kind if task is None else f"{kind} for {self._task(task)}"

    def _task(self, identifier: Hash) -> str:
        task = TASKS.get(self.state, identifier)
        return f"task {short(identifier.hex())}" if task is None else f"task {task.number} ({task.specification.name})"

    def other_changes(self, block: Block, explained: int) -> list[AccountEntry]:
        """The entries for what a block changed beyond `explained`, the sum of the account's transactions in it."""
        before, after = (self.store.balance_at(self.account, height) for height in (block.height - 1, block.height))
        if after - before == explained:
            return []
        found = [*self._round_pay(block), *self._grants(block)]
        rest = after - before - explained - sum(entry["change"] for entry in found)
        return [_entry(block, rest, self._reason_of_rest(block, rest)), *found] if rest else found

    def _round_pay(self, block: Block) -> Iterator[AccountEntry]:
        """The pay of the rounds that the block's transactions have settled."""
        slots = (getattr(transaction.body, "slot", None) for transaction in block.transactions)
        for identifier, number in sorted({(slot.task, slot.number) for slot in slots if isinstance(slot, Slot)}):
            try:
                settled = SETTLED.get(self.state, settled_key(identifier, number))
            except MissingArchiveError:
                continue
            task = TASKS.get(self.state, identifier)
            if task is None or settled is None or settled.height != block.height or settled.aggregation is None:
                continue
            pay = {
                "training": sum(one.gross - one.fee for one in settled.clients if one.account == self.account),
                "aggregating": settled.aggregator_income * (settled.aggregation.aggregator == self.account),
            }
            for work, amount in pay.items():
                if amount:
                    reason = f"pay for {work} round {number} of {self._task(identifier)}"
                    yield _entry(block, amount, reason, task.requester)

    def _grants(self, block: Block) -> Iterator[AccountEntry]:
        for decision in _decisions(block):
            for action in decision.actions:
                if action.kind is ActionKind.GRANT and action.account == self.account:
                    yield _entry(block, action.amount, f"grant by decision {decision.number}")

    def _reason_of_rest(self, block: Block, rest: int) -> str:
        sent = [transaction.body for transaction in block.transactions if transaction.sender == self.account]
        for decision in _decisions(block):
            if any(
                action.kind is not ActionKind.GRANT and self.account in (action.account, action.heir)
                for action in decision.actions
            ):
                return f"moved by decision {decision.number}"
        if rest > 0:
            return "stake offered by a decision" if Bond(rest) in sent else OTHER_CREDIT
        if any(isinstance(body, TaskPublish) for body in sent):
            return "publishing price, paid to the admission pool"
        is_treasury = self.account == treasury_account(self.store.genesis.beacon)
        return "passed on to the admission pool" if is_treasury else "other debit"

    def opening(self) -> list[AccountEntry]:
        """The balance with which this node's chain begins, unless that is 0."""
        base = self.store.base
        if not (balance := self.store.balance_at(self.account, base)):
            return []
        time_ms = self.store.header(base).time_ms if base else self.store.genesis.time_ms
        reason = "balance before this node's first block" if base else "balance in the genesis"
        return [{"height": base, "time_ms": time_ms, "change": balance, "counterpart": None, "reason": reason}]


def _decisions(block: Block) -> list[Decide]:
    return [transaction.body for transaction in block.transactions if isinstance(transaction.body, Decide)]


def _entry(block: Block, change: int, reason: str, counterpart: AccountId | None = None) -> AccountEntry:
    return {
        "height": block.height,
        "time_ms": block.header.time_ms,
        "change": change,
        "counterpart": None if counterpart is None else account_text(counterpart),
        "reason": reason,
    }
