"""The node's view of the network: peers, gossip, pushes and requests. Bytes in, bytes out.

Nothing here knows blocks or transactions, and nothing but this module and those named below knows libp2p. Framing is
in `streams`, who is connected in `sessions`, serving in `inbound`, what misdeeds cost in `penalties`, last
words in `notices`, dialling again in `redialling`, who has a place in `peer_slots`, the library's faults in `libp2p_…`.
"""

import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Protocol

import trio
from libp2p.abc import INetConn, INetStream
from libp2p.custom_types import TProtocol
from libp2p.exceptions import BaseLibp2pError
from libp2p.host.exceptions import StreamFailure
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.exceptions import SwarmException
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from bflnode.consensus.codec.rejection import Rejection
from bflnode.node.config.proxy import Proxy
from bflnode.node.support.clock import now_ms
from bflnode.node.support.exception_groups import unwrapped_errors

from .adapters.libp2p_gossip import RepairedGossipSub, RepairedPubsub
from .adapters.libp2p_repairs import (
    MAX_HANDSHAKES,
    ConnectionWatcher,
    GuardedHost,
    HostSettings,
    ServiceManager,
    build_host,
)
from .inbound import MAX_GOSSIP_BYTES, Inbound, MessageHandlers
from .notices import MAX_NOTICES, Notices
from .protection.bans import Ban, Bans
from .protection.peer_slots import USUAL_CONNECTIONS, PeerPriority, PeerSlots
from .protection.penalties import PeerPenalties
from .protection.scores import Scores
from .redialling import Redialler
from .sessions import SessionHandlers, Sessions
from .transport.addresses import host_and_port, parse_address
from .transport.connection_gater import ConnectionGater
from .transport.failures import root_cause, shielded
from .transport.hosts import source_of
from .transport.late_nursery import LateNursery
from .transport.listening import listen, reachable_addresses
from .transport.memory import ConnectionMemory
from .transport.rate_limits import Rate, RateLimits
from .transport.streams import (
    MAX_ANSWER_BYTES,
    MAX_PUSH_BYTES,
    MAX_REQUEST_BYTES,
    OpenStream,
    PeerId,
    RemoteRefusal,
    Traffic,
    TransportError,
    UnsupportedProtocolError,
)
from .transport.yamux import YamuxConnection

__all__ = [
    "MAX_ANSWER_BYTES",
    "MAX_GOSSIP_BYTES",
    "MAX_PUSH_BYTES",
    "MAX_REQUEST_BYTES",
    "Network",
    "NetworkConfig",
    "NetworkHandlers",
    "PeerId",
    "RemoteRefusal",
    "TransportError",
    "UnsupportedProtocolError",
    "open_network",
    "parse_address",
]

logger = logging.getLogger(__name__)

DIAL_TIMEOUT_S = 10.0
"""TCP, Noise and yamux take five round trips; a peer that needs longer is as good as absent."""

MAX_DIALS = 4
"""Connections that are made at the same time. Sixty nodes that start on one machine and all dial all others need more
than `DIAL_TIMEOUT_S` for each, and begin again."""

PROMPT_S = 1.0
"""Who is reached in this time has its turn; others are dialled beside."""

DISCONNECT_TIMEOUT_S = 1.0
PUBLISH_TIMEOUT_S = 5.0
LAST_WORDS_S = 15.0
"""How long what a peer said when it refused us explains that it isn't connected."""

RESERVED_SOCKETS = 32
"""Inbound sockets that only hosts of reserved peers may have: others may fill the rest with idle ones."""

MAX_CONNECTIONS_PER_PEER = 4
"""Two after a simultaneous dial; a few more while an old one dies."""


