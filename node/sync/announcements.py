"""Saying that a block is final, and hearing it from others: by gossip with its proof, and by a word to each peer.

How a node that lacks blocks gets them is `block_sync`'s business.
"""

import contextlib
from collections.abc import Callable, Iterable

import trio

from bflnode.consensus.chain.block import Block, BlockCommit, verify_body
from bflnode.consensus.chain.finality import verify_final
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.types import AccountId, ChainId
from bflnode.consensus.state.tables import current_validators, previous_validators
from bflnode.consensus.tendermint.messages import ConsensusStatus, Step
from bflnode.node.bft.driver import ConsensusDriver, FinalBlockReceived
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.messages import MAX_GOSSIP_BYTES, STATUS, FinalBlock, blocks_topic
from bflnode.node.p2p.network import Network, PeerId
from bflnode.node.p2p.peers import Peers

from .block_sync import BlockSync

MAX_FINALS = 8
"""Final blocks that wait to be gossiped: later ones make them superfluous."""

TELL_PAUSE_S = 1.0
"""How often a node that catches up says how far it is: each time costs as much as a block."""


class FinalBlocks:
    """What one node says and hears of final blocks. `audience` gives the peers that are told; by default all."""

    def __init__(
        self,
        account: AccountId,
        chain: Chain,
        network: Network,
        peers: Peers,
        consensus: ConsensusDriver,
        block_sync: BlockSync,
        audience: Callable[[], Iterable[PeerId]] | None = None,
    ) -> None:
        self._audience = audience or peers.ids
        self._account = account
        self._chain = chain
        self._network = network
        self._peers = peers
        self._consensus = consensus
        self._block_sync = block_sync
        self._told_s = float("-inf")
        self._last_gossiped = 0
        self._gossip, self._to_gossip = trio.open_memory_channel[bytes](MAX_FINALS)

    async def run(self) -> None:
        """Gossip what is announced until cancelled."""
        async for data in self._to_gossip:
            await self._network.publish(blocks_topic(self._chain.genesis.chain_id), data)

    def announce(self, block: Block, commit: BlockCommit) -> None:
        """Say that a block is final here; its proposer gossips it where not every validator is connected to it."""
        accounts = {peer.account for peer in self._peers.all()} | {self._account}
        validators = current_validators(self._chain.tree)
        if block.header.proposer == self._account and any(account not in accounts for account in validators.accounts):
            data = FinalBlock(block, commit).to_bytes()
            if len(data) <= MAX_GOSSIP_BYTES:
                with contextlib.suppress(trio.WouldBlock):  # gossip is best effort: peers also ask
                    self._gossip.send_nowait(data)
        if self._account not in validators:
            self._tell_peers()

    def _tell_peers(self) -> None:
        """Say how far this node is: a peer may be connected to no validator, and gets no votes.

        While this node is behind, now and then: nobody waits for blocks that others had long before.
        """
        now_s = trio.current_time()
        if self._block_sync.knows_of_more and now_s < self._told_s + TELL_PAUSE_S:
            return
        self._told_s = now_s
        status = ConsensusStatus(self._chain.height + 1, 0, Step.PROPOSE, ()).to_bytes()
        for peer in self._audience():
            self._network.push(peer, STATUS, status)

    def hear(self, final: FinalBlock) -> bool:
        """Take a gossiped block; whether it is to be passed on.

        Raises:
            Rejection: it isn't final.
        """
        is_next = final.block.height == self._chain.height + 1
        if not (is_next or final.block.id == self._chain.tip_commit.block_id):
            return False  # old, or ahead of what this node can check: peers ask for what they lack
        if final.block.height <= self._last_gossiped:
            return False
        voters = current_validators(self._chain.tree) if is_next else previous_validators(self._chain.tree)
        check_commit(self._chain.genesis.chain_id, voters, final)
        if is_next and not self._block_sync.weak_subjectivity.may_follow(final):
            return False
        self._last_gossiped = final.block.height
        # Votes may have been quicker: what this node has by now, its peers may still lack.
        return self._consensus.deliver(FinalBlockReceived(final, trio.Event())) if is_next else True


def check_commit(chain_id: ChainId, voters: ValidatorSet, final: FinalBlock) -> None:
    """Check that more than two thirds of the stake of its height have signed a gossiped block.

    Raises:
        Rejection: they haven't, or have signed the header of another body.
    """
    verify_body(final.block)
    verify_final(chain_id, voters, final.block.header, final.commit)
