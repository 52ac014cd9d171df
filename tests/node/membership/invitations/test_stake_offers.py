"""A node accepts the stake that it is offered, and warns only while the offer is open."""

from types import SimpleNamespace

import pytest
import trio

from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.membership.invitations import stake_offers


@pytest.mark.parametrize("is_open", [True, False], ids=["open", "accepted meanwhile"])
async def test_a_failed_acceptance_is_a_warning_only_if_the_offer_is_open(is_open, autojump_clock, monkeypatch, caplog):
    offers = {b"me": SimpleNamespace(amount=5)}
    monkeypatch.setattr(stake_offers, "STAKE_OFFERS", SimpleNamespace(get=dict.get))

    async def send(_):
        if not is_open:
            offers.clear()
        raise SignerError("refused")

    chain = SimpleNamespace(tree=offers, changed=trio.Event())
    with trio.move_on_after(3 * stake_offers.RETRY_S):
        await stake_offers.accept_stake_offers(chain, b"me", send, lambda: True)

    assert caplog.text.count("cannot accept its offered stake") == is_open
