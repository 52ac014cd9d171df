"""A node accepts the stake that it is offered, and warns only while the offer is open."""

from types import SimpleNamespace

import pytest
import trio

from bflnode.consensus.state.membership import STAKE_OFFERS
from bflnode.consensus.state.tables import Tokens
from bflnode.consensus.state.tree import StateTree, StateView
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.membership.invitations import stake_offers


@pytest.mark.parametrize("is_open", [True, False], ids=["open", "accepted meanwhile"])
async def test_a_failed_acceptance_is_a_warning_only_if_the_offer_is_open(is_open, autojump_clock, caplog):
    state, account = StateView(StateTree()), bytes(32)
    STAKE_OFFERS.put(state, account, Tokens(5))

    async def send(_):
        if not is_open:
            STAKE_OFFERS.delete(state, account)
        raise SignerError("refused")

    chain = SimpleNamespace(tree=state, changed=trio.Event())
    with trio.move_on_after(3 * stake_offers.RETRY_S):
        await stake_offers.accept_stake_offers(chain, account, send, lambda: True)

    assert caplog.text.count("cannot accept its offered stake") == is_open
