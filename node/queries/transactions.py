"""Transactions as JSON-ready values, and the learning rounds that a block's transactions belong to."""

from collections.abc import Sequence
from typing import cast

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.transaction import AggregateBody, Bond, Slot, Transaction, Transfer, Unbond
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.tables import SETTLED, TASKS, round_of, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api import chain_types
from bflnode.node.api.round_view import BlockRound, RoundView
from bflnode.node.audit.account_history import AccountHistory
from bflnode.node.support.formatting import short
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.task_archives import MissingArchiveError

from .rounds import round_view

PAGE_SIZE = 25

SEARCHED_BLOCKS = 300
"""Blocks that one page may read: only payments have an index by account."""


def transaction_line(transaction: Transaction) -> chain_types.TransactionLine:
    """A transaction in a list."""
    return {
        "id": transaction.id.hex(),
        "kind": transaction.kind.name,
        "sender": account_text(transaction.sender),
        "size_bytes": len(transaction.encoded),
    }


def transaction_details(transaction: Transaction) -> chain_types.TransactionDetails:
    """All of a transaction."""
    return {
        **transaction_line(transaction),
        "nonce": transaction.nonce,
        "fee": transaction.fee,
        "valid_until_ms": transaction.valid_until_ms,
        "body": record_to_json(transaction.body),
        "signature": transaction.signature.hex(),
    }


def _account_line(transaction: Transaction, entry: chain_types.AccountEntry) -> chain_types.AccountTransaction:
    line = cast(chain_types.AccountTransaction, {**transaction_line(transaction), **entry})
    if isinstance(transaction.body, Transfer | Bond | Unbond):
        line["amount"] = transaction.body.amount
    if isinstance(slot := getattr(transaction.body, "slot", None), Slot):
        line["task"], line["round"] = slot.task.hex(), slot.number
    return line


def account_transactions(
    store: ChainStore,
    account: AccountId,
    before: int | None,
    state: StateReader | None = None,
    *,
    payments: bool = False,
) -> chain_types.AccountTransactions:
    """One page of an account's transactions and other balance changes. It ends with a whole block.

    Args:
        store: the chain.
        account: whose history is listed.
        before: only blocks below this height.
        state: has the tasks and rounds; by default it is loaded from the store.
        payments: leave out the free transactions of a node's duties. All others change the account's record, so the
            store's index leads to their blocks, however old they are.
    """
    last = store.tip().height if before is None else min(before - 1, store.tip().height)
    heights: Sequence[int] = range(last, store.base, -1)
    if payments and heights:
        indexed = store.account_history(account, limit=SEARCHED_BLOCKS + 1, up_to=last)
        heights = [change.height for change in reversed(indexed) if change.height > store.base]
    history = AccountHistory(store, store.history(store.load_state()) if state is None else state, account)
    found: list[chain_types.AccountTransaction] = []
    others: list[chain_types.AccountEntry] = []
    for searched, height in enumerate(heights):
        if len(found) + payments * len(others) >= PAGE_SIZE or searched >= SEARCHED_BLOCKS:
            return {"transactions": found, "other_changes": others, "before": height + 1}
        block = store.block(height)
        lines = [
            _account_line(transaction, history.entry(block, transaction))
            for transaction in reversed(block.transactions)
            if history.concerns(transaction, payments=payments)
        ]
        found += lines
        others += history.other_changes(block, sum(line["change"] for line in lines))
    return {"transactions": found, "other_changes": others + history.opening() * (last >= store.base), "before": None}


def block_rounds(store: ChainStore, state: StateReader, block: Block, own: AccountId) -> list[BlockRound]:
    """The learning rounds that a block has transactions of, with the view of each whose aggregation it has."""
    aggregates: dict[tuple[Hash, int], list[Transaction]] = {}
    for transaction in block.transactions:
        if isinstance(slot := getattr(transaction.body, "slot", None), Slot):
            of_round = aggregates.setdefault((slot.task, slot.number), [])
            if isinstance(transaction.body, AggregateBody):
                of_round.append(transaction)
    rounds: list[BlockRound] = []
    for (task_id, number), transactions in aggregates.items():
        if (task := TASKS.get(state, task_id)) is None:  # the store is a block ahead of this state
            continue
        view, note = _aggregated_view(store, state, task, number, transactions, own=own) if transactions else (None, "")
        rounds.append(
            {
                "task": task_id.hex(),
                "task_name": task.specification.name,
                "task_number": task.number,
                "number": number,
                "view": view,
                "note": note,
            }
        )
    return rounds


def _aggregated_view(
    store: ChainStore,
    state: StateReader,
    task: Task,
    number: int,
    aggregates: Sequence[Transaction],
    *,
    own: AccountId,
) -> tuple[RoundView | None, str]:
    """A round's view if one of these transactions is its aggregation, and a note on those that are not."""
    current = round_of(state, task.id)
    try:
        found = SETTLED.get(state, settled_key(task.id, number)) or current
        counted = None if found is None or found.aggregation is None else found.aggregation.transaction
        others = [short(account_text(one.sender)) for one in aggregates if one.id != counted]
        view = round_view(store, state, found, task, own) if found and len(others) < len(aggregates) else None
    except MissingArchiveError:
        return None, "The round's record is in its task's archive, which this node has not received yet."
    if not others:
        return view, ""
    causes = "the validators did not approve it, or a candidate with an earlier place delivered in the same block"
    return view, f"The aggregation by {', '.join(others)} does not count: {causes}."
