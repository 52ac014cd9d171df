"""Who the connected peers are: the hello handshake, and which account, height and addresses a peer has.

A connection becomes a peer once both sides have said hello: same version, same chain, and an account that signed the
libp2p identity it speaks through. Whoever can't be a peer is told why, and this node notes why for its operator. Only
who has said hello is dialled again when it is gone; how peers are found is `discovery`'s business.
"""

import logging
import random
import re
from collections.abc import Callable
from dataclasses import dataclass, replace

import trio

from bflnode.consensus.chain.edition import FIRST_EDITION
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.keys import AccountKey, verify
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import Configuration
from bflnode.node.support.clock import now_ms

from .about import chain_fault, genesis_digests, oldest_protocol, version_fault
from .address_book import AddressBook
from .discovery import Discovery, DiscoverySettings
from .messages import (
    ABOUT,
    HELLO,
    MAX_ABOUT_BYTES,
    MAX_ADDRESSES,
    PROTOCOL_VERSION,
    About,
    AboutAnswer,
    AboutRequest,
    Hello,
    hello_payload,
)
from .network import Network, PeerId, RemoteRefusal, TransportError, UnsupportedProtocolError, parse_address
from .protection.peer_slots import PeerPriority
from .refusals import Refusal, Refusals, advice_on
from .transport.hosts import host_part

_log = logging.getLogger(__name__)

HELLO_TIMEOUT_S = 15.0
"""A node on a busy machine may take seconds to answer; one that takes longer is of no use."""

VERSION_TIMEOUT_S = 5.0
"""How long a peer may take to say its version: it waits for the answer to its hello meanwhile."""

FIRST_WORD_S = 1.0
"""How long who was dialled waits for the other side's hello, before it says its own: one hello tells both."""

EXPLAIN_S = 3.0
"""How long a connection that can't be a peer stays, so that the other side can find out why as well."""

MAX_KEPT = 256
"""Peers that are dialled again when they are gone, besides the configured ones; the one greeted first gives way."""

MAX_OWN_ADDRESSES = 4
"""Own addresses in a hello: one for each of a machine's networks."""

MAX_HELLO_BYTES = 16 * 1024
"""Thirty-two addresses of 256 bytes and the rest."""

RESERVED_FOR_VALIDATORS = 16
"""Connections taken when a node is full, for as long as a hello takes: strangers must not keep validators out."""

MAX_SPEAKERS = 1024
"""Peers known to have spoken for an account of the chain, the first one known gives way."""

CLOCK_WARNING_MS = 5_000
"""A clock this far from ours is worth a line in the log: deadlines are compared with header time."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A connected node that has said hello.

    Attributes:
        clock_offset_ms: its clock minus ours when it was asked last, give or take the time that took.
    """

    id: PeerId
    account: AccountId
    version: str
    height: int
    addresses: tuple[str, ...]
    clock_offset_ms: int = 0


@dataclass(frozen=True, slots=True)
class Measured:
    """A peer's clock minus ours, give or take an error: half the time that asking took."""

    clock_offset_ms: int
    error_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalPeerInfo:
    """This node's identity for the hello handshake, and its rules for accepting peers.

    Attributes:
        version: the software version.
        height: returns the chain's current height.
        edition: returns the current version of the consensus rules.
        is_validator: whether an account currently votes.
        has_account: whether an account is on the chain. Anybody can generate a key, but not an account.
        max_peers: the peer limit. Configured peers and validators may exceed it, and members displace unknown peers.
        external_host: the host that peers dial; empty for the machine's own addresses.
        refusal: the reason why an account cannot be a peer now, if any.
        max_followers: members without a vote that a validator accepts in addition to `max_peers`.
        external_port: the port that peers dial; 0 for the listening port.
    """

    key: AccountKey
    genesis: Genesis
    version: str
    height: Callable[[], int]
    edition: Callable[[], int] = lambda: FIRST_EDITION
    is_validator: Callable[[AccountId], bool]
    has_account: Callable[[AccountId], bool]
    max_peers: int
    external_host: str = ""
    refusal: Callable[[AccountId], str | None] = lambda _account: None
    max_followers: int = 0
    external_port: int = 0


