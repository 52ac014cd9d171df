"""A node that is no validator follows the chain by final blocks, which it verifies and executes.

    follower --FOLLOW: no votes--> every peer          follower <--final blocks-- its two sources (`sources`)
    follower --FOLLOW, as a probe--> one peer in turn  follower <--height, validators' addresses--

It connects to all validators, which download its updates, and to other nodes only if it reaches too few validators.
It goes back to receiving votes and gossip while it relays them to a peer. The serving side is in `block_feed`.
"""

import logging
import random
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import trio

from bflnode.consensus.chain.quorum import exceeds_third
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import current_validators
from bflnode.node.bft.driver import ConsensusDriver
from bflnode.node.chain.live import Chain
from bflnode.node.p2p.address_book import MAX_HEARSAY, MAX_PROVEN
from bflnode.node.p2p.messages import (
    FOLLOW,
    MAX_FINAL_BLOCK_BYTES,
    MAX_FOLLOW_BYTES,
    MAX_LISTED_ACCOUNTS,
    MAX_PUSH_BYTES,
    FinalBlock,
    FollowRequest,
    FollowResponse,
    PushedBlock,
)
from bflnode.node.p2p.network import Network, PeerId, TransportError
from bflnode.node.p2p.peers import Peers
from bflnode.node.p2p.protection.peer_slots import PeerPriority
from bflnode.node.p2p.relays import Relays

from .block_feed import BlockFeed
from .block_sync import BlockSync
from .sources import SOURCES, Sources, Timing

_log = logging.getLogger(__name__)

TIMING = Timing()

REVIEW_S = 0.5
"""Interval of reviewing the sources, besides when a peer comes or leaves."""

REQUEST_TIMEOUT_S = 10.0
RETRY_S = 5.0
"""Pause for a peer that refused or did not respond."""

MAX_BLOCKS_AHEAD = 8
"""Heights after the last block for which pushed blocks are kept. A node that is further behind uses block sync."""

MAX_DETOURS = 4
"""Members without a vote that a follower connects to while it reaches too few validators."""


@dataclass(frozen=True, slots=True)
class _Terms:
    """What this node wants from a peer. The defaults hold until it has asked."""

    wants_votes: bool = True
    wants_blocks: bool = False


@dataclass(slots=True)
class _Link:
    """This node's requests to one peer. `terms` is None if a request has failed, and may or may not have arrived."""

    terms: _Terms | None = field(default_factory=_Terms)
    is_busy: bool = False
    paused_until_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowerParts:
    """The parts of a node that its follower uses.

    Attributes:
        awaited_sites: the sites that hold up one of the node's tasks.
    """

    chain: Chain
    network: Network
    peers: Peers
    consensus: ConsensusDriver
    block_sync: BlockSync
    feed: BlockFeed
    relays: Relays
    awaited_sites: Callable[[], Iterable[AccountId]]


