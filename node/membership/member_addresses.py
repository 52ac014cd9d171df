"""Tells peer discovery which nodes belong to members, and which to removed or replaced keys."""

from contextlib import suppress

from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import current_key, governance, is_removed
from bflnode.consensus.state.tables import ACCOUNTS
from bflnode.consensus.state.tree import StateReader
from bflnode.node.chain.live import Chain
from bflnode.node.config.home import Home, HomeError
from bflnode.node.p2p.address_book import KeyStatus, MemberNode
from bflnode.node.p2p.network import PeerId, parse_address
from bflnode.node.p2p.peers import Peers

from .founding.founding_file import read_founding_file


async def keep_member_addresses(home: Home, chain: Chain, peers: Peers, is_private: bool) -> None:
    """Update the address book after each block. In an open network, a removed member remains a peer like any other."""
    discovery, book = peers.discovery, peers.discovery.book
    founders, decisions = _founders(home) if is_private else {}, None
    while True:
        state = chain.tree
        noted = {node.account for node in book.members.values()}
        for peer in peers.all():  # a newcomer says hello before its admission
            if peer.account.hex() not in noted and ACCOUNTS.get(state, peer.account) is not None:
                discovery.note_member(peer.id, peer.account, peer.addresses)
        if is_private and decisions != governance(state).decisions:
            decisions = governance(state).decisions
            for peer_id, node in (founders | book.members).items():
                status = _status(state, AccountId(bytes.fromhex(node.account)))
                if status != node.status:
                    discovery.set_status(peer_id, node, status)
                    peers.note_refusal(peer_id, None)
        await chain.changed.wait()


def _status(state: StateReader, account: AccountId) -> KeyStatus:
    if not is_removed(state, account):
        return KeyStatus.CURRENT
    return KeyStatus.REMOVED if is_removed(state, current_key(state, account)) else KeyStatus.REPLACED


def _founders(home: Home) -> dict[PeerId, MemberNode]:
    """A later member has the founders' addresses in its settings, even if it has never met them."""
    with suppress(HomeError):  # the node warns of a damaged file when it needs a founder
        if founding := read_founding_file(home.genesis_file):
            return {
                parse_address(address)[1]: MemberNode(one.member.account.hex(), address)
                for one in founding.members
                if (address := one.member.multiaddr)
            }
    return {}
