"""TCP of py-libp2p 0.8.1, repaired: names as the system knows them, and every peer's address, IPv6 or not.

What a node listens on is in `listening`; `libp2p_connections` says what the numbers are.
"""

import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio
from libp2p.abc import IRawConnection
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.transport.exceptions import OpenConnectionError
from libp2p.transport.tcp.tcp import TCP, TCPListener
from multiaddr import Multiaddr

from bflnode.node.config.proxy import Proxy
from bflnode.node.p2p.transport.addresses import HOST_PROTOCOLS, host_and_port
from bflnode.node.p2p.transport.congestion import tune_socket
from bflnode.node.p2p.transport.hosts import host_part, plain_host, source_of
from bflnode.node.p2p.transport.tunnel import ProxyError, connect_with_fallback, open_tunnel
from bflnode.node.support.exception_groups import unwrapped_errors

FAMILIES = {"dns": socket.AF_UNSPEC, "dns4": socket.AF_INET, "dns6": socket.AF_INET6}
"""What a name in a multiaddr may stand for."""

MAX_LOOK_UPS = 8
"""At the same time. A name for which no server answers takes a thread for up to a minute: the disk needs some too."""

ADDRESS_TIMEOUT_S = 5.0
"""For each address of a name: one may lead nowhere, and a dial has time for two."""


class RepairedTCP(TCP):
    """Looks names up as the system does [37], notes peers' addresses [38], and dials nobody who is banned.

    Args:
        is_banned: whether an IP address is banned, as `hosts.source_of` gives it.
        proxy: the HTTP proxy for outbound connections, if any.
    """

    def __init__(self, is_banned: Callable[[str], bool], proxy: Proxy | None = None) -> None:
        super().__init__()
        self._is_banned = is_banned
        self._proxy = proxy
        self._look_ups = trio.CapacityLimiter(MAX_LOOK_UPS)

    async def dial(self, maddr: Multiaddr) -> IRawConnection:
        """Connect, directly or through the proxy.

        Raises:
            OpenConnectionError: no connection was made.
        """
        kind = next(iter(maddr.protocols())).name
        if kind not in HOST_PROTOCOLS:
            return await super().dial(maddr)  # resolves /dnsaddr, then calls `_dial_resolved`
        host, port = host_and_port(str(maddr))
        family = FAMILIES.get(kind)
        direct = partial(self._connect, host, port) if family is None else partial(self._by_name, host, port, family)
        try:
            self._require_unbanned(host)
            if self._proxy is None or not self._proxy.applies_to(host, port):
                connection, is_tunnel = await direct(), False
            elif self._proxy.is_fallback:
                with unwrapped_errors():
                    connection, is_tunnel = await connect_with_fallback(direct, self._proxy, host, port)
            else:
                connection, is_tunnel = await open_tunnel(self._proxy, host, port), True
        except (OSError, ProxyError) as error:
            raise OpenConnectionError(f"no connection to {host}: {error}") from error
        tune_socket(connection)
        stream = TrioTCPStream(connection)
        if is_tunnel:  # bans and reserved slots concern the peer's address, not the proxy's
            stream._cached_remote_address = (plain_host(host), port)
        else:
            _note_address(stream)
        return RawConnection(stream, True)

    def create_listener(self, handler_function: Callable[[ReadWriteCloser], Awaitable[None]]) -> TCPListener:
        """Make what hands new connections to a function."""

        async def handle(stream: ReadWriteCloser) -> None:
            assert isinstance(stream, TrioTCPStream)
            tune_socket(stream.stream)
            _note_address(stream)
            await handler_function(stream)

        return super().create_listener(handle)

    async def _dial_resolved(self, maddr: Multiaddr, source: tuple[str, int] | None = None) -> IRawConnection:
        assert source is None, "nobody here dials from the port that it listens on"
        host, port = host_and_port(str(maddr))
        return await self.dial(Multiaddr(f"{host_part(host)}/tcp/{port}"))

    def _require_unbanned(self, host: str) -> None:
        """Raises `OpenConnectionError` rather than `OSError`, so that a ban does not lead to the fallback proxy."""
        banned = source_of(host)
        if self._is_banned(banned):
            raise OpenConnectionError(f"{banned} is banned here; `bflnode peers unban {banned}` lifts the ban")

    async def _by_name(self, host: str, port: int, family: int) -> trio.SocketStream:
        """Connect to the first address of a host name that answers."""
        fault: Exception = OSError(f"no address of {host} answered in {ADDRESS_TIMEOUT_S:g} s")
        for address in await self._look_up(host, family):
            with trio.move_on_after(ADDRESS_TIMEOUT_S):
                try:
                    return await self._connect(address, port)
                except (OSError, OpenConnectionError) as error:
                    fault = error
        raise fault

    async def _connect(self, host: str, port: int) -> trio.SocketStream:
        self._require_unbanned(host)
        return await trio.open_tcp_stream(host, port)

    async def _look_up(self, host: str, family: int) -> tuple[str, ...]:
        find = partial(socket.getaddrinfo, host, None, family, socket.SOCK_STREAM)
        try:
            found = await trio.to_thread.run_sync(find, limiter=self._look_ups, abandon_on_cancel=True)
        except OSError as error:
            raise OSError(f"cannot resolve the host name {host}: {error.strerror}") from None
        return tuple(str(target[0]) for *_, target in found)


def _note_address(stream: TrioTCPStream) -> None:
    """Tell the library whose a connection is: it asks for a pair, and addresses of IPv6 have four parts."""
    with suppress(OSError):  # who is gone already has none
        host, port = stream.stream.socket.getpeername()[:2]
        stream._cached_remote_address = (plain_host(host), port)