class Follower:
    """Follows the chain while this node is no validator. A validator only asks for other validators' addresses."""

    def __init__(self, parts: FollowerParts) -> None:
        self._parts = parts
        self._chain = parts.chain
        self._peers = parts.peers
        self._sources = Sources[PeerId](random.Random(), TIMING, trio.current_time())
        self._links: dict[PeerId, _Link] = {}
        self._pushed: dict[int, dict[PeerId, bytes]] = {}
        self._arrived = trio.Event()
        self._woken = trio.Event()
        self._missing: frozenset[AccountId] = frozenset()
        self._is_validator = self._validates()
        self._probed_height = -1
        self._report = FollowResponse(0, 0, (), (), ())
        self._absent: deque[frozenset[AccountId]] = deque(maxlen=SOURCES)

    @property
    def is_following(self) -> bool:
        """Whether this node does without votes and gossip."""
        if self._validates():
            return False
        return not any(map(self._relays_votes_to, self._parts.relays.subscribers()))

    def _relays_votes_to(self, subscriber: PeerId) -> bool:
        """Whether a subscriber needs votes that may come through this node. None do from a validator that is down."""
        if self._parts.feed.is_follower(subscriber):
            return False
        validators, wanted = current_validators(self._chain.tree), self._parts.relays.unreachable_from(subscriber)
        return any(account in wanted or account not in validators for account in self._peers.accounts().values())

    @property
    def sources(self) -> tuple[PeerId, ...]:
        """The peers that push final blocks to this node."""
        return tuple(peer for peer, link in self._links.items() if link.terms and link.terms.wants_blocks)

    @property
    def consensus_report(self) -> tuple[int, frozenset[AccountId]]:
        """The round of the next block and the validators that have voted on it, as peers have reported."""
        is_current = self._report.height == self._chain.height
        return (self._report.round, frozenset(self._report.voters)) if is_current else (0, frozenset())

    @property
    def absent_sites(self) -> frozenset[AccountId]:
        """The awaited sites to which the validators that were probed last have no connection."""
        return frozenset.intersection(*self._absent) if self._absent else frozenset()

    def consensus_peers(self) -> dict[PeerId, AccountId]:
        """The peers to which this node sends consensus and status messages unasked, with their accounts."""
        return {} if self.is_following else self._parts.feed.consensus_peers()

    def transaction_peers(self) -> tuple[PeerId, ...]:
        """The peers that are pushed a transaction which has missed its leaders: all validators, and the sources."""
        if self._validates():
            return ()
        validators = current_validators(self._chain.tree)
        voting = (peer for peer, account in self._peers.accounts().items() if account in validators)
        return tuple(dict.fromkeys((*voting, *self.sources)))

    def wants_peers(self) -> bool:
        """Whether to dial nodes that are not known to be validators.

        Validators with more than a third of the stake include an honest one, which serves blocks and addresses.
        """
        if self._validates():
            return True
        validators, accounts = current_validators(self._chain.tree), self._peers.accounts()
        connected = {account for account in accounts.values() if account in validators}
        has_honest = exceeds_third(validators.weight_of(connected), validators.total)
        if has_honest and len(connected) >= min(SOURCES, len(validators)):
            return False
        others = [peer for peer, account in accounts.items() if account not in validators]
        return sum(self._peers.priority_of(peer) >= PeerPriority.MEMBER for peer in others) < MAX_DETOURS

    def _validates(self) -> bool:
        return self._peers.own_account in current_validators(self._chain.tree)

    def greeted(self) -> None:
        """A peer has come."""
        self._woken.set()

    def forget(self, peer: PeerId) -> None:
        """Subscriptions end with the connection."""
        self._links.pop(peer, None)
        self._woken.set()

    def take_block(self, sender: PeerId, data: bytes) -> None:
        """Queue a source's block. Only the first copy is decoded.

        Raises:
            Rejection: the message is malformed.
        """
        if sender not in self._sources.current:
            return
        pushed = PushedBlock.from_bytes(data, max_bytes=MAX_PUSH_BYTES)
        self._sources.delivered(sender, pushed.height)
        ahead = pushed.height - self._chain.height
        if 0 < ahead <= MAX_BLOCKS_AHEAD:
            copies = self._pushed.setdefault(pushed.height, {})
            if len(copies) < SOURCES:
                copies[sender] = pushed.final
            self._arrived.set()
        if pushed.height not in self._pushed or self._chain.height + 1 not in self._pushed:
            self._parts.block_sync.notice(sender, pushed.height)

    async def run(self) -> None:
        """Follow until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._append_blocks)
            nursery.start_soon(self._wake_at_blocks)
            while True:
                self._woken = trio.Event()
                await self._parts.network.set_gossip(is_enabled=not self.is_following)
                self._review(nursery)
                with trio.move_on_after(REVIEW_S):
                    await self._woken.wait()

    async def _wake_at_blocks(self) -> None:
        """Block sync may have filled a gap before the queued blocks."""
        while True:
            await self._chain.changed.wait()
            self._arrived.set()

    async def _append_blocks(self) -> None:
        while True:
            self._arrived, height = trio.Event(), self._chain.height + 1
            self._pushed = {known: copies for known, copies in self._pushed.items() if known >= height and copies}
            if height not in self._pushed:
                await self._arrived.wait()
                continue
            sender, encoded = next(iter(self._pushed[height].items()))
            await self._append(sender, height, encoded)
            del self._pushed[height][sender]
            for other in self._pushed[height] if self._chain.height >= height else ():
                self._peers.note_height(other, height)

    async def _append(self, sender: PeerId, height: int, encoded: bytes) -> None:
        block_sync = self._parts.block_sync
        try:
            final = FinalBlock.from_bytes(encoded, max_bytes=MAX_FINAL_BLOCK_BYTES)
            if final.block.height != height:
                raise Rejection(Reason.WRONG_HEIGHT, height=final.block.height, expected=height)
            if block_sync.weak_subjectivity.may_follow(final):
                await self._parts.consensus.adopt(final, is_fresh=True)
        except Rejection as rejection:
            self._parts.network.punish(sender, f"a final block: {rejection}")
            self._sources.fail(sender, trio.current_time())
            self._woken.set()
        else:
            block_sync.notice(sender, height)

    def _review(self, nursery: trio.Nursery) -> None:
        """Bring each peer's subscription up to date, and probe one peer if it is time."""
        now_s, height, accounts = trio.current_time(), self._chain.height, self._peers.accounts()
        validators, is_validator = current_validators(self._chain.tree), self._validates()
        if is_validator and not self._is_validator:  # sites that it does not dial may be unable to reach it
            for address in self._peers.discovery.book.sample(MAX_PROVEN + MAX_HEARSAY):
                self._peers.discovery.suggest(address)
        self._is_validator = is_validator
        missing = frozenset(validators.accounts).difference(accounts.values(), (self._peers.own_account,))
        if missing - self._missing and not is_validator:
            self._sources.probe_soon()
        self._missing = missing
        self._links = {peer: self._links.get(peer) or _Link() for peer in accounts}
        ranks = {
            peer: 2 if accounts[peer] in validators else int(self._peers.priority_of(peer) >= PeerPriority.MEMBER)
            for peer, link in self._links.items()
            if link.paused_until_s <= now_s
        }
        sources = self._sources.choose({} if is_validator else ranks, height, now_s)
        probed = None
        if missing or not is_validator:
            is_due = self._parts.consensus.machine.is_awake and not is_validator
            probed = self._sources.probe(ranks, height, now_s, is_block_due=is_due)
        wants_votes = not self.is_following
        for peer in ranks:
            link, terms = self._links[peer], _Terms(wants_votes, peer in sources)
            if not link.is_busy and (peer == probed or terms != link.terms):
                link.is_busy = True
                nursery.start_soon(self._ask, peer, link, terms, peer == probed)

    async def _ask(self, peer: PeerId, link: _Link, terms: _Terms, is_probe: bool) -> None:
        height, missing = self._chain.height, self._missing
        is_stalled = is_probe and height == self._probed_height and not self._is_validator
        self._probed_height = height if is_probe else self._probed_height
        sites = frozenset(self._parts.awaited_sites()) - {self._peers.own_account} if is_stalled else frozenset()
        accounts = (*sorted(missing), *sorted(sites - missing))[:MAX_LISTED_ACCOUNTS]
        response = await self._request(
            peer, link, FollowRequest(height, terms.wants_votes, terms.wants_blocks, accounts)
        )
        if response is None:
            return
        if terms.wants_blocks and link.terms != terms:
            self._sources.delivered(peer, max(height, response.height))
        link.terms = terms
        self._parts.block_sync.notice(peer, response.height)
        if self._peers.accounts().get(peer) in current_validators(self._chain.tree).accounts:
            if is_probe:
                self._absent.append(sites.intersection(accounts).difference(response.connected))
            self._note_report(response)
        elif not self.consensus_report[1]:
            self._note_report(response)
        async with trio.open_nursery() as dials:
            for address in response.addresses[: len(missing)]:
                dials.start_soon(self._dial, address)

    def _note_report(self, response: FollowResponse) -> None:
        """Reports of one height add up: a validator that is cut off knows few votes."""
        if response.height == self._chain.height:
            round_, voters = self.consensus_report
            known = tuple(
                sorted(voters.union(response.voters).intersection(current_validators(self._chain.tree).accounts))
            )
            self._report = FollowResponse(response.height, max(round_, response.round), known, (), ())

    async def _request(self, peer: PeerId, link: _Link, request: FollowRequest) -> FollowResponse | None:
        network = self._parts.network
        try:
            data = await network.request(
                peer, FOLLOW, request.to_bytes(), timeout_s=REQUEST_TIMEOUT_S, max_response_bytes=MAX_FOLLOW_BYTES
            )
            return FollowResponse.from_bytes(data, max_bytes=MAX_FOLLOW_BYTES)
        except (TransportError, Rejection) as error:
            _log.debug("%s does not serve followers: %s", peer, error)
            link.terms, link.paused_until_s = None, trio.current_time() + RETRY_S
            self._sources.fail(peer, trio.current_time())
            self._woken.set()
            return None
        finally:
            link.is_busy = False

    async def _dial(self, address: str) -> None:
        try:
            await self._parts.network.dial(address)
        except TransportError as error:
            _log.debug("a validator is not reachable: %s", error)
