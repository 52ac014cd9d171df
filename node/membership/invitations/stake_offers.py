"""Accepts the stake or vote that a decision has offered to this node, once the node is able to vote."""

import logging
from collections.abc import Awaitable, Callable

import trio

from bflnode.consensus.chain.transaction import AcceptVote, Body, Bond, Transaction
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import STAKE_OFFERS
from bflnode.node.chain.live import Chain
from bflnode.node.keys.signer_messages import SignerError

_log = logging.getLogger(__name__)

POLL_S = 0.5
RETRY_S = 10.0
"""Time for a block to include the transaction."""


async def accept_stake_offers(
    chain: Chain, account: AccountId, send: Callable[[Body], Awaitable[Transaction]], is_ready: Callable[[], bool]
) -> None:
    """Run until cancelled. `is_ready` says whether the node has caught up, and could vote."""
    last_fault = ""
    while True:
        offer = STAKE_OFFERS.get(chain.tree, account)
        if offer is None:
            await chain.changed.wait()
        elif not is_ready():
            await trio.sleep(POLL_S)
        else:
            try:
                await send(Bond(offer.amount) if offer.amount else AcceptVote())
            except (Rejection, SignerError) as error:
                if str(error) != last_fault and STAKE_OFFERS.get(chain.tree, account) is not None:
                    _log.warning("this node cannot accept its offered stake or vote yet: %s", error)
                last_fault = str(error)
            await trio.sleep(RETRY_S)
