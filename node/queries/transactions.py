"""Transactions as JSON-ready values."""

from typing import cast

from bflnode.consensus.chain.transaction import Bond, Slot, Transaction, Transfer, Unbond
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import AccountId
from bflnode.node.api import chain_types
from bflnode.storage.chain_store import ChainStore

PAGE_SIZE = 25

SEARCHED_BLOCKS = 300
"""Blocks that one page may read: there is no index by sender."""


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


def _account_line(transaction: Transaction, height: int, time_ms: int) -> chain_types.AccountTransaction:
    line = cast(chain_types.AccountTransaction, {**transaction_line(transaction), "height": height, "time_ms": time_ms})
    if isinstance(transaction.body, Transfer | Bond | Unbond):
        line["amount"] = transaction.body.amount
    if isinstance(slot := getattr(transaction.body, "slot", None), Slot):
        line["task"], line["round"] = slot.task.hex(), slot.number
    return line


def account_transactions(store: ChainStore, account: AccountId, before: int | None) -> chain_types.AccountTransactions:
    """What an account sent, and the transfers to it. A page ends with a whole block."""
    last = store.tip().height if before is None else min(before - 1, store.tip().height)
    found: list[chain_types.AccountTransaction] = []
    for searched, height in enumerate(range(last, store.base, -1)):
        if len(found) >= PAGE_SIZE or searched >= SEARCHED_BLOCKS:
            return {"transactions": found, "before": height + 1}
        block = store.block(height)
        for transaction in reversed(block.transactions):
            is_recipient = isinstance(transaction.body, Transfer) and transaction.body.to == account
            if is_recipient or transaction.sender == account:
                found.append(_account_line(transaction, height, block.header.time_ms))
    return {"transactions": found, "before": None}
