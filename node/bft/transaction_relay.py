"""Brings waiting transactions to whoever makes the next blocks.

A transaction goes straight to the next leaders over open streams, which costs a twentieth of gossip. What no block has
taken after three seconds is gossiped, many in one message, since a leader may be dead or not connected. One too large
for gossip (an AGGREGATE of many clients) is pushed to all peers instead, and by them to theirs. One of `OFFERED_KINDS`
goes neither way: the next leaders are asked to take it. Followers take no part in gossip: they push what has missed its
leaders to all validators.

Duties come first in every message, and a congested peer is pushed nothing else.
"""

import logging
from collections.abc import Iterable, Mapping
from typing import Protocol

import trio

from bflnode.consensus.chain.transaction import MAX_TRANSACTION_BYTES, OFFERED_KINDS, Transaction
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, ChainId, TransactionId
from bflnode.node.p2p.messages import (
    MAX_BATCH,
    MAX_GOSSIP_BYTES,
    MAX_PUSH_BYTES,
    TRANSACTIONS,
    UPGRADES,
    Batch,
    transactions_topic,
)
from bflnode.node.p2p.network import Network, PeerId, TransportError
from bflnode.node.p2p.peers import Peers
from bflnode.node.p2p.relays import Relays
from bflnode.node.p2p.transport.rate_limits import Rate, RateLimits
from bflnode.storage.failpoints import Operation, after, before

from .driver import ConsensusDriver
from .mempool import Lane, Mempool, NoRoomError, by_priority

_log = logging.getLogger(__name__)

BATCH_OVERHEAD_BYTES = 16
"""What a batch adds to its transactions."""

LEADERS = 3
"""Leaders of this and the next rounds that get a transaction at once: one dead leader then costs no relay."""

REFUSED = "refused transactions"
REFUSED_RATE = Rate(per_s=8, burst=2 * MAX_BATCH, drops=True)
"""Transactions of one peer that may turn out to be invalid here: signing costs nothing, checking does. A correct node
sends what a block has just overtaken: a few in the time of a block, two batches where they come from a standstill."""

STALE_S = 3.0
STALE_TURNS = 2
"""A transaction that waits this long, and as long as so many leaders may take to propose, has missed its leader."""


OFFER_TIMEOUT_S = 5.0
"""How long a leader may take to look at what it is offered."""


class FollowerRoutes(Protocol):
    """Where transactions go in a network with followers."""

    @property
    def is_following(self) -> bool:
        """Whether this node does without gossip."""

    def consensus_peers(self) -> Mapping[PeerId, AccountId]:
        """The peers that take part in gossip with this node."""

    def transaction_peers(self) -> tuple[PeerId, ...]:
        """The peers that are pushed every transaction which has missed its leaders."""


