"""Retired names of `bflnode.node.state.unconfirmed`."""

from bflnode.consensus.chain.transaction import Body
from bflnode.node.config.home import Home
from bflnode.node.state.unconfirmed import has_body, unconfirmed_payments


def is_unconfirmed(home: Home, chain_id: str, body: Body) -> bool:
    """Whether an earlier command has sent this payment without learning its outcome."""
    return any(has_body(body, transaction) for transaction in unconfirmed_payments(home, chain_id))
