"""Applies `consensus.state.membership` to the peers of a private network: only members are served.

A removed key is disconnected. Any other non-member stays connected and receives nothing: this node may lag behind the
block that admitted the peer, and need that block from it.
"""

import logging

import trio

from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, Signature
from bflnode.consensus.state.membership import is_members_only, is_removed, is_served
from bflnode.consensus.state.tables import ACCOUNTS
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import MEMBERSHIP, MembershipRequest
from bflnode.node.p2p.network import Network, PeerId, RemoteRefusal, TransportError
from bflnode.node.p2p.peers import HELLO_TIMEOUT_S, Peers

from .file_guard import FileGuard

_log = logging.getLogger(__name__)

MAX_REQUEST_BYTES = 128
"""A credential has 64 bytes."""

REMOVED = "this account was removed by a decision: use the key that replaces it, or ask the members"
NOT_A_MEMBER = "this account is not a member: ask a member to run `bflnode decision draft --add-member`"


class PeerAccess:
    """Decides which peers are served, by the latest state.

    Args:
        chain: has the state.
        network: closes connections.
        peers: the greeted peers.
        is_private: whether the network has a pre-shared key. An open network serves every peer.
        credential: this node's admission credential, if any.
        is_invited: whether this node joins by invitation, which implies a network that serves only members.

    Attributes:
        files: decides which files a served peer gets, also in an open network.
    """

    def __init__(
        self,
        chain: Chain,
        network: Network,
        peers: Peers,
        *,
        is_private: bool,
        credential: Signature | None,
        is_invited: bool = False,
    ) -> None:
        self.files = FileGuard(chain, network, peers)
        self._chain = chain
        self._network = network
        self._peers = peers
        self._is_private = is_private
        self._credential = credential
        self._is_invited = is_invited
        self._presented: dict[PeerId, Signature | None] = {}
        self._verdicts: dict[PeerId, tuple[tuple[int, AccountId], bool]] = {}

    def is_served(self, peer: PeerId) -> bool:
        """Whether a peer may receive anything. Called for every message, so it is computed once per block."""
        if not self._is_private:
            return True
        known, chain = self._peers.get(peer), self._chain
        if self._is_invited and not is_members_only(chain.tree):  # it has yet to sync the end of admission
            return known is not None and ACCOUNTS.get(chain.tree, known.account) is not None
        if known is None:
            return not is_members_only(chain.tree)
        basis = (chain.tip_commit.height, known.account)
        if peer not in self._verdicts or self._verdicts[peer][0] != basis:
            self._verdicts[peer] = basis, is_served(chain.genesis, chain.tree, known.account, self._presented.get(peer))
        return self._verdicts[peer][1]

    def require_served(self, peer: PeerId) -> None:
        """Raise `Rejection` if a peer is not served."""
        if not self.is_served(peer):
            raise Rejection(Reason.BARRED, fault=NOT_A_MEMBER)

    def refusal(self, account: AccountId) -> str | None:
        """The reason why an account cannot even be a peer, if any."""
        return REMOVED if self._is_private and is_removed(self._chain.tree, account) else None

    def answer(self, sender: PeerId, data: bytes) -> bytes:
        """Take a newcomer's credential; raises `Rejection` if the newcomer is still not served."""
        self._presented[sender] = MembershipRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES).credential
        self._verdicts.pop(sender, None)
        self.require_served(sender)
        return b""

    async def introduce(self, peer: PeerId) -> None:
        """Present this node's credential to a new peer, unless the node knows that its account exists."""
        if self._is_invited:
            return
        if self._is_private and ACCOUNTS.get(self._chain.tree, self._peers.own_account) is None:
            await present_credential(self._network, self._peers, peer, self._credential)

    def forget(self, peer: PeerId) -> None:
        """A peer has disconnected."""
        self._presented.pop(peer, None)
        self._verdicts.pop(peer, None)

    async def run(self) -> None:
        """After each block, disconnect removed members, and drop the refusals that this node's admission has ended."""
        async with trio.open_nursery() as nursery:
            while self._is_private:
                for peer in self._peers.all():
                    if reason := self.refusal(peer.account):
                        nursery.start_soon(self._network.disconnect, peer.id, reason)
                if ACCOUNTS.get(self._chain.tree, self._peers.own_account) is not None:
                    for refusal in self._peers.refusals():
                        if NOT_A_MEMBER in refusal.reason:
                            self._peers.note_refusal(refusal.peer, None)
                await self._chain.changed.wait()


async def present_credential(network: Network, peers: Peers, peer: PeerId, credential: Signature | None) -> None:
    """Ask a peer to serve this node, and record a refusal for the operator."""
    request = MembershipRequest(credential).to_bytes()
    try:
        await network.request(peer, MEMBERSHIP, request, timeout_s=HELLO_TIMEOUT_S, max_response_bytes=0)
    except RemoteRefusal as refusal:
        if refusal.reason.startswith(Reason.BARRED):
            peers.note_refusal(peer, refusal.reason)
    except TransportError as error:
        _log.debug("%s did not take the credential: %s", peer, error)
