"""Serves followers: they get final blocks instead of proposals, votes and status messages.

A peer is a follower from its FOLLOW request on, unless it is a validator. The follower's side is in `following`.
"""

from collections.abc import Callable

from bflnode.consensus.chain.block import Block, BlockCommit
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import current_validators, previous_validators
from bflnode.consensus.tendermint.machine import Machine
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import (
    FINALS,
    MAX_ADDRESSES,
    MAX_FOLLOW_BYTES,
    FinalBlock,
    FollowRequest,
    FollowResponse,
    PushedBlock,
)
from bflnode.node.p2p.network import Network, PeerId
from bflnode.node.p2p.peers import Peers


class BlockFeed:
    """The last FOLLOW request of each peer. `machine` gives the consensus state of the current height."""

    def __init__(self, chain: Chain, network: Network, peers: Peers, machine: Callable[[], Machine]) -> None:
        self._chain = chain
        self._network = network
        self._peers = peers
        self._machine = machine
        self._without_votes: set[PeerId] = set()
        self._subscribers: dict[PeerId, int] = {}

    def is_follower(self, peer: PeerId) -> bool:
        """Whether a peer wants no consensus messages. A validator gets them whatever it has asked for."""
        known = self._peers.get(peer) if peer in self._without_votes else None
        return known is not None and known.account not in current_validators(self._chain.tree)

    def consensus_peers(self) -> dict[PeerId, AccountId]:
        """The peers that are not followers, with their accounts."""
        accounts = self._peers.accounts()
        if not self._without_votes:
            return accounts
        validators = current_validators(self._chain.tree)
        return {peer: one for peer, one in accounts.items() if peer not in self._without_votes or one in validators}

    def answer(self, sender: PeerId, data: bytes, notice: Callable[[PeerId, int], None]) -> bytes:
        """Replace a greeted peer's subscription, and pass its height to `notice`.

        Raises:
            Rejection: the request is malformed.
        """
        request = FollowRequest.from_bytes(data, max_bytes=MAX_FOLLOW_BYTES)
        start = self._subscribers.get(sender, request.height)  # a later request must not cancel blocks that are owed
        self.forget(sender)
        if not request.wants_votes:
            self._without_votes.add(sender)
        if request.wants_blocks:
            self._subscribers[sender] = start
        notice(sender, request.height)
        peers = {peer.account: peer for peer in self._peers.all()}
        validators, machine = current_validators(self._chain.tree), self._machine()
        found = [peers[account] for account in request.accounts if account in peers]
        addresses = [peer.addresses[0] for peer in found if peer.account in validators and peer.addresses]
        is_current = request.height == self._chain.height == machine.height - 1
        return FollowResponse(
            height=self._chain.height,
            round=machine.round if is_current else 0,
            voters=tuple(sorted(machine.voices)) if is_current else (),
            connected=tuple(peer.account for peer in found),
            addresses=tuple(addresses[:MAX_ADDRESSES]),
        ).to_bytes()

    def publish(self, block: Block, commit: BlockCommit) -> None:
        """Push the block that has just become final to the subscribers that had no vote on it."""
        waiting = [peer for peer, height in self._subscribers.items() if height < block.height]
        if not waiting:
            return
        voters, accounts = previous_validators(self._chain.tree), self._peers.accounts()
        data = PushedBlock(block.height, FinalBlock(block, commit).to_bytes()).to_bytes()
        for peer in waiting:
            if peer in accounts and accounts[peer] not in voters:
                self._network.push(peer, FINALS, data)

    def forget(self, peer: PeerId) -> None:
        """Subscriptions end with the connection."""
        self._without_votes.discard(peer)
        self._subscribers.pop(peer, None)
