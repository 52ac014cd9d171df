"""Divides a block's change of a balance among its causes, and never chooses between explanations that both fit.

The chain does not record why it credits an account. So the change is compared with everything that the block can have
paid. A cause counts only if it is part of every combination that adds up. Because a payout is made once, finding it in
one block rules it out in all others.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations, pairwise

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import TASKS
from bflnode.consensus.state.tree import StateReader
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.task_archives import MissingArchiveError

from .balance_changes import (
    MISSING_RECORDS,
    Change,
    direct_credits,
    fixed_changes,
    height_at,
    open_credits,
    open_debits,
    transaction_change,
)
from .pay_records import PayRecords
from .task_credits import BlockCredits, Payout, named_tasks

SEARCHED_HEIGHTS = 50_000
"""How far after its earliest time a payout is looked for. Only the index of balances is read for all of these."""

MAX_BLOCKS_PER_PAYOUT = 10
"""The blocks with the closest credits that are examined for one payout."""

MAX_EXAMINED_BLOCKS = 300
"""Further blocks that one request examines, on the thread that also runs consensus. Beyond, entries stay uncertain."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """The parts of a change, apart from transactions and `direct_credits`.

    Attributes:
        paid: the payouts that the block certainly made.
        others: the other changes whose amounts are certain.
        rest: the remaining amount. Without a possible cause, the records contradict the balance.
        possible_payouts: the payouts that may be part of `rest`.
        possible_others: the other reasons that may be part of it.
    """

    paid: tuple[Payout, ...]
    others: tuple[Change, ...] = ()
    rest: int = 0
    possible_payouts: tuple[Payout, ...] = ()
    possible_others: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Candidates:
    """Everything that can make up a block's change of one balance.

    Attributes:
        certain: the payouts whose block is known.
        rest: the change without those, transactions and `direct_credits`.
        fixed: as from `fixed_changes`; exactly one of them applies.
        undated: the payouts that the block may have made.
        credits: the reasons that can have added any amount.
        debits: the reasons that can have taken any amount.
    """

    certain: tuple[Payout, ...]
    rest: int
    fixed: Sequence[tuple[Change, ...]]
    undated: tuple[Payout, ...] = ()
    credits: tuple[str, ...] = ()
    debits: tuple[str, ...] = ()


class Attribution:
    """Explains blocks against one state. It caches that state's records, so it serves one request."""

    def __init__(self, store: ChainStore, state: StateReader, max_combined: int) -> None:
        """`max_combined` is the most undated payouts whose combinations are tried."""
        self.records = PayRecords(store.genesis, state)
        self._store, self._state, self._max_combined = store, state, max_combined
        self._examined: dict[tuple[AccountId, int], Candidates] = {}
        self._paid_at: dict[tuple[Hash, str], int] = {}
        self._searched: set[tuple[Hash, str]] = set()

    def credits(self, account: AccountId, block: Block) -> BlockCredits:
        """An account's credits in a block, from the cached records."""
        return BlockCredits(self._store, self._state, account, block, self.records)

    def explain(
        self, account: AccountId, block: Block, explained: int | None = None, *, likely: Sequence[Task] = ()
    ) -> Explanation:
        """Explain a block's change. All calls must be for the keys of one member.

        Args:
            account: whose balance is explained.
            block: a block above the store's base.
            explained: the sum of the account's transactions in the block, if the caller has it.
            likely: tasks to try, together with those that the block names, before all tasks are read.
        """
        candidates = self._candidates(account, block, explained, likely)
        found = self._solve(candidates, block.height)
        if not found.possible_payouts:
            return found
        for payout in sorted(candidates.undated, key=lambda payout: payout.earliest_ms or 0):
            self._locate(account, payout)
        return self._solve(candidates, block.height)

    def _candidates(
        self, account: AccountId, block: Block, explained: int | None = None, likely: Sequence[Task] = ()
    ) -> Candidates:
        store, credited = self._store, self.credits(account, block)
        if explained is None:
            explained = sum(transaction_change(store.genesis, account, one) for one in block.transactions)
        before, after = (store.balance_at(account, height) for height in (block.height - 1, block.height))
        change = after - before - explained - sum(amount for _, amount in direct_credits(credited))
        fixed = fixed_changes(self.records, account, block)
        debits = () if after else tuple(open_debits(self.records, account, block))
        # With the lowest possible sum, there is no room for a further credit. A swept treasury lists no credits.
        lowest = min(map(_total, fixed))
        if change == lowest:
            return Candidates((), change, [one for one in fixed if _total(one) == lowest])
        named = (TASKS.get(self._state, one) for one in sorted(named_tasks(block) | {task.id for task in likely}))
        payouts, _ = _payouts(credited, filter(None, named))
        certain = tuple(payout for payout in payouts if payout.earliest_ms is None)
        if (rest := change - sum(payout.total for payout in certain)) == lowest and not debits:
            return Candidates(certain, rest, fixed)
        payouts, is_complete = _payouts(credited, self.records.tasks)
        certain = tuple(payout for payout in payouts if payout.earliest_ms is None)
        undated = tuple(payout for payout in payouts if payout.earliest_ms is not None)
        open_ended = (*open_credits(store, self.records, account, block), *[MISSING_RECORDS] * (not is_complete))
        return Candidates(certain, change - sum(payout.total for payout in certain), fixed, undated, open_ended, debits)

    def _solve(self, candidates: Candidates, height: int) -> Explanation:
        """Explain a block with the payouts that have been located so far, and note those that it locates."""
        known = [one for one in candidates.undated if self._paid_at.get(_key(one)) == height]
        unknown = [one for one in candidates.undated if _key(one) not in self._paid_at]
        found = divide(candidates, known, unknown, self._max_combined)
        self._paid_at.update({_key(payout): height for payout in found.paid})
        return found

    def _locate(self, account: AccountId, payout: Payout) -> None:
        """Look for a block that certainly made a payout, also to a former key of the account."""
        if _key(payout) in self._searched or _key(payout) in self._paid_at:
            return
        self._searched.add(_key(payout))
        for key, height in self._likely_blocks(account, payout):
            if (key, height) not in self._examined:
                if len(self._examined) >= MAX_EXAMINED_BLOCKS:
                    return
                self._examined[key, height] = self._candidates(key, self._store.block(height))
            self._solve(self._examined[key, height], height)
            if _key(payout) in self._paid_at:
                return

    def _likely_blocks(self, account: AccountId, payout: Payout) -> list[tuple[AccountId, int]]:
        """The keys and heights of credits that are large enough: the exact ones first, then the earliest."""
        after = height_at(self._store, (payout.earliest_ms or 0) - 1)
        found = [
            (rise != payout.total, height, key)
            for key in lineage(self._state, account)
            for height, rise in balance_rises(self._store, key, after)
            if rise >= payout.total
        ]
        return [(key, height) for _, height, key in sorted(found)[:MAX_BLOCKS_PER_PAYOUT]]