class TransactionRelay:
    """Takes transactions in, from the own node and from peers, and sends the own ones on.

    Args:
        chain_id: of the chain.
        network: what sends.
        peers: whom it knows.
        mempool: where transactions wait.
        consensus: knows who leads.
        turn_s: how long a leader may take to propose.
        relays: reach the leaders that are not connected; by default there are none.
        routes: by default, neither this node nor a peer is a follower.
    """

    def __init__(
        self,
        chain_id: ChainId,
        network: Network,
        peers: Peers,
        mempool: Mempool,
        consensus: ConsensusDriver,
        turn_s: float = 0.0,
        relays: Relays | None = None,
        *,
        routes: FollowerRoutes | None = None,
    ) -> None:
        self._routes = routes
        self._chain_id = chain_id
        self._network = network
        self._peers = peers
        self._relays = relays or Relays(network, peers, tuple, lambda _account: False)
        self._mempool = mempool
        self._consensus = consensus
        self._stale_s = max(STALE_S, STALE_TURNS * turn_s)
        self._refusals = RateLimits({REFUSED: REFUSED_RATE}, trio.current_time)
        self._sent_to: dict[TransactionId, set[AccountId]] = {}

    def submit(self, transaction: Transaction) -> None:
        """Take a transaction of this node's own, or of its RPC, and send it to the next leaders.

        Raises:
            Rejection: it can never be valid, or the mempool is full.
        """
        self.accept(transaction)
        if transaction.kind in OFFERED_KINDS:
            return
        leaders = self._consensus.leader_accounts(LEADERS)
        if len(self._sent_to) > 2 * len(self._mempool):  # pruning then takes constant time per transaction
            self._sent_to = {sent: known for sent, known in self._sent_to.items() if sent in self._mempool}
        self._sent_to[transaction.id] = set(leaders)
        before(Operation.TRANSACTION_SEND)
        push_transactions(self._network, self._relays.next_hops(leaders), (transaction,))
        after(Operation.TRANSACTION_SEND)

    def follow_leader(self, leader: AccountId) -> None:
        """After a block, send the next proposer those of this node's waiting transactions that it has not been sent.

        Under a packing queue it may be none of the previous height's leaders, and would sleep until a time-out.
        """
        unsent = {sent for sent, leaders in self._sent_to.items() if leader not in leaders}
        batch = _fitting(transaction for transaction in self._mempool.ready() if transaction.id in unsent)
        for transaction in batch:
            self._sent_to[transaction.id].add(leader)
        if batch:
            push_transactions(self._network, self._relays.next_hops((leader,)), batch)

    def introduce(self, peer: PeerId) -> None:
        """Send what waits here to a new peer that leads soon."""
        known = self._peers.get(peer)
        if known is not None and known.account in self._consensus.leader_accounts(LEADERS):
            push_transactions(self._network, (peer,), _fitting(filter(_is_passed_on, self._mempool.candidates())))

    def accept(self, transaction: Transaction) -> None:
        """Take a transaction into the mempool.

        Raises:
            Rejection: a bad signature, it can never be valid, or the mempool is full.
        """
        if self._mempool.add(transaction):
            self._consensus.poke()

    def is_taken(self, account: AccountId, nonce: int) -> bool:
        """Whether a valid transaction with this nonce of an account waits here."""
        return any(
            (entry.sender, entry.nonce, entry.has_nonce) == (account, nonce, True) and not self._mempool.obstacle(entry)
            for entry in self._mempool.candidates()
        )

    def receive(self, data: bytes, sender: PeerId, *, is_gossip: bool = False) -> bool:
        """Take a batch from a peer. Some transactions that a block has overtaken are no fault of the peer.

        Returns:
            Whether the batch may be passed on: all of it was checked and waits here, or this node would answer for what
            it has not looked at. What waits here of another batch goes out with what is stale.

        Raises:
            Rejection: malformed bytes, a bad signature, one of `OFFERED_KINDS`, or more invalid ones than a correct
                node passes on.
        """
        transactions = Batch.from_bytes(data, max_bytes=MAX_PUSH_BYTES).transactions
        for transaction in transactions:
            if transaction.kind in OFFERED_KINDS:
                raise Rejection(Reason.UNSUPPORTED, kind=transaction.kind.name, fault="it is never pushed or gossiped")
            if self._mempool.was_included(transaction.id):
                continue
            try:
                self.accept(transaction)
            except NoRoomError as rejection:
                _log.debug("no room for %s of %s: %s", transaction.kind.name, transaction.sender.hex()[:12], rejection)
            except Rejection as rejection:
                _log.debug("refused %s of %s: %s", transaction.kind.name, transaction.sender.hex()[:12], rejection)
                if rejection.reason is Reason.BAD_SIGNATURE:
                    raise
                if self._refusals.delay_s(sender, REFUSED) is None:
                    if self._consensus.is_outdated:  # what is invalid here may be valid where the peer is
                        break
                    raise
        is_whole = bool(transactions) and all(map(self._mempool.holds, transactions))
        if is_gossip and is_whole:
            self._mempool.note_gossiped(transactions)  # others get it with this message
        return is_whole

    def take_offer(self, data: bytes) -> bytes:
        """Take a transaction that a peer offers because this node leads soon.

        Raises:
            Rejection: it is none of `OFFERED_KINDS`, or as `accept`.
        """
        transaction = Transaction.from_bytes(data, max_bytes=MAX_TRANSACTION_BYTES)
        if transaction.kind not in OFFERED_KINDS:
            raise Rejection(Reason.UNSUPPORTED, kind=transaction.kind.name, fault="it is pushed or gossiped")
        self.accept(transaction)
        return b""

    def pending(self) -> bytes:
        """What waits here, for a peer that asks: as much as fits in one message."""
        return Batch(_fitting(filter(_is_passed_on, self._mempool.candidates()))).to_bytes()

    async def run(self) -> None:
        """Pass on what waits too long, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._offer)
            await self._pass_on()

    async def _offer(self) -> None:
        """Ask the next leaders to take what isn't passed on otherwise; those that don't know the request say so."""
        while True:
            await trio.sleep(self._stale_s / 2)
            async with trio.open_nursery() as nursery:
                for transaction in self._mempool.offered():
                    for peer in self._relays.next_hops(self._consensus.leader_accounts(LEADERS)):
                        nursery.start_soon(self._offer_to, peer, transaction)

    async def _offer_to(self, peer: PeerId, transaction: Transaction) -> None:
        try:
            await self._network.request(
                peer, UPGRADES, transaction.encoded, timeout_s=OFFER_TIMEOUT_S, max_response_bytes=0
            )
        except TransportError as error:
            _log.debug("%s rejected %s: %s", peer, transaction.kind.name, error)

    async def _pass_on(self) -> None:
        while True:
            await trio.sleep(self._stale_s / 2)
            if not self._consensus.quorum_wait.is_over:
                continue  # no leader has missed anything yet, and who connects asks for what waits
            stale = tuple(filter(_is_passed_on, self._mempool.stale(self._stale_s)))
            large = tuple(transaction for transaction in stale if not _fitting((transaction,)))
            small = _fitting(transaction for transaction in stale if transaction not in large)
            self._mempool.note_gossiped((*large, *small))
            if stale:
                await self._spread(large, small)

    async def _spread(self, large: tuple[Transaction, ...], small: tuple[Transaction, ...]) -> None:
        routes = self._routes
        direct = routes.transaction_peers() if routes else ()
        gossiping = routes.consensus_peers() if routes else self._peers.ids()
        for transaction in large:
            push_transactions(self._network, dict.fromkeys((*direct, *gossiping)), (transaction,))
        push_transactions(self._network, direct, small)
        if routes is None or not routes.is_following:
            for data in _lane_messages(small).values():
                await self._network.publish(transactions_topic(self._chain_id), data)


def push_transactions(network: Network, peers: Iterable[PeerId], transactions: tuple[Transaction, ...]) -> None:
    """Push a batch, but only its duties to a congested peer. The others are gossiped if no block takes them."""
    messages = _lane_messages(transactions)
    for peer in peers:
        for lane, data in messages.items():
            if lane is Lane.DUTIES or not network.is_congested(peer, TRANSACTIONS):
                network.push(peer, TRANSACTIONS, data)


def _lane_messages(transactions: tuple[Transaction, ...]) -> dict[Lane, bytes]:
    """A message for each lane in a batch, duties first: a peer does not pass on gossip that it has no room for."""
    batches = {lane: tuple(one for one in transactions if Lane.of(one) is lane) for lane in Lane}
    return {lane: Batch(batch).to_bytes() for lane, batch in batches.items() if batch}


def _is_passed_on(transaction: Transaction) -> bool:
    return transaction.kind not in OFFERED_KINDS


def _fitting(transactions: Iterable[Transaction]) -> tuple[Transaction, ...]:
    """The transactions that fit in one message, by priority; what doesn't is passed over."""
    chosen: list[Transaction] = []
    size_bytes = BATCH_OVERHEAD_BYTES
    for transaction in by_priority(transactions):
        if len(chosen) == MAX_BATCH:
            break
        if size_bytes + len(transaction.encoded) <= MAX_GOSSIP_BYTES:
            size_bytes += len(transaction.encoded)
            chosen.append(transaction)
    return tuple(chosen)
