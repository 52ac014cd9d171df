"""Forwards proposals, votes and transactions for the peers that have subscribed in `p2p.relays`.

Only messages that this node has verified and found new are forwarded, so none circulates and no peer penalises it.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from bflnode.consensus.chain.block import Proposal, ProposalMessage, Vote, VoteKind
from bflnode.consensus.codec.types import AccountId, Signature
from bflnode.node.p2p.messages import MAX_PUSH_BYTES, PROPOSALS, VOTES, Batch
from bflnode.node.p2p.network import Network, PeerId
from bflnode.node.p2p.relays import Relays

from .mempool import Mempool
from .transaction_relay import push_transactions

MAX_REMEMBERED = 4096
"""Slots of forwarded messages: eight rounds of the largest validator set."""

MAX_PER_SLOT = 2
"""Messages per signer, height, round and kind: two prove equivocation. More would let a faulty validator use up this
node's rate limit at every subscriber."""


class Forwarder:
    """The work of a relay. `leaders` gives the validators that propose the next blocks.

    A subscriber that `is_follower` has its transactions forwarded, but gets no proposals or votes.
    """

    def __init__(
        self,
        network: Network,
        relays: Relays,
        mempool: Mempool,
        leaders: Callable[[], tuple[AccountId, ...]],
        is_follower: Callable[[PeerId], bool] = lambda _peer: False,
    ) -> None:
        self._is_follower = is_follower
        self._network = network
        self._relays = relays
        self._mempool = mempool
        self._leaders = leaders
        self._forwarded: dict[tuple[AccountId, int, int, VoteKind | None], set[Signature]] = {}

    def forward_message(self, message: ProposalMessage | Vote, sender: PeerId) -> None:
        """Push a verified proposal or vote to the subscribers of its signer, once."""
        signed: Vote | Proposal
        kind: VoteKind | None
        if isinstance(message, Vote):
            protocol, signer, signed, kind = VOTES, message.validator, message, message.kind
        else:
            protocol, signer, signed, kind = PROPOSALS, message.proposal.proposer, message.proposal, None
        subscribers = self._relays.subscribers_of(signer)
        receivers = [peer for peer in subscribers if peer != sender and not self._is_follower(peer)]
        if not receivers:
            return
        known = self._forwarded.setdefault((signer, signed.height, signed.round, kind), set())
        if signed.signature in known or len(known) >= MAX_PER_SLOT:
            return
        known.add(signed.signature)
        if len(self._forwarded) > MAX_REMEMBERED:
            del self._forwarded[next(iter(self._forwarded))]
        data = message.to_bytes()
        for peer in receivers:
            self._network.push(peer, protocol, data)

    @contextmanager
    def forwarding_batch(self, data: bytes, sender: PeerId) -> Iterator[None]:
        """Wrap the receipt of a batch: newly accepted transactions go on to the leaders that the sender cannot reach.

        Raises:
            Rejection: the batch is malformed.
        """
        unreachable = self._relays.unreachable_from(sender)
        leaders = [account for account in self._leaders() if account in unreachable] if unreachable else []
        batch = Batch.from_bytes(data, max_bytes=MAX_PUSH_BYTES).transactions if leaders else ()
        unknown = {transaction.id: transaction for transaction in batch if transaction.id not in self._mempool}
        yield
        if accepted := tuple(filter(self._mempool.holds, unknown.values())):
            peers = [peer for peer in self._relays.next_hops(leaders) if peer != sender]
            push_transactions(self._network, peers, accepted)
