"""The callbacks that connect `bft.driver` to the rest of the node."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from bflnode.consensus.chain.block import Block, BlockCommit, ProposalMessage, Vote
from bflnode.consensus.chain.transaction import Evidence
from bflnode.consensus.codec.types import AccountId
from bflnode.node.p2p.network import PeerId


@dataclass(frozen=True, slots=True)
class DriverCallbacks:
    """The consensus driver's access to the network and the clock, and the receivers of its results.

    Attributes:
        push: sends bytes under a protocol to one peer.
        peers: the peers that have completed the handshake, with the account of each.
        punish: records a peer's protocol violation, with the reason.
        is_banned: whether a peer is banned, in which case its queued messages are ignored.
        decided: called with each block and its commit. After a run of old blocks, the chain already has all of them.
        accuse: called with the evidence that a validator signed two different messages for one slot.
        now_ms: wall clock, milliseconds since the epoch.
        verified: called with each new, correctly signed proposal or vote of a near round, and the peer that sent it.
    """

    push: Callable[[PeerId, str, bytes], bool]
    peers: Callable[[], Mapping[PeerId, AccountId]]
    punish: Callable[[PeerId, str], None]
    is_banned: Callable[[PeerId], bool]
    decided: Callable[[Block, BlockCommit], None]
    accuse: Callable[[Evidence], None]
    now_ms: Callable[[], int]
    verified: Callable[[ProposalMessage | Vote, PeerId], None] = lambda _message, _sender: None
