"""Finding peers: bootstrap addresses, the address book, what peers tell, and what is announced on the local network.

Nobody is dialled because a stranger says so more than once or twice, and only as long as this node wants more peers.
Who a dialled node is, and whether it belongs here, is found out by `peers`.
"""

import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import trio

from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId

from .address_book import AddressBook, KeyStatus, MemberNode
from .messages import MAX_ADDRESSES, PEERS, PeerAddresses
from .network import Network, PeerId, TransportError, parse_address
from .transport.addresses import host_and_port
from .transport.hosts import is_loopback, plain_host

_log = logging.getLogger(__name__)

DISCOVERY_DELAY_S = 3.0
"""Nodes that start together know each other by configuration: dialling what hellos name would double connections."""

MAX_CANDIDATES = 256
"""Addresses that wait to be dialled: eight full hellos. A liar's fill them for a minute or two."""

DIALLERS = 4
"""Candidates dialled at once: a dead address takes seconds."""

WANTED_PEERS = 8
"""With fewer peers a node looks for more in its address book; GossipSub's mesh has six."""

SEEK_S = 5.0
SEEK_MAX_S = 30.0
"""Back-off between rounds of looking; it starts again when peers are lost."""

BOOK_SAMPLE = 16
"""Addresses of the book dialled in one round of looking."""

EXCHANGE_S = 60.0
"""How often some peer is asked whom it knows."""

EXCHANGE_TIMEOUT_S = 10.0

SAVE_S = 10.0
"""How often a changed address book is written."""

MAX_ANSWER_BYTES = 16 * 1024
"""Thirty-two addresses of 256 bytes and the rest."""


@dataclass(frozen=True, slots=True)
class DiscoverySettings:
    """Where to look.

    Attributes:
        bootstrap: full addresses that are dialled as long as there are no peers.
        wanted_peers: with fewer peers than these the address book is used.
    """

    bootstrap: tuple[str, ...] = ()
    wanted_peers: int = WANTED_PEERS