def balance_rises(store: ChainStore, account: AccountId, after: int) -> list[tuple[int, int]]:
    """The height and the signed amount of each change of an account in the `SEARCHED_HEIGHTS` after a block."""
    until = min(after + SEARCHED_HEIGHTS, store.tip().height)
    changes = store.account_history(account, limit=until - after, up_to=until)
    balances = [(after, store.balance_at(account, after))]
    balances += [(change.height, change.balance) for change in changes if change.height > after]
    return [(height, balance - before) for (_, before), (height, balance) in pairwise(balances)]


def divide(
    candidates: Candidates, known: Sequence[Payout], unknown: Sequence[Payout], max_combined: int
) -> Explanation:
    """Divide a change, given the undated payouts that are `known` to be part of it, and those that may be."""
    paid, rest = (*candidates.certain, *known), candidates.rest - sum(payout.total for payout in known)
    fixed = [one for one in candidates.fixed if candidates.debits or _total(one) <= rest]
    room = rest - min(map(_total, fixed), default=rest)
    possible = [payout for payout in unknown if candidates.debits or payout.total <= room]
    open_ended = candidates.credits if room > 0 or candidates.debits else ()
    if not (open_ended or candidates.debits or len(possible) > max_combined):
        subsets = [subset for size in range(len(possible) + 1) for subset in combinations(possible, size)]
        fits = [(one, some) for one in fixed for some in subsets if _total(one) + sum(p.total for p in some) == rest]
        certain = [payout for payout in possible if fits and all(payout in some for _, some in fits)]
        possible = [one for one in possible if one not in certain and any(one in some for _, some in fits)]
        paid, rest = (*paid, *certain), rest - sum(payout.total for payout in certain)
        fixed = list(dict.fromkeys(one for one, _ in fits))
    others = fixed[0] if len(fixed) == 1 else ()
    reasons = (reason for one in fixed if len(fixed) > 1 for reason, _ in one)
    causes = tuple(dict.fromkeys((*candidates.debits, *reasons, *open_ended)))
    return Explanation(paid, others, rest - _total(others), tuple(possible), causes)


def _payouts(credited: BlockCredits, tasks: Iterable[Task]) -> tuple[list[Payout], bool]:
    """The tasks' payouts, and whether the records of all tasks were there."""
    found: list[Payout] = []
    is_complete = True
    for task in tasks:
        try:
            found += credited.of_task(task)
        except MissingArchiveError:
            is_complete = False
    return found, is_complete


def _key(payout: Payout) -> tuple[Hash, str]:
    return payout.task.id, next(iter(payout.amounts))


def _total(changes: Iterable[Change]) -> int:
    return sum(amount for _, amount in changes)
