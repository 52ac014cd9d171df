"""Transactions as JSON-ready values."""

from bflnode.consensus.chain.transaction import Transaction
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.node.api import chain_types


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
