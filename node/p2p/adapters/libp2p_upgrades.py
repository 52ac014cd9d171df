"""From a socket to a connection with streams: the private network's encryption, Noise, and yamux."""

from typing import Any

from libp2p.abc import IMuxedConn, IRawConnection, ISecureConn
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import IOException
from libp2p.peer.id import ID
from libp2p.protocol_muxer.exceptions import MultiselectClientError, MultiselectError
from libp2p.security.pnet.psk_conn import PskConn
from libp2p.transport.exceptions import MuxerUpgradeFailure
from libp2p.transport.upgrader import TransportUpgrader

from bflnode.node.p2p.transport.memory import ConnectionMemory
from bflnode.node.p2p.transport.records import LARGE_RECORDS_PROTOCOL
from bflnode.node.p2p.transport.yamux import YamuxConnection

MAX_READ_BYTES = 64 * 1024
"""Asked of a connection at a time: a frame of Noise is no larger."""


class _WholeReads:
    """A raw connection whose reads are whole, however small the pieces that come: the library gives up on them [6, 32].

    It asks the system for no more at a time than a frame of Noise has, whatever number a stranger named [34].
    """

    def __init__(self, connection: IRawConnection) -> None:
        self._connection = connection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    async def read(self, n: int | None = None) -> bytes:
        """Read `n` bytes; fewer only at the end of the connection, and where that is more than a frame has."""
        if n is None:
            return await self._connection.read(n)
        wanted, data = min(n, MAX_READ_BYTES), bytearray()
        while len(data) < wanted:
            piece = await self._connection.read(wanted - len(data))
            if not piece:
                break
            data += piece
        return bytes(data)


class PrivateConnection(PskConn):
    """A connection of a private network: everything is encrypted with the network's key, before any negotiation."""

    def __init__(self, connection: IRawConnection, network_key: str) -> None:
        whole: Any = _WholeReads(connection)
        super().__init__(whole, network_key)
        self._actual_addresses = None
        self.is_initiator = connection.is_initiator
        self.inner = whole

    async def read(self, n: int | None = None) -> bytes:
        """Read and decrypt."""
        try:
            return await super().read(n)
        except ValueError:
            raise IOException("the peer closed the connection at once") from None

    def get_connection_type(self) -> ConnectionType:
        """How the peer is connected."""
        return ConnectionType.DIRECT


class Upgrader(TransportUpgrader):
    """Makes `YamuxConnection`s, inside a private network's encryption where there is a key for it.

    The library names its own class where the muxer is chosen.
    """

    network_key: str | None = None
    memory: ConnectionMemory | None = None

    async def upgrade_security(self, raw_conn: IRawConnection, *arguments: Any, **options: Any) -> ISecureConn:
        """Negotiate Noise."""
        whole: Any = _WholeReads(raw_conn)
        if self.network_key is not None:
            whole = PrivateConnection(raw_conn, self.network_key)
        return await super().upgrade_security(whole, *arguments, **options)

    async def upgrade_connection(self, conn: ISecureConn, peer_id: ID) -> IMuxedConn:
        """Negotiate yamux, and the format of its records."""
        try:
            muxers = self.muxer_multistream
            protocol, _ = await muxers._selector.select(conn, conn.is_initiator, muxers.negotiate_timeout)
        except (MultiselectError, MultiselectClientError) as error:
            raise MuxerUpgradeFailure("the peer doesn't speak yamux") from error
        is_large = protocol == LARGE_RECORDS_PROTOCOL
        connection = YamuxConnection(conn, peer_id, is_initiator=conn.is_initiator, has_large_records=is_large)
        connection.memory = self.memory
        return connection
