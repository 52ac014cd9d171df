"""What this project does to connections and streams of py-libp2p 0.8.1, so that a peer can't harm the node.

Each class replaces one part of the library by subclassing it; nothing is patched globally, so an unrepaired host can
run beside a repaired one (the tests do that to show each bug). What belongs here: the swarm, which has all connections.
The host, negotiation and services are in `libp2p_repairs`, gossip is in `libp2p_gossip`; framing, sessions, redialling
and scores are ours and elsewhere. Numbers in brackets identify the library's bugs across these modules. When the
library is upgraded, the modules `libp2p_…` are to be reviewed.

    [4]  a dial always waits 250 ms  [5] a failed dial bars the peer 60 s   -> `RepairedSwarm.dial` (avoids both)
    [6]  `read_exactly` gives up after 100 short reads: of a stream         -> `yamux.YamuxStream.read_exactly`
         and of a frame of Noise, where a link has small segments           -> `libp2p_upgrades._WholeReads`
    [15] connections are closed one after the other, 0.2 s each             -> `RepairedSwarm.close_all`
    [17] errors are logged and swallowed                                    -> deadlines on every call
    [18] an inbound slot is given back only when the host stops: after
         `max_connections` accepted connections, ever, no more are accepted -> `RepairedSwarm.upgrade_inbound_raw_conn`
    [25] SO_REUSEPORT: a second node on the same port starts without error
         and steals half of the connections                                 -> `listening.check_port_is_free`
    [29] with fewer connections than half the maximum, and none required,
         it dials any address a peer has told it, on every disconnect       -> `_NoAutoConnector`
    [31] one address may hold every slot and every handshake                -> `ConnectionGater`
    [32] a private network's nonce that comes in two pieces is an error     -> `libp2p_upgrades._WholeReads`
    [34] a message's length in negotiation is the buffer that is asked of
         the system: a stranger's first ten bytes raise MemoryError         -> `libp2p_upgrades._WholeReads`
    [37] names are asked of DNS servers only: none of /etc/hosts, of a
         search domain or of a container's network is found                 -> `libp2p_tcp.RepairedTCP.dial`
    [38] peers that come by IPv6, or to a `::` listener, have no address    -> `libp2p_tcp._note_address`
    [40] each stream that opens or ends starts a task for each listener     -> `RepairedSwarm.notify_opened_stream`

Many streams on a connection are `yamux`'s, where the library's own has these faults:

    [7]  a write resets the stream when the reader stalls for 5 s
    [19] a write cancelled half-way, or between encrypting and sending, desynchronises Noise and kills the connection
    [20] the receive window is not enforced: a peer can fill our memory
    [21] a frozen peer is noticed only by a write that fills TCP's buffers
    [30] a window update is sent for each read, however small
    [36] no bound on what all connections hold together
    [39] a frame of up to 16 MiB is read whole before any buffer sees it
"""

from collections.abc import Sequence
from dataclasses import dataclass

import trio
from libp2p.abc import IMuxedConn, INetConn, INetStream, IRawConnection
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import IOException
from libp2p.network.auto_connector import AutoConnector
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.exceptions import SwarmException
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.transport.exceptions import OpenConnectionError
from multiaddr import Multiaddr

from bflnode.node.p2p.transport.connection_gater import ConnectionGater
from bflnode.node.p2p.transport.failures import shielded
from bflnode.node.p2p.transport.hosts import source_of
from bflnode.node.p2p.transport.libp2p_streams import CLOSE_TIMEOUT_S
from bflnode.node.p2p.transport.yamux import (
    YamuxConnection,
)


class _NoAutoConnector(AutoConnector):
    """Dials nobody: whom to dial is decided by the node, not by addresses that peers put into the peerstore [29]."""

    async def maybe_connect(self) -> None:
        return


@dataclass(slots=True)
class _Inbound:
    """A counted inbound connection."""

    address: str
    is_in_handshake: bool = True