@dataclass(frozen=True, slots=True)
class NetworkConfig:
    """What a node needs to join a network.

    Attributes:
        identity_seed: 32-byte Ed25519 seed of the node key.
        listen: multiaddrs such as "/ip4/127.0.0.1/tcp/0".
        topics: GossipSub topics to join.
        pushes: protocol ids of one-way framed messages.
        requests: protocol ids of request and answer.
        max_peers: connected peers beyond which others are refused, unless they are reserved (`places`).
        reserved_peers: connections taken beyond that, for whom the node may still want; it decides when it has greeted
            them.
        max_connections_per_address: inbound ones of one IP address.
        network_key: 64 hexadecimal digits that all nodes of a private network share; None for an open one.
        rates: what a peer may send of each protocol, and of `rate_limits.GOSSIP`.
        proxy: the HTTP proxy for outbound connections, if any.
        is_served: whether a peer may receive pushes and gossip now.
        max_followers: the most peers that `places.followers` may add to `max_peers`.
    """

    identity_seed: bytes
    listen: tuple[str, ...]
    topics: tuple[str, ...]
    pushes: tuple[str, ...]
    requests: tuple[str, ...]
    max_peers: int = 64
    reserved_peers: int = 0
    max_connections_per_address: int = 64
    network_key: str | None = None
    rates: Mapping[str, Rate] = field(default_factory=dict)
    proxy: Proxy | None = None
    is_served: Callable[[PeerId], bool] = lambda _peer: True
    max_followers: int = 0


class NetworkHandlers(MessageHandlers, SessionHandlers, Protocol):
    """Implemented by the node. An exception in a handler is logged and ends nothing but itself."""


