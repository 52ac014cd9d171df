"""Explains a block's effect on an account's balance: the amount, the counterpart and the reason of each change."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.task import Task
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
from bflnode.consensus.rounds.publication import PUBLISHING_PRICE, price_factor
from bflnode.consensus.store.tables import TASKS, all_tasks, current_rules
from bflnode.consensus.store.tree import StateReader
from bflnode.node.api.chain_types import AccountEntry
from bflnode.node.formatting import plain_tokens, short
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.task_archives import MissingArchiveError

from .task_credits import REFUND, BlockCredits, Payout, named_tasks

OTHER_CREDIT = "other credit, such as a refund, contribution pay or released stake"
"""The reason of a credit that cannot be attributed, as when a task's archive is missing."""

MAX_UNDATED_PAYOUTS = 10
"""Payouts after time-outs whose 1,023 combinations are compared with a change of the balance."""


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
        credited = BlockCredits(self.store, self.state, self.account, block)
        found = [*self._grants(block)]
        if (fees := sum(one.fee for one in block.transactions)) and credited.receives(block.header.proposer):
            found.append(_entry(block, fees, "transaction fees, as the block's proposer"))
        rest = after - before - explained - sum(entry["change"] for entry in found)
        return [*self._task_entries(credited, rest), *found]

    def _task_entries(self, credited: BlockCredits, change: int) -> list[AccountEntry]:
        """Divide a change among tasks. Those that the block does not name are read only if something is left."""
        block, price = credited.block, self._lowest_price(credited.block)
        named = [task for identifier in sorted(named_tasks(block)) if (task := TASKS.get(self.state, identifier))]
        for tasks in (named, None):
            payouts, is_complete = self._payouts(credited, all_tasks(self.state) if tasks is None else tasks)
            paid: list[Payout] = []
            rest = change
            for payout in payouts:
                if payout.earliest_ms is None and (price or payout.total <= rest):
                    paid.append(payout)
                    rest -= payout.total
            if rest == -price:
                break
        undated = [payout for payout in payouts if payout.earliest_ms is not None and payout.total <= rest + price]
        unpaid = self._unpaid(block, undated)
        named_now = [payout for payout in undated if payout.task in named]
        matches = next(filter(None, (_matches(some, rest + price) for some in (named_now, unpaid, undated))), [])
        if len(matches) == 1:
            paid, rest = [*paid, *matches[0]], -price
        found = [entry for payout in paid for entry in self._payout_entries(block, payout)]
        if not rest:
            return found
        reason = self._reason_of_rest(block, rest)
        if reason == OTHER_CREDIT and matches:
            reason = " or ".join(dict.fromkeys(self._payout_text(payout) for match in matches for payout in match))
        elif reason == OTHER_CREDIT and is_complete and len(undated) <= MAX_UNDATED_PAYOUTS:
            reason = ", possibly with ".join(["released stake", *map(self._payout_text, unpaid)])
        return [_entry(block, rest, reason), *found]

    def _payouts(self, credited: BlockCredits, tasks: Sequence[Task]) -> tuple[list[Payout], bool]:
        """The tasks' payouts, and whether the records of all tasks were there."""
        found: list[Payout] = []
        is_complete = True
        for task in tasks:
            try:
                found += credited.of_task(task)
            except MissingArchiveError:
                is_complete = False
        return found, is_complete

    def _unpaid(self, block: Block, undated: Sequence[Payout]) -> list[Payout]:
        """The payouts that no earlier block can have made, because the account has not changed since they were due."""
        if not undated:
            return []
        changes = self.store.account_history(self.account, limit=1, up_to=block.height - 1)
        height = max([self.store.base, *(change.height for change in changes)])
        changed_ms = self.store.header(height).time_ms if height else 0
        return [payout for payout in undated if (payout.earliest_ms or 0) > changed_ms]

    def _lowest_price(self, block: Block) -> int:
        """The price of the tasks that the account published in a block, unless many open tasks raised it."""
        sent = (one.body for one in block.transactions if one.sender == self.account)
        rounds = (body.specification.rounds for body in sent if isinstance(body, TaskPublish))
        return sum(PUBLISHING_PRICE * price_factor(current_rules(self.state), count) for count in rounds)

    def _payout_text(self, payout: Payout) -> str:
        return f"{next(iter(payout.amounts))} {self._task(payout.task.id)}"

    def _payout_entries(self, block: Block, payout: Payout) -> Iterator[AccountEntry]:
        name = self._task(payout.task.id)
        for reason, amount in payout.amounts.items():
            if amount:
                entry = _entry(block, amount, f"{reason} {name}", None if reason == REFUND else payout.task.requester)
                entry["task"] = payout.task.id.hex()
                entry["category"] = entry["reason"] if reason == REFUND else f"pay from {name}"
                yield entry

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


def _matches(payouts: Sequence[Payout], total: int) -> list[tuple[Payout, ...]]:
    """The combinations of the latest payouts that add up to a total."""
    latest = sorted(payouts, key=lambda payout: payout.earliest_ms or 0)[-MAX_UNDATED_PAYOUTS:]
    subsets = (subset for size in range(len(latest)) for subset in combinations(latest, size + 1))
    return [subset for subset in subsets if sum(payout.total for payout in subset) == total]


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