class Discovery:
    """Looks for peers while there are few.

    Args:
        network: what dials.
        book: addresses from earlier, and those heard.
        settings: where to look.
        greeted: peers that have said hello.

    Attributes:
        wants_peers: whether to dial candidates now. A follower that reaches the validators needs no others.
        fallback: further addresses to try now.
    """

    def __init__(
        self,
        network: Network,
        book: AddressBook,
        settings: DiscoverySettings,
        greeted: Callable[[], tuple[PeerId, ...]],
    ) -> None:
        for address in settings.bootstrap:
            parse_address(address)
        self._network = network
        self._book = book
        self._settings = settings
        self._greeted = greeted
        self.wants_peers: Callable[[], bool] = lambda: True
        self.fallback: Callable[[], Iterable[str]] = tuple
        self._candidates, self._candidates_to_dial = trio.open_memory_channel[str](MAX_CANDIDATES)
        self._waiting: set[str] = set()
        self._configured: dict[PeerId, list[str]] = {}
        self._save_now = trio.Event()

    @property
    def waiting(self) -> int:
        """Addresses that wait to be dialled."""
        return len(self._waiting)

    @property
    def bootstrap(self) -> tuple[str, ...]:
        """The configured addresses."""
        return self._settings.bootstrap

    @property
    def book(self) -> AddressBook:
        """The address book."""
        return self._book

    async def run(self) -> None:
        """Look for peers until cancelled; first the configured ones get time to be connected."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._save_regularly)
                for _ in range(DIALLERS):
                    nursery.start_soon(self._dial_candidates)
                await trio.sleep(DISCOVERY_DELAY_S)
                nursery.start_soon(self._seek)
                nursery.start_soon(self._exchange)
        finally:
            self._book.save()

    def keep(self, address: str) -> PeerId:
        """Keep a connection to a configured peer, also at the address to which it has moved.

        Raises:
            TransportError: the address is malformed.
        """
        peer = parse_address(address)[1]
        self._configured.setdefault(peer, []).append(address)
        if self._book.is_retired(peer):
            _log.info("%s is not dialled: a decision has removed or replaced its key", address)
        else:
            self._remember_configured(peer)
        return peer

    def _remember_configured(self, peer: PeerId) -> None:
        configured, node = self._configured.get(peer, []), self._book.members.get(peer)
        moved = [node.address] if configured and node and node.address and node.first_address else []
        is_outdated = node is not None and node.first_address in configured
        for address in (*moved, *configured) if is_outdated else (*configured, *moved):
            self._network.remember(address)

    def note_member(self, peer: PeerId, account: AccountId, addresses: Sequence[str]) -> None:
        """Record the addresses that a connected member has announced for its own node."""
        usable = [address for address in addresses if self._is_dialable(peer, address)] or [""]
        before = self._book.members.get(peer)
        if before is None:
            self._book.note_member(peer, MemberNode(account.hex(), usable[0]))
            return
        node = before if before.account == account.hex() else MemberNode(account.hex(), before.address)
        if before.address not in usable:
            node = replace(node, address=usable[0], first_address=before.first_address or before.address)
        if node != before:
            self._update_member(peer, node)

    def set_status(self, peer: PeerId, node: MemberNode, status: KeyStatus) -> None:
        """Stop dialling a node whose key was removed or replaced."""
        self._update_member(peer, replace(node, status=status))

    def _update_member(self, peer: PeerId, node: MemberNode) -> None:
        self._book.note_member(peer, node)
        self._save_now.set()
        self._network.forget(peer)
        if self._book.is_member(peer):
            self._remember_configured(peer)

    def _is_dialable(self, peer: PeerId, address: str) -> bool:
        """A node without an address announces loopback, which leads to it only from its own machine."""
        try:
            host = host_and_port(address)[0]
        except TransportError:
            return False
        return not is_loopback(host) or is_loopback(plain_host(self._network.remote_address(peer) or ""))

    def heard(self, addresses: Iterable[str], source: PeerId) -> None:
        """A greeted peer names others."""
        for address in addresses:
            if not address.endswith(self._network.peer_id) and self._book.heard(address, source):
                self.suggest(address)
            elif self._book.is_member(source):
                with suppress(TransportError):
                    self._follow_member(address, source)

    def _follow_member(self, address: str, source: PeerId) -> None:
        """Try another member's report that a member has moved, or is back with its new key and its old node id."""
        peer = parse_address(address)[1]
        node = self._book.members.get(peer)
        if node is None or node.status is KeyStatus.REMOVED or not self._is_dialable(source, address):
            return
        if node.status is KeyStatus.REPLACED or address != node.address:
            self._enqueue(peer, address)

    def suggest(self, address: str) -> None:
        """Dial an address when there is time, unless its peer is connected; what is too much is left out."""
        try:
            peer = parse_address(address)[1]
        except TransportError:
            return
        if not self._book.is_retired(peer):
            self._enqueue(peer, address)

    def _enqueue(self, peer: PeerId, address: str) -> None:
        if peer == self._network.peer_id or self._network.is_connected(peer) or address in self._waiting:
            return
        try:
            self._candidates.send_nowait(address)
        except trio.WouldBlock:
            _log.debug("%s is not dialled: too many addresses are queued", address)
        else:
            self._waiting.add(address)

    def addresses(self, connected: Iterable[str]) -> bytes:
        """Answer a PEERS request: connected peers and proven addresses only, so that lies don't spread."""
        known = list(dict.fromkeys((*connected, *self._book.proven_addresses(MAX_ADDRESSES))))
        return PeerAddresses(tuple(random.sample(known, min(MAX_ADDRESSES, len(known))))).to_bytes()

    async def _dial_candidates(self) -> None:
        """Dial who was named, once no more peers come by themselves: with them it would be a second connection."""
        before = -1
        while len(self._greeted()) != before:
            before = len(self._greeted())
            await trio.sleep(DISCOVERY_DELAY_S)
        while True:
            address = await self._candidates_to_dial.receive()
            try:
                if self.wants_peers():
                    await self._network.dial(address)
            except TransportError as error:
                _log.debug("%s", error)
                self._book.failed(parse_address(address)[1], address)
            finally:
                self._waiting.discard(address)

    async def _seek(self) -> None:
        """Look for peers while there are few."""
        pause_s, before = SEEK_S, 0
        while True:
            found = len(self._greeted())
            if not found:
                for address in random.sample(self._settings.bootstrap, len(self._settings.bootstrap)):
                    self.suggest(address)
                for peer, node in self._book.members.items():  # `keys switch --keep-peer-key` keeps the address
                    if node.status is KeyStatus.REPLACED:
                        for address in filter(None, (node.address, *self._configured.get(peer, ()))):
                            self._enqueue(peer, address)
            for address in self.fallback():
                self.suggest(address)
            if found < self._settings.wanted_peers:
                for address in self._book.sample(BOOK_SAMPLE):
                    self.suggest(address)
            pause_s = SEEK_S if found < before else min(SEEK_MAX_S, 2 * pause_s)
            before = found
            await trio.sleep(pause_s * random.uniform(0.75, 1.25))

    async def _exchange(self) -> None:
        """Ask some peer whom it knows."""
        while True:
            await trio.sleep(EXCHANGE_S * random.uniform(0.75, 1.25))
            peers = self._greeted()
            if peers:
                await self.ask(random.choice(peers))

    async def ask(self, peer: PeerId) -> None:
        """Ask a peer whom it knows."""
        try:
            answer = await self._network.request(
                peer, PEERS, b"", timeout_s=EXCHANGE_TIMEOUT_S, max_response_bytes=MAX_ANSWER_BYTES
            )
            self.heard(PeerAddresses.from_bytes(answer, max_bytes=MAX_ANSWER_BYTES).addresses, peer)
        except TransportError as error:
            _log.debug("no addresses from %s: %s", peer, error)
        except Rejection as rejection:
            self._network.punish(peer, f"addresses of peers: {rejection}")

    async def _save_regularly(self) -> None:
        while True:
            with trio.move_on_after(SAVE_S):
                await self._save_now.wait()
            self._save_now = trio.Event()
            await trio.to_thread.run_sync(self._book.save)