class Network:
    """A node's connections: none before it is `opened`, but whoever works with it can be made already.

    Args:
        config: what to join with.
        handlers: what to do with what comes.
        nursery: where its tasks will run.
        bans: who is banned.
    """

    def __init__(self, config: NetworkConfig, handlers: NetworkHandlers, nursery: LateNursery, bans: Bans) -> None:
        if len(config.identity_seed) != 32:
            raise ValueError(f"identity seed has {len(config.identity_seed)} bytes, not 32")
        self._config = config
        self._nursery = nursery
        self._bans = bans
        # Twice as many connections as peers: peers that dial each other at once have two. And some to be told why not.
        self._most_connections = 2 * (config.max_peers + config.reserved_peers) + MAX_NOTICES
        self.places = PeerSlots(config.max_peers, config.reserved_peers, self._priority_of, trio.current_time)
        self._gate = ConnectionGater(
            bans.__contains__,
            config.max_connections_per_address,
            trio.current_time,
            max_sockets=self._most_connections + MAX_HANDSHAKES - RESERVED_SOCKETS,
            is_reserved=self.places.is_reserved_host,
            extra_sockets=lambda: USUAL_CONNECTIONS * self.places.followers(),
        )
        self._memory = ConnectionMemory(lambda peer: self.places.priority_of(PeerId(peer)))
        self._host: GuardedHost = build_host(
            HostSettings(
                identity_seed=config.identity_seed,
                max_connections=self._most_connections + USUAL_CONNECTIONS * config.max_followers,
                gate=self._gate,
                network_key=config.network_key,
                memory=self._memory,
                proxy=config.proxy,
            ),
            self._complain,
        )
        self._swarm = self._host.swarm
        self._gossip = RepairedGossipSub()
        self._traffic = Traffic()
        limits = RateLimits(
            config.rates, trio.current_time, lambda peer: self.places.priority_of(peer) >= PeerPriority.MEMBER
        )
        self.peer_id = PeerId(self._host.get_id().to_base58())
        self._scores = Scores(trio.current_time)
        self._penalties = PeerPenalties(self.peer_id, self._scores, bans, self._traffic.refused, self._send_away)
        self._inbound = Inbound(handlers, self._traffic, self._penalties.charge, limits)
        self.handler_failures = self._inbound.failures
        self._pubsub = RepairedPubsub(
            self._host, self._gossip, config.topics, self._inbound.deliver_gossip, self._inbound.admit_gossip
        )
        self._pubsub.is_served = lambda peer: config.is_served(PeerId(peer.to_base58()))
        self._notices = Notices(self._host, self._was_refused)
        self._sessions = Sessions(
            handlers, config.pushes, self._stream_opener, self._traffic, self._penalties.charge, nursery
        )
        self._redialler = Redialler(nursery, self.dial, self._sessions.get)
        self._turns = trio.CapacityLimiter(MAX_DIALS)
        self._dials: dict[PeerId, trio.Event] = {}
        self._dialling: dict[PeerId, str] = {}
        self._is_closing = False
        self._bound: tuple[Multiaddr, ...] = ()
        self._swarm.register_notifee(ConnectionWatcher(self._connection_opened, self._connection_closed))
        for protocol in config.pushes:
            self._host.set_stream_handler(TProtocol(protocol), self._inbound.serve_pushes)
        for protocol in config.requests:
            self._host.set_stream_handler(TProtocol(protocol), self._inbound.serve_requests)

    @property
    def addresses(self) -> tuple[str, ...]:
        """Full addresses at which others reach this node now: the machine's may change while it runs."""
        reachable = tuple(reachable_addresses(self._bound))
        self._host.publish_addresses(reachable)
        return tuple(f"{address}/p2p/{self.peer_id}" for address in reachable)

    def peers(self) -> tuple[PeerId, ...]:
        """Connected peers, longest connected first."""
        return tuple(self._sessions)

    def is_connected(self, peer: PeerId) -> bool:
        """Whether a connection to the peer is usable."""
        return peer in self._sessions

    async def dial(self, multiaddr: str) -> PeerId:
        """Connect to a peer; returns at once where it is connected already.

        Args:
            multiaddr: full address with the peer's id: "/ip4/127.0.0.1/tcp/4001/p2p/12D3…".

        Raises:
            TransportError: with the reason.
        """
        address, peer = parse_address(multiaddr)
        if peer == self.peer_id:
            raise TransportError(f"{multiaddr} is this node itself")
        ban = self._bans.get(peer)
        if ban is not None:
            raise TransportError(f"{peer} is banned here: {ban.reason}; `bflnode peers unban {peer}` lifts the ban")
        while peer in self._dials and peer not in self._sessions:
            await self._dials[peer].wait()
        if peer in self._sessions:
            return peer
        done = self._dials[peer] = trio.Event()
        self._dialling[peer] = multiaddr
        try:
            await self._connect(address, ID.from_base58(peer))
        except trio.TooSlowError as error:
            raise TransportError(f"{multiaddr} didn't answer in {DIAL_TIMEOUT_S:g} s") from error
        except (BaseLibp2pError, OSError) as error:
            if peer not in self._sessions:  # it may have dialled us meanwhile
                raise TransportError(f"cannot connect to {multiaddr}: {root_cause(error)}") from error
        finally:
            done.set()
            self._dials.pop(peer, None)
            self._dialling.pop(peer, None)
        if peer not in self._sessions:
            raise TransportError(
                f"{multiaddr} closed the connection at once: {self.last_words(peer) or 'no reason given'}"
            )
        host = self.remote_address(peer)
        if host is not None and self._redialler.is_named(peer):  # `remember` may know a name only
            self.places.reserve_host(host, peer)
        return peer

    async def _connect(self, address: Multiaddr, peer: ID) -> None:
        """Connect to a peer in turn; who isn't reached at once, since it is far or gone, keeps nobody waiting."""
        async with self._turns:
            connection = None
            with trio.move_on_after(PROMPT_S):
                connection = await self._swarm.reach(address)
            if connection is not None:
                with trio.fail_after(DIAL_TIMEOUT_S):
                    await self._swarm.greet(connection, peer)
                return
        with trio.fail_after(DIAL_TIMEOUT_S):
            await self._swarm.dial(address, peer)

    async def disconnect(self, peer: PeerId, reason: str | None = None) -> None:
        """End the session with a peer, tell it why, and close its connections. A remembered one is dialled again.

        The caller may be a handler of that session, which is cancelled with it: closing goes on without it.
        """
        connections = list(self._swarm.get_connections(ID.from_base58(peer)))
        closed = trio.Event()
        self._nursery.start_soon(self._close, connections, reason, closed)
        self._sessions.end(peer)
        await closed.wait()

    async def _close(self, connections: list[INetConn], reason: str | None, closed: trio.Event) -> None:
        if reason is not None and connections and isinstance(connections[-1], SwarmConn):
            await self._notices.tell(connections[-1], reason)
        await self._swarm.close_all(connections, DISCONNECT_TIMEOUT_S)
        closed.set()

    def last_words(self, peer: PeerId) -> str | None:
        """What a peer said when it refused or ended a connection of late: for people, it may be anything."""
        notice = self._notices.last(peer)
        if notice is None or trio.current_time() - notice.at_s > LAST_WORDS_S:
            return None
        return notice.reason

    def remember(self, multiaddr: str, *, for_ever: bool = True) -> PeerId:
        """Keep a connection to a peer: dial it, and dial it again with back-off whenever it is gone.

        Several addresses of one peer are tried in turn.

        Args:
            multiaddr: full address.
            for_ever: else a peer that stays away for a quarter of an hour is forgotten.

        Raises:
            TransportError: the address is malformed.
        """
        _, peer = parse_address(multiaddr)
        if peer != self.peer_id:
            self._redialler.remember(peer, multiaddr, for_ever=for_ever)
            if for_ever:
                self.places.reserve_host(host_and_port(multiaddr)[0], peer)
        return peer

    def remembered(self) -> tuple[PeerId, ...]:
        """Peers that are dialled again when they are gone."""
        return self._redialler.peers()

    def forget(self, peer: PeerId) -> None:
        """Stop dialling a peer; an open connection stays."""
        self._redialler.forget(peer)

    def remote_address(self, peer: PeerId) -> str | None:
        """The IP address from which or to which a peer is connected."""
        for connection in self._swarm.live_connections(ID.from_base58(peer)):
            muxed = connection.muxed_conn
            remote = muxed.get_remote_address() if isinstance(muxed, YamuxConnection) else None
            if remote is not None:
                return str(remote[0])
        return None

    def dialled_address(self, peer: PeerId) -> str | None:
        """The address at which this node has reached a connected peer; None where the peer came by itself."""
        session = self._sessions.get(peer)
        return session.dialled if session is not None else None

    def banned(self) -> tuple[Ban, ...]:
        """Bans that hold now."""
        return self._bans.all()

    async def ban(self, target: str, *, duration_ms: int | None = None, reason: str = "") -> Ban:
        """Ban a peer or an IP address, and end its connections."""
        ban = self._bans.ban(target, duration_ms=duration_ms, reason=reason)
        for peer in self.peers():
            if ban.target in (peer, source_of(self.remote_address(peer) or "")):
                await self.disconnect(peer, f"banned by its operator: {reason}" if reason else "banned by its operator")
        return ban

    def unban(self, target: str) -> bool:
        """End a ban; False where there is none."""
        return self._bans.unban(target)

    async def publish(self, topic: str, data: bytes) -> None:
        """Gossip a message to all peers of a topic. Best effort: what is sent to an empty mesh goes nowhere.

        Raises:
            ValueError: unknown topic, or more than 60 kB.
        """
        if topic not in self._config.topics:
            raise ValueError(f"topic {topic!r} is not one of {self._config.topics}")
        _check_size(data, MAX_GOSSIP_BYTES, "a gossip message")
        with trio.move_on_after(PUBLISH_TIMEOUT_S):
            await self._pubsub.publish(topic, data)
            self._traffic.sent(topic, len(data))

    async def set_gossip(self, *, is_enabled: bool) -> None:
        """Join or leave all topics."""
        for topic in self._config.topics:
            if is_enabled != (topic in self._pubsub.topic_ids):
                await (self._pubsub.subscribe if is_enabled else self._pubsub.unsubscribe)(topic)

    def is_congested(self, peer: PeerId, protocol: str) -> bool:
        """Whether pushes to a peer are piling up, because of its rate limit or a slow link."""
        return peer in self._sessions and self._sessions[peer].is_congested(protocol)

    def push(self, peer: PeerId, protocol: str, data: bytes) -> bool:
        """Queue a one-way message; never blocks. False when the peer is not connected or served, or its queue is full.

        Raises:
            ValueError: unknown protocol, or more than 1.5 MiB.
        """
        if protocol not in self._config.pushes:
            raise ValueError(f"push protocol {protocol!r} is not one of {self._config.pushes}")
        _check_size(data, MAX_PUSH_BYTES, "a push")
        session = self._sessions.get(peer)
        return session is not None and self._config.is_served(peer) and session.push(protocol, data)

    async def request(
        self, peer: PeerId, protocol: str, data: bytes, *, timeout_s: float, max_response_bytes: int
    ) -> bytes:
        """Ask a peer and wait for its answer.

        Raises:
            RemoteRefusal: the peer's handler rejected the request.
            TransportError: not connected, no answer in time, a broken stream, or an answer that breaks the limits
                (which also counts against the peer).
            ValueError: unknown protocol, or more than 64 KiB.
        """
        if protocol not in self._config.requests:
            raise ValueError(f"request protocol {protocol!r} is not one of {self._config.requests}")
        _check_size(data, MAX_REQUEST_BYTES, "a request")
        session = self._sessions.get(peer)
        if session is None:
            raise TransportError(f"{peer} is not connected")
        try:
            with trio.fail_after(timeout_s):
                return await session.request(protocol, data, max_response_bytes)
        except trio.TooSlowError as error:
            raise TransportError(f"{peer} didn't answer {protocol} in {timeout_s:g} s") from error
        except Rejection as rejection:
            self._penalties.charge(peer, str(rejection))
            raise TransportError(f"{peer} answered {protocol} with {rejection}") from rejection

    async def admit_more(self, peer: PeerId, protocol: str, requests: int) -> None:
        """Apply the rate limit to a request that does the work of this many further ones."""
        await self._inbound.admit_more(peer, protocol, requests)

    def punish(self, peer: PeerId, reason: str) -> None:
        """Count a misdeed that costs as much as a protocol violation; at four in a row the peer is banned."""
        self._penalties.charge(peer, reason)

    def is_banned(self, peer: PeerId) -> bool:
        """Whether a ban of this peer holds now; its connections may still be closing."""
        return peer in self._bans

    def statistics(self) -> dict[str, Any]:
        """Counters since opening, for `status` and metrics: plain JSON types."""
        traffic = self._traffic
        return {
            "peers": len(self._sessions),
            "bytes_in": sum(traffic.bytes_in.values()),
            "bytes_out": sum(traffic.bytes_out.values()),
            "messages_in": dict(traffic.messages_in),
            "messages_out": dict(traffic.messages_out),
            "refused": dict(traffic.refused),
            "dropped": dict(traffic.dropped),
            "throttled": dict(traffic.throttled),
            "turned_away": dict(self._gate.refused),
            "connections": len(self._swarm.get_connections()),
            "mesh": {topic: len(self._gossip.mesh.get(topic, ())) for topic in self._config.topics},
            "scores": self._scores.scores(),
            "banned": [ban.target for ban in self._bans.all()],
        }

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Join the network for the time of the context; leaving closes everything in less than a second.

        Raises:
            TransportError: an address to listen on is malformed or taken.
        """
        with unwrapped_errors():
            async with trio.open_nursery() as self._nursery.opened:
                async with AsyncExitStack() as stack:
                    await self._start(stack)
                    yield
                self._nursery.opened.cancel_scope.cancel()

    async def _start(self, stack: AsyncExitStack) -> None:
        for service in (self._swarm, self._gossip, self._pubsub):
            manager = ServiceManager(service)
            self._nursery.start_soon(manager.run)
            await manager.wait_started()
            stack.push_async_callback(manager.stop)
        stack.push_async_callback(self._leave)
        self._bound = await listen(self._swarm, self._config.listen)
        self._host.publish_addresses(tuple(reachable_addresses(self._bound)))
        await self._pubsub.wait_until_ready()
        for topic in self._config.topics:
            await self._pubsub.subscribe(topic)

    async def _leave(self) -> None:
        self._is_closing = True
        self._penalties.may_ban = False
        self._swarm._closing = True
        with shielded(DISCONNECT_TIMEOUT_S):
            for listener in list(self._swarm.listeners.values()):
                await listener.close()
        await self._swarm.close_all(self._swarm.get_connections())

    def _connection_opened(self, connection: INetConn) -> None:
        peer = PeerId(connection.muxed_conn.peer_id.to_base58())
        if self._is_closing:
            return
        refusal = self._refusal(peer)
        if refusal is not None:
            logger.info("connection of %s refused: %s", peer, refusal)
            self._host.mute(connection.muxed_conn)
            self._nursery.start_soon(self._refuse, connection, refusal)
            return
        if peer in self._sessions:
            return
        dialled = self._dialling.get(peer)
        if dialled and not connection.muxed_conn.is_initiator and f"/{self.remote_address(peer)}/" not in dialled:
            dialled = None  # a peer that has moved came by itself, while its old address was being dialled
        self._sessions.begin(peer, dialled)

    def _refusal(self, peer: PeerId) -> str | None:
        ban = self._bans.get(peer)
        if ban is not None:
            return f"banned until {ban.end}: {ban.reason or 'no reason given'}"
        if len(self._swarm.live_connections(ID.from_base58(peer))) > MAX_CONNECTIONS_PER_PEER:
            return f"it has {MAX_CONNECTIONS_PER_PEER} connections already"
        connections = Counter(PeerId(found.muxed_conn.peer_id.to_base58()) for found in self._swarm.get_connections())
        verdict = self.places.judge(peer, self._sessions, connections, self._most_connections)
        if verdict.displaced is not None:
            self.displace(verdict.displaced)
        return verdict.refusal

    def displace(self, peer: PeerId) -> None:
        """End the session with a peer soon: its place is needed."""
        self._send_away(peer, "full: its place is needed for a peer that this node wants more")

    def _priority_of(self, peer: PeerId) -> PeerPriority:
        return PeerPriority.RESERVED if self._redialler.is_named(peer) else PeerPriority.STRANGER

    async def _refuse(self, connection: INetConn, reason: str) -> None:
        """Close a connection that is not wanted; a peer that has others knows why."""
        peer = PeerId(connection.muxed_conn.peer_id.to_base58())
        if peer not in self._sessions and isinstance(connection, SwarmConn):
            await self._notices.tell(connection, reason)
        await self._swarm.close_all([connection])

    def _was_refused(self, peer: PeerId, reason: str) -> None:
        logger.info("%s ends the connection: %s", peer, reason)
        self._sessions.end(peer)
        self._nursery.start_soon(self.disconnect, peer)  # or it keeps a place in which nobody is

    def _connection_closed(self, connection: INetConn) -> None:
        peer_id = connection.muxed_conn.peer_id
        self._host.connection_closed(connection.muxed_conn)
        if isinstance(connection.muxed_conn, YamuxConnection):
            self._memory.forget(connection.muxed_conn)
        if not self._swarm.live_connections(peer_id):
            self._sessions.end(PeerId(peer_id.to_base58()))

    def _stream_opener(self, peer: PeerId) -> OpenStream:
        peer_id = ID.from_base58(peer)

        async def open_stream(protocol: str) -> INetStream:
            connections = self._swarm.live_connections(peer_id)
            if not connections:
                raise TransportError(f"{peer} is not connected")
            try:
                return await self._host.open_stream(connections[-1], [TProtocol(protocol)])
            except StreamFailure as error:
                raise UnsupportedProtocolError(str(error)) from error
            except SwarmException as error:
                raise TransportError(str(error)) from error

        return open_stream

    def _complain(self, peer_id: ID, reason: str) -> None:
        self._penalties.charge(PeerId(peer_id.to_base58()), reason)

    def _send_away(self, peer: PeerId, reason: str) -> None:
        self._nursery.start_soon(self.disconnect, peer, reason)


@asynccontextmanager
async def open_network(
    config: NetworkConfig, handlers: NetworkHandlers, bans: Bans | None = None
) -> AsyncIterator[Network]:
    """Make a network and join it for the time of the context, as `Network.opened` does.

    Args:
        config: what to join with.
        handlers: what to do with what comes.
        bans: who is banned; nobody when not given.
    """
    network = Network(config, handlers, LateNursery(), Bans(now_ms) if bans is None else bans)
    async with network.opened():
        yield network


def _check_size(data: bytes, limit_bytes: int, what: str) -> None:
    if len(data) > limit_bytes:
        raise ValueError(f"{what} of {len(data)} bytes exceeds {limit_bytes}")