class RepairedSwarm(Swarm):
    """Connections: dials at once [4, 5], gives inbound slots back [18], closes fast [15], bounds addresses [31]."""

    gate: ConnectionGater

    def _init_connection_management(self) -> None:
        super()._init_connection_management()
        self.auto_connector = _NoAutoConnector(self)
        self._inbound: dict[int, _Inbound] = {}

    async def _handle_inbound_connection(self, read_write_closer: ReadWriteCloser, maddr: Multiaddr) -> None:
        remote = read_write_closer.get_remote_address()
        address = source_of(remote[0]) if remote is not None else ""
        if not self.gate.enter(address):
            await read_write_closer.close()
            return
        state = _Inbound(address)
        self._inbound[id(read_write_closer)] = state
        try:
            await super()._handle_inbound_connection(read_write_closer, maddr)
        finally:
            del self._inbound[id(read_write_closer)]
            self.gate.leave(address, was_in_handshake=state.is_in_handshake)

    async def upgrade_inbound_raw_conn(self, raw_conn: IRawConnection, maddr: Multiaddr) -> IMuxedConn:
        """Accept a connection, and hold the caller's slot exactly as long as the connection lives."""
        connection = await super().upgrade_inbound_raw_conn(raw_conn, maddr)
        assert isinstance(connection, YamuxConnection)
        state = self._inbound.get(id(getattr(raw_conn, "stream", None)))
        if state is not None:
            state.is_in_handshake = False
            self.gate.end_handshake(state.address)
        await connection.event_closed.wait()
        raise SwarmException("connection closed")

    async def dial(self, address: Multiaddr, peer: ID) -> None:
        """Connect, or raise `SwarmException`. `dial_peer` would wait 250 ms and refuse for 60 s after a failure."""
        await self.greet(await self.reach(address), peer)

    async def reach(self, address: Multiaddr) -> IRawConnection:
        """A connection to what listens at an address, on which nothing has been said; or raise `SwarmException`."""
        if len(self.get_connections()) >= self.connection_config.max_connections:
            raise SwarmException("the connection limit is reached")
        transport = self.transport_manager.transport_for_dialing(address)
        if transport is None:
            raise SwarmException(f"{address} is not a TCP address")
        try:
            return await transport.dial(address)
        except OpenConnectionError as error:
            raise SwarmException(f"nobody answers at {address}") from error

    async def greet(self, connection: IRawConnection, peer: ID) -> None:
        """Make a connection to a peer usable, or raise `SwarmException`."""
        try:
            await self.upgrade_outbound_raw_conn(connection, peer)
        except (ValueError, IOException) as error:  # what a stranger's bytes provoke in negotiation and decryption
            raise SwarmException(f"the handshake failed: {error}") from error

    async def notify_opened_stream(self, stream: INetStream) -> None:
        """Nobody here asks for streams that open or end [40]."""

    async def notify_closed_stream(self, stream: INetStream) -> None:
        """Likewise."""

    def live_connections(self, peer: ID) -> list[SwarmConn]:
        """Usable connections to a peer, oldest first (after a simultaneous dial there are two)."""
        return [
            connection
            for connection in self.get_connections(peer)
            if isinstance(connection, SwarmConn)
            and not connection.is_closed
            and not connection.muxed_conn.is_closed
            and isinstance(connection.muxed_conn, YamuxConnection)
            and not connection.muxed_conn.event_shutting_down.is_set()
        ]

    async def close_all(self, connections: Sequence[INetConn], timeout_s: float = CLOSE_TIMEOUT_S) -> None:
        """Close connections concurrently; what doesn't close in time is cut."""
        with shielded(timeout_s) as scope:
            async with trio.open_nursery() as nursery:
                for connection in connections:
                    nursery.start_soon(self._close_connection_async, connection)
        if scope.cancelled_caught:
            for connection in connections:
                self.remove_conn(connection)  # type: ignore[arg-type]  # the library annotates too narrowly
                muxed = connection.muxed_conn
                if isinstance(muxed, YamuxConnection):
                    muxed.abandon()
                    muxed.event_closed.set()
                    with shielded(CLOSE_TIMEOUT_S):
                        await muxed.secured_conn.close()