class Peers:
    """The registry of greeted peers."""

    def __init__(self, network: Network, own: LocalPeerInfo, discovery: Callable[["Peers"], Discovery]) -> None:
        self._advertised: tuple[str, ...] | None = None
        self._network = network
        self._own = own
        self.own_account = own.key.account
        self._chain_id = own.genesis.chain_id
        self._genesis = genesis_digests(own.genesis)
        self._peers: dict[PeerId, Peer] = {}
        self._configured: set[PeerId] = set()
        self._speakers: dict[PeerId, AccountId] = {}
        self._kept: dict[PeerId, None] = {}
        self._accounts: dict[PeerId, AccountId] = {}
        self._greeted: dict[PeerId, trio.Event] = {}
        self._told: dict[PeerId, About] = {}
        self._refusals = Refusals(now_ms)
        self.discovery = discovery(self)
        self._configured = {parse_address(address)[1] for address in self.discovery.bootstrap}
        network.places.priority_of = self.priority_of
        network.places.followers = self._followers

    async def run(self) -> None:
        """Look for peers until cancelled."""
        await self.discovery.run()

    def keep(self, address: str) -> None:
        """Keep a connection to a configured peer.

        Raises:
            TransportError: the address is malformed.
        """
        self._configured.add(self.discovery.keep(address))

    @property
    def advertised(self) -> tuple[str, ...]:
        """Addresses of this node for others to dial: those that it has now, unless others were set."""
        if self._advertised is not None:
            return self._advertised
        addresses, external_host = self._network.addresses, self._own.external_host
        if self._own.external_port:
            addresses = tuple(re.sub(r"/tcp/\d+", f"/tcp/{self._own.external_port}", one) for one in addresses)
        if not external_host:
            return addresses
        return tuple(f"{host_part(external_host)}/tcp/{address.split('/tcp/')[1]}" for address in addresses[:1])

    @advertised.setter
    def advertised(self, addresses: tuple[str, ...]) -> None:
        self._advertised = addresses

    def all(self) -> tuple[Peer, ...]:
        """Greeted peers, in the order in which they came."""
        return tuple(self._peers.values())

    def ids(self) -> tuple[PeerId, ...]:
        """Their ids."""
        return tuple(self._peers)

    def accounts(self) -> dict[PeerId, AccountId]:
        """Their accounts, by id; asked for with each vote, so it is made anew only when peers come and go."""
        if self._accounts.keys() != self._peers.keys():
            self._accounts = {peer.id: peer.account for peer in self._peers.values()}
        return self._accounts

    def most_wanted_first(self) -> tuple[PeerId, ...]:
        """Their ids, strangers last: whoever makes many identities must not be asked before all others."""
        return tuple(sorted(self._peers, key=self.priority_of, reverse=True))

    def get(self, peer: PeerId) -> Peer | None:
        """A greeted peer."""
        return self._peers.get(peer)

    def priority_of(self, peer: PeerId) -> PeerPriority:
        """What a peer is to this node, connected or not; for an account only one speaks at a time."""
        if peer in self._configured:
            return PeerPriority.RESERVED
        account = self._speakers.get(peer)
        if account is not None and self._own.is_validator(account):
            return PeerPriority.RESERVED
        if account is not None and self._own.has_account(account):
            return PeerPriority.MEMBER
        return PeerPriority.STRANGER if peer in self._peers else PeerPriority.NEW

    @property
    def capacity(self) -> int:
        """`max_peers`, plus the followers that are connected in addition."""
        return self._own.max_peers + self._followers()

    def _followers(self, newcomer: AccountId | None = None) -> int:
        """How many connected members have a follower's place, with a newcomer if it would get one."""
        own = self._own
        if not own.max_followers or not own.is_validator(self.own_account):
            return 0
        members = {account for peer, account in self._speakers.items() if peer in self._peers}
        if newcomer is not None and own.has_account(newcomer):
            members.add(newcomer)
        return min(own.max_followers, sum(not own.is_validator(account) for account in members))

    def of_account(self, account: AccountId) -> Peer | None:
        """The peer that speaks for an account."""
        return next((peer for peer in self._peers.values() if peer.account == account), None)

    def id_of(self, account: AccountId) -> PeerId | None:
        """The id of the node that speaks for an account: a connected peer, or this node."""
        if account == self.own_account:
            return self._network.peer_id
        return peer.id if (peer := self.of_account(account)) else None

    def refusals(self) -> tuple[Refusal, ...]:
        """Why connections didn't become peers of late, the newest last."""
        return self._refusals.all()

    def note_refusal(self, peer: PeerId, reason: str | None) -> None:
        """Record why a connected peer refuses to serve this node; None once it does."""
        self._refusals.clear(peer)
        if reason is not None:
            self._refusals.note(peer, reason, by_us=False)

    def note_height(self, peer: PeerId, height: int) -> None:
        """Remember how far a peer says it is."""
        known = self._peers.get(peer)
        if known is not None and height > known.height:
            self._peers[peer] = replace(known, height=height)

    def disbelieve(self, peer: PeerId, height: int) -> None:
        """A peer has no more blocks than up to a height, whatever it said; its next word counts again."""
        known = self._peers.get(peer)
        if known is not None:
            self._peers[peer] = replace(known, height=min(height, known.height))

    def forget(self, peer: PeerId) -> None:
        """A peer is gone."""
        self._told.pop(peer, None)
        if self._peers.pop(peer, None) is not None:
            _log.info("peer %s left", peer)

    async def greet(self, peer: PeerId) -> bool:
        """Say hello to a new connection and read the answer; disconnect what doesn't belong here.

        Returns:
            Whether the connection is a peer now.
        """
        if self._network.dialled_address(peer) is None and await self._is_greeted_by(peer):
            return True
        if await self._part_if_outdated(peer, EXPLAIN_S):
            return False
        reason: str | None = None
        try:
            asked_ms = now_ms()
            response = await self._network.request(
                peer, HELLO, self._hello(), timeout_s=HELLO_TIMEOUT_S, max_response_bytes=MAX_HELLO_BYTES
            )
            self._welcome(peer, response, (asked_ms + now_ms()) // 2)
        except RemoteRefusal as refusal:
            self._refusals.note(peer, await self._explained(peer, refusal.reason), by_us=False)
        except Rejection as rejection:
            if rejection.reason is Reason.LIMIT:
                self._let_go(peer)
            reason = await self._explained(peer, str(rejection))
            self._refusals.note(peer, reason, by_us=True)
        except UnsupportedProtocolError:
            reason = await self._why_no_hello(peer)
        except TransportError as error:
            words = self._network.last_words(peer)
            if words is not None:
                self._refusals.note(peer, words, by_us=False)
            else:
                _log.info("no hello from %s: %s", peer, error)
        else:
            return True
        if reason is not None:
            await trio.sleep(EXPLAIN_S)
        await self._network.disconnect(peer, reason)
        return False

    async def _is_greeted_by(self, peer: PeerId) -> bool:
        """Whether a peer says hello by itself, as who dials does."""
        greeted = self._greeted[peer] = trio.Event()
        try:
            with trio.move_on_after(FIRST_WORD_S):
                if peer not in self._peers:
                    await greeted.wait()
        finally:
            del self._greeted[peer]
        return peer in self._peers

    async def ask_again(self, peer: PeerId) -> Measured | None:
        """Learn height and clock of a greeted peer anew; None where it doesn't answer."""
        asked_ms = now_ms()
        try:
            found = await self.ask_about(peer)
        except (TransportError, Rejection) as error:
            _log.debug("%s sent no node information: %s", peer, error)
            return None
        received_ms = now_ms()
        offset_ms = found.time_ms - (asked_ms + received_ms) // 2
        known = self._peers.get(peer)
        if known is not None:
            self._peers[peer] = replace(known, clock_offset_ms=offset_ms)
            self.note_height(peer, found.height)
        return Measured(offset_ms, (received_ms - asked_ms) // 2)

    async def answer_hello(self, peer: PeerId, data: bytes) -> bytes:
        """Answer a HELLO request of a peer whose version can follow this chain.

        Raises:
            Rejection: it can't, or as `answer`.
        """
        received_ms = now_ms()
        outdated = await self._outdated(peer)
        if outdated is not None:
            raise Rejection(Reason.UNSUPPORTED, fault=outdated)
        return self.answer(peer, data, received_ms)

    def answer(self, peer: PeerId, data: bytes, received_ms: int | None = None) -> bytes:
        """Answer a HELLO request, which came at a time of this node's clock: now, if none is given.

        Raises:
            Rejection: another chain, or an account that didn't sign this identity. The peer is told why.
        """
        try:
            self._welcome(peer, data, now_ms() if received_ms is None else received_ms)
        except Rejection as rejection:
            self._refusals.note(peer, f"{rejection}{advice_on(str(rejection))}", by_us=True)
            raise
        return self._hello()

    def answer_about(self, peer: PeerId, data: bytes) -> bytes:
        """Answer an ABOUT request: anybody may ask, and says who it is itself.

        Raises:
            Rejection: malformed.
        """
        request = AboutRequest.from_bytes(data, max_bytes=MAX_ABOUT_BYTES)
        self._told[peer] = request.about
        own = self.about()
        fault = version_fault(own, request.about) or chain_fault(own, request.about)
        if fault is not None and peer not in self._peers:
            self._refusals.note(peer, fault, by_us=True)
        is_online = request.account == self._own.key.account or self.of_account(request.account) is not None
        return AboutAnswer(own, is_online).to_bytes()

    def answer_peers(self) -> bytes:
        """Answer a PEERS request: addresses of others."""
        return self.discovery.addresses(peer.addresses[0] for peer in self._peers.values() if peer.addresses)

    async def ask_about(self, peer: PeerId, timeout_s: float = HELLO_TIMEOUT_S) -> About:
        """What a connected peer says of itself.

        Raises:
            TransportError, Rejection: it says nothing, or nonsense.
        """
        request = AboutRequest(self.about(), self._own.key.account).to_bytes()
        answer = await self._network.request(
            peer, ABOUT, request, timeout_s=timeout_s, max_response_bytes=MAX_ABOUT_BYTES
        )
        self._told[peer] = AboutAnswer.from_bytes(answer, max_bytes=MAX_ABOUT_BYTES).about
        return self._told[peer]

    async def protocols(self) -> dict[AccountId, int]:
        """The protocol that each peer's account speaks; who doesn't say isn't among them."""
        found: dict[AccountId, int] = {}

        async def ask(peer: Peer) -> None:
            try:
                found[peer.account] = (await self.ask_about(peer.id, VERSION_TIMEOUT_S)).protocol
            except (TransportError, Rejection) as error:
                _log.debug("%s sent no node information: %s", peer.id, error)

        async with trio.open_nursery() as nursery:
            for peer in self.all():
                nursery.start_soon(ask, peer)
        return found

    async def part_with_outdated(self) -> None:
        """The chain was upgraded: end the sessions with peers whose version can't follow it."""
        async with trio.open_nursery() as nursery:
            for peer in self.ids():
                nursery.start_soon(self._part_if_outdated, peer)

    async def _part_if_outdated(self, peer: PeerId, after_s: float = 0) -> bool:
        outdated = await self._outdated(peer)
        if outdated is not None:
            await trio.sleep(after_s)
            await self._network.disconnect(peer, outdated)
        return outdated is not None

    async def _outdated(self, peer: PeerId) -> str | None:
        """Why a peer's version can't follow this chain, in words for its operator; None where it can.

        It would take blocks for malformed, and ban whoever has them. Who says nothing of itself only reads the chain.
        """
        ours = self.about()
        try:
            theirs = self._told.get(peer) or await self.ask_about(peer, VERSION_TIMEOUT_S)
        except (TransportError, Rejection) as error:
            _log.debug("%s sent no node information: %s", peer, error)
            return None
        fault = version_fault(ours, theirs)
        if fault is None:
            return None
        self._refusals.note(peer, fault, by_us=True)
        return version_fault(theirs, ours)

    def about(self) -> About:
        """What this node says of itself to anybody."""
        return About(
            protocol=PROTOCOL_VERSION,
            oldest_protocol=oldest_protocol(self._own.edition()),
            version=self._own.version,
            chain_id=self._chain_id,
            genesis=self._genesis,
            time_ms=now_ms(),
            height=self._own.height(),
            peers=len(self._peers),
            max_peers=self.capacity,
        )

    async def _why_no_hello(self, peer: PeerId) -> str:
        """Why a connection knows no hello. One that fits by its own words only looks around: that is no fault."""
        try:
            fault = await self._compare(peer)
        except (UnsupportedProtocolError, Rejection) as error:
            _log.debug("%s sent no node information: %s", peer, error)
            fault = f"it speaks no {HELLO}: it is an old bflnode, or other software"
        except TransportError as error:
            _log.debug("%s disconnected before identifying itself: %s", peer, error)
            return "it left"
        if fault is not None:
            self._refusals.note(peer, fault, by_us=True)
        return fault or "it only looks around"

    async def _explained(self, peer: PeerId, reason: str) -> str:
        """A reason with what to do; two chains are compared."""
        if reason.startswith(Reason.WRONG_CHAIN):
            try:
                return await self._compare(peer) or reason + advice_on(reason)
            except (TransportError, Rejection) as error:
                _log.debug("%s sent no node information: %s", peer, error)
        return reason + advice_on(reason)

    async def _compare(self, peer: PeerId) -> str | None:
        """Why a connection can't be a peer, by its own words; None where it could.

        Raises:
            TransportError, Rejection: it says nothing, or nonsense.
        """
        ours, theirs = self.about(), await self.ask_about(peer)
        return version_fault(ours, theirs) or chain_fault(ours, theirs)

    def _hello(self) -> bytes:
        others = [peer.addresses[0] for peer in self._peers.values() if peer.addresses]
        own = self.advertised[:MAX_OWN_ADDRESSES]
        sample = random.sample(others, min(len(others), MAX_ADDRESSES - len(own)))
        key = self._own.key
        hello = Hello(
            self._chain_id,
            self._own.version,
            key.account,
            self._own.height(),
            now_ms(),
            (*own, *sample),
            key.sign("hello", self._chain_id, hello_payload(self._network.peer_id, key.account)),
        )
        return hello.to_bytes()

    def _welcome(self, peer: PeerId, data: bytes, clock_ms: int) -> None:
        """Check a hello and take its sender for a peer, unless its connection has ended meanwhile."""
        hello = Hello.from_bytes(data, max_bytes=MAX_HELLO_BYTES)
        self._check(peer, hello)
        if not self._network.is_connected(peer):
            return
        self._note_speaker(peer, hello.account)
        named = {address: _peer_of(address) for address in hello.addresses}
        own = tuple(address for address, whose in named.items() if whose == peer)
        is_new = peer not in self._peers
        offset_ms = hello.time_ms - clock_ms
        self._peers[peer] = Peer(peer, hello.account, hello.version, hello.height, own, offset_ms)
        self._accounts = {}
        if peer in self._greeted:
            self._greeted[peer].set()
        if self._own.has_account(hello.account):
            self.discovery.note_member(peer, hello.account, own)
        dialled = self._network.dialled_address(peer)
        if dialled is not None:
            self.discovery.book.met(peer, dialled)
        if own or dialled is not None:
            self._keep(peer, dialled or own[0])
        self.discovery.heard((address for address, whose in named.items() if whose is not None), peer)
        if is_new:
            _log.info("peer %s joined: account %s, height %d", peer, hello.account.hex()[:12], hello.height)
            if abs(offset_ms) > CLOCK_WARNING_MS:
                _log.warning(
                    "the clock of peer %s differs from ours by %.1f s: see `bflnode doctor`", peer, offset_ms / 1000
                )

    def _check(self, peer: PeerId, hello: Hello) -> None:
        """Whether the sender of a hello may be a peer; raises Rejection where not."""
        if hello.chain_id != self._chain_id:
            raise Rejection(Reason.WRONG_CHAIN, theirs=hello.chain_id, ours=self._chain_id)
        verify(hello.account, "hello", self._chain_id, hello_payload(peer, hello.account), hello.signature)
        if not all(text.isprintable() for text in (hello.version, *hello.addresses)):
            raise Rejection(Reason.MALFORMED, fault="version and addresses must be printable ASCII")
        if hello.account == self._own.key.account:
            raise Rejection(Reason.DUPLICATE, fault="another node is running with this account's key", peer=peer)
        if refusal := self._own.refusal(hello.account):
            raise Rejection(Reason.BARRED, fault=refusal)
        places = self._own.max_peers + self._followers(hello.account)
        if len(self._peers) >= places and peer not in self._peers and peer not in self._configured:
            self._find_place(hello.account)

    def _find_place(self, account: AccountId) -> None:
        """A place in a full node for who speaks for an account; raises Rejection where there is none."""
        is_spoken_for = self.of_account(account) is not None  # or one key would give a place to any number of peers
        if self._own.is_validator(account) and not is_spoken_for:
            return
        strangers = [peer for peer in self._peers if self.priority_of(peer) is PeerPriority.STRANGER]
        if not strangers or not self._own.has_account(account) or is_spoken_for:
            raise Rejection(Reason.LIMIT, fault="this node is full", peers=len(self._peers))
        self._peers.pop(strangers[-1])
        self._let_go(strangers[-1])
        self._network.displace(strangers[-1])

    def _let_go(self, peer: PeerId) -> None:
        """Don't dial a peer again for which there is no place."""
        if peer in self._kept:
            del self._kept[peer]
            self._network.forget(peer)

    def _note_speaker(self, peer: PeerId, account: AccountId) -> None:
        """Remember who speaks for an account of the chain; another peer only when that one is gone."""
        before = [speaker for speaker, spoken_for in self._speakers.items() if spoken_for == account]
        if any(speaker in self._peers for speaker in before) or not self._own.has_account(account):
            return
        for speaker in before:
            del self._speakers[speaker]
            if speaker not in self._configured:
                self._network.places.release_hosts(speaker)
        if len(self._speakers) >= MAX_SPEAKERS:
            del self._speakers[next(iter(self._speakers))]
        self._speakers[peer] = account
        host = self._network.remote_address(peer)
        if host is not None:
            self._network.places.reserve_host(host, peer)

    def _keep(self, peer: PeerId, address: str) -> None:
        """Dial a greeted peer again when it is gone."""
        remembered = self._network.remembered()
        if peer in remembered:
            return
        self._kept = {known: None for known in self._kept if known in remembered}
        if len(self._kept) >= MAX_KEPT:
            oldest = next(iter(self._kept))
            del self._kept[oldest]
            self._network.forget(oldest)
        self._kept[peer] = None
        self._network.remember(address, for_ever=False)


def make_peers(network: Network, own: LocalPeerInfo, home: Home, configuration: Configuration) -> Peers:
    """The registry of a node, with the address book of its home.

    Raises:
        HomeError: a configured address is malformed.
    """
    book = AddressBook(now_ms, home.address_book_file, home.genesis_file)
    settings = DiscoverySettings(configuration.p2p.bootstrap)
    try:
        return Peers(network, own, lambda peers: Discovery(network, book, settings, peers.ids))
    except TransportError as error:
        raise HomeError(f"{error} (p2p.bootstrap)") from error


def _peer_of(address: str) -> PeerId | None:
    """Whose address it is; None for one that isn't an address at all, which others may pass on in good faith."""
    try:
        return parse_address(address)[1]
    except TransportError:
        return None
