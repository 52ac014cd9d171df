"""The causes, other than tasks' payouts, for which a block can change an account's free balance.

Transactions, grants and fees have their amounts in the block. The publishing price and an offered stake have one of a
few amounts. Released stake, a balance that a decision moves, and the treasury's sweep can have any amount.
"""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import product
from typing import TypeAlias

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.transaction import (
    ActionKind,
    AdmitBody,
    Bond,
    Decide,
    TaskPublish,
    Transaction,
    Transfer,
    Unbond,
)
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.rounds.publication import DOUBLES_EVERY, PUBLISHING_PRICE, price_factor
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import TASKS, current_rules
from bflnode.consensus.state.task_tables import MAX_OPEN_TASKS
from bflnode.storage.chain_store import ChainStore

from .pay_records import PayRecords
from .task_credits import BlockCredits

Change: TypeAlias = tuple[str, int]
"""A reason, and the signed amount."""

PRICE = "publishing price, paid to the admission pool"
OFFERED_STAKE = "stake offered by a decision"
RELEASED_STAKE = "released stake"
SWEPT = "passed on to the admission pool"
MISSING_RECORDS = "a task whose archive is missing"

MAX_UNBONDING_BLOCKS = 100
"""Blocks that are searched for the start of one release. Only after a halt of the chain are there more than a few."""


def transaction_change(genesis: Genesis, account: AccountId, transaction: Transaction) -> int:
    """A transaction's effect on an account's free balance, with its fee and without the publishing price."""
    body = transaction.body
    change = body.amount if isinstance(body, Transfer) and body.to == account else 0
    if transaction.sender != account:
        return change
    if isinstance(body, AdmitBody):
        change += genesis.parameters.admission_amount
    elif isinstance(body, Transfer | Bond):
        change -= body.amount
    elif isinstance(body, TaskPublish):
        change -= body.specification.rounds * body.specification.reward
    return change - transaction.fee


def direct_credits(credited: BlockCredits) -> list[Change]:
    """The account's grants, and its fees as the block's proposer."""
    block = credited.block
    found = [
        (f"grant by decision {decision.number}", action.amount)
        for decision in _decisions(block)
        for action in decision.actions
        if action.kind is ActionKind.GRANT and action.account == credited.account
    ]
    if (fees := sum(one.fee for one in block.transactions)) and credited.receives(block.header.proposer):
        found.append(("transaction fees, as the block's proposer", fees))
    return found


def fixed_changes(records: PayRecords, account: AccountId, block: Block) -> list[tuple[Change, ...]]:
    """Each possible combination of publishing price and offered stake; `[()]` if the block has neither."""
    prices, offers = {0}, {0}
    for transaction in (one for one in block.transactions if one.sender == account):
        if isinstance(body := transaction.body, TaskPublish):
            choices = _prices(records, Hash(transaction.id), body.specification.rounds)
            prices = {total + price for total in prices for price in choices}
        elif isinstance(body, Bond) and _was_offered(records, account, body.amount, block.height):
            offers.add(body.amount)
    changes = (((PRICE, -price), (OFFERED_STAKE, offer)) for price, offer in product(sorted(prices), sorted(offers)))
    return [tuple(change for change in pair if change[1]) for pair in changes]


def open_debits(records: PayRecords, account: AccountId, block: Block) -> list[str]:
    """The causes that can have taken the whole balance."""
    is_swept = account == treasury_account(records.genesis.beacon) and current_rules(records.state).refunds_to_pool
    return [*_moves(block, account, is_heir=False), *[SWEPT] * is_swept]


def open_credits(store: ChainStore, records: PayRecords, account: AccountId, block: Block) -> list[str]:
    """The causes that can have added any amount to the balance."""
    return [*_moves(block, account, is_heir=True), *[RELEASED_STAKE] * _may_release(store, records, account, block)]


def height_at(store: ChainStore, time_ms: int) -> int:
    """The last block up to a header time, and at least the store's base."""
    heights = range(store.base + 1, store.tip().height + 1)
    return store.base + bisect_right(heights, time_ms, key=lambda height: store.header(height).time_ms)


def _prices(records: PayRecords, identifier: Hash, rounds: int) -> set[int]:
    """The state keeps neither the number of tasks that were open, nor the edition in force."""
    task = TASKS.get(records.state, identifier)
    most_open = MAX_OPEN_TASKS - 1 if task is None else min(task.number, MAX_OPEN_TASKS - 1)
    editions = (rules_of(records.genesis.edition), current_rules(records.state))
    doublings = range(most_open // DOUBLES_EVERY + 1)
    return {(PUBLISHING_PRICE << count) * price_factor(rules, rounds) for count in doublings for rules in editions}


def _was_offered(records: PayRecords, account: AccountId, amount: int, height: int) -> bool:
    actions = (action for one in records.decisions if one.height <= height for action in one.actions)
    offers = {(action.account, action.amount) for action in actions if action.kind is ActionKind.OFFER_STAKE}
    offers |= {(offer.account, offer.stake) for offer in records.genesis.offers}
    return any((key, amount) in offers for key in lineage(records.state, account))


def _moves(block: Block, account: AccountId, *, is_heir: bool) -> Iterator[str]:
    for decision in _decisions(block):
        for action in decision.actions:
            is_removal = action.kind in (ActionKind.REMOVE_MEMBER, ActionKind.REPLACE_KEY)
            if is_removal and account == (action.heir if is_heir else action.account):
                yield f"moved by decision {decision.number}"


def _may_release(store: ChainStore, records: PayRecords, account: AccountId, block: Block) -> bool:
    """Whether stake can have begun to unbond one unbonding period before a block. Its first block frees the stake.

    The amount is not derived, because slashing, decisions and merged entries change it during that period.
    """
    period_ms, keys = records.genesis.parameters.unbonding_ms, lineage(records.state, account)
    after_ms, until_ms = _time_at(store, block.height - 1) - period_ms, block.header.time_ms - period_ms
    if until_ms < records.genesis.time_ms:
        return False
    if store.base and after_ms < _time_at(store, store.base):
        return True
    actions = (action for one in records.decisions if after_ms < one.time_ms <= until_ms for action in one.actions)
    if any(action.kind is ActionKind.ADD_MEMBER and action.account in keys for action in actions):
        return True
    after, until = height_at(store, after_ms), height_at(store, until_ms)
    limit = min(until - after, MAX_UNBONDING_BLOCKS)
    for key in keys:
        heights = [one.height for one in store.account_history(key, limit=limit, up_to=until) if one.height > after]
        if len(heights) == MAX_UNBONDING_BLOCKS or any(_unbonds(key, store.block(at)) for at in heights):
            return True
    return False


def _unbonds(account: AccountId, block: Block) -> bool:
    return any(one.sender == account and isinstance(one.body, Unbond) for one in block.transactions)


def _time_at(store: ChainStore, height: int) -> int:
    return store.header(height).time_ms if height else store.genesis.time_ms


def _decisions(block: Block) -> list[Decide]:
    return [transaction.body for transaction in block.transactions if isinstance(transaction.body, Decide)]
