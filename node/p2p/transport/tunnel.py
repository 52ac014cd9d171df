"""TCP connections through an HTTP proxy (CONNECT, RFC 9110 section 9.3.6). `config.proxy` chooses the proxy.

The proxy resolves host names. Noise runs inside the tunnel, so the proxy can neither read nor change messages.
"""

import base64
import logging
import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import trio

from bflnode.node.config.proxy import HOST, Proxy, authority, choose_proxy
from bflnode.node.config.settings import PeerToPeer

from .failures import root_cause

_log = logging.getLogger(__name__)

TUNNEL_TIMEOUT_S = 7.0
"""Together with `DIRECT_HEAD_START_S`, less than the time limit of a dial."""

DIRECT_HEAD_START_S = 2.0
"""A fallback proxy is tried after this long: enough for a direct connection whose first packet is lost."""

MAX_HEADER_BYTES = 8192
"""Limit of the proxy's response header, as in common HTTP servers."""

STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})\b")


class ProxyError(Exception):
    """No tunnel was opened. The message never quotes the proxy's response, which may repeat the credentials."""

    def __init__(self, proxy: Proxy, cause: str, advice: str) -> None:
        self.text = f"the proxy {proxy} {cause}"
        self.advice = advice
        super().__init__(f"{self.text}: {advice}")


def usable_proxy(settings: PeerToPeer) -> Proxy | None:
    """The proxy of a starting node. An unusable environment variable is logged and ignored."""
    try:
        proxy = choose_proxy(settings.proxy, settings.no_proxy)
    except ValueError as error:
        _log.warning("%s", error)
        return None
    if proxy is not None:
        _log.info("%s", describe_proxy(proxy))
    return proxy


def describe_proxy(proxy: Proxy) -> str:
    """One line on how the proxy is used."""
    peers = "peers that cannot be reached directly" if proxy.is_fallback else "peers"
    return f"{peers} are dialled through the proxy {proxy} ({proxy.source})"


async def open_tunnel(proxy: Proxy, host: str, port: int) -> trio.SocketStream:
    """Connect to a host through the proxy.

    Raises:
        ProxyError: with cause and remedy.
    """
    if not HOST.fullmatch(host):
        raise ProxyError(proxy, f"cannot be asked for the host {host!r}", "correct the peer's address")
    target = authority(host, port)
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
    if proxy.credentials:
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(proxy.credentials).decode()}")
    try:
        with trio.fail_after(TUNNEL_TIMEOUT_S):
            stream = await trio.open_tcp_stream(proxy.host, proxy.port)
            try:
                await stream.send_all("\r\n".join([*lines, "", ""]).encode())
                _require_success(proxy, target, await _read_status(stream))
            except BaseException:
                stream.socket.close()
                raise
    except trio.TooSlowError:
        cause = f"did not connect to {target} in {TUNNEL_TIMEOUT_S:g} s"
        raise ProxyError(proxy, cause, f"check {proxy.source}, and that the peer's port is open") from None
    except (OSError, UnicodeError, trio.BrokenResourceError) as error:
        raise ProxyError(proxy, f"cannot be reached ({root_cause(error)})", f"check {proxy.source}") from None
    return stream


async def _read_status(stream: trio.SocketStream) -> int | None:
    """The response's status, or None if it is not HTTP. Reads single bytes, since the peer's data follows directly."""
    header = bytearray()
    while not header.endswith((b"\n\r\n", b"\n\n")):
        byte = await stream.receive_some(1)
        if not byte or len(header) >= MAX_HEADER_BYTES:
            return None
        header += byte
    found = STATUS_LINE.match(header)
    return int(found[1]) if found else None


def _require_success(proxy: Proxy, target: str, status: int | None) -> None:
    if status is None:
        raise ProxyError(proxy, "sent no valid HTTP response", f"check the port in {proxy.source}")
    if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
        return
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.PROXY_AUTHENTICATION_REQUIRED):
        cause = "rejects the credentials" if proxy.credentials else "requires credentials"
        advice = f"set {proxy.source} to http://USER:PASSWORD@{proxy} (Basic authentication)"
    elif status in (HTTPStatus.FORBIDDEN, HTTPStatus.METHOD_NOT_ALLOWED):
        cause = f"forbids connections to {target}"
        advice = "ask its administrator to allow CONNECT to that host and port, or have the peer listen on port 443"
    else:
        cause, advice = f"cannot connect to {target}", "check the peer's address, and that its node is running"
    raise ProxyError(proxy, f"{cause} (HTTP {status})", advice)


async def connect_with_fallback(
    direct: Callable[[], Awaitable[trio.SocketStream]], proxy: Proxy, host: str, port: int
) -> tuple[trio.SocketStream, bool]:
    """Connect directly, and also through the proxy once that has failed or is slow. The first connection wins.

    Returns:
        The connection, and whether it is a tunnel.

    Raises:
        OSError: both failed; the message has both causes.
    """
    connected: list[tuple[trio.SocketStream, bool]] = []
    faults: list[str] = []
    failed = trio.Event()

    async def attempt(is_tunnel: bool) -> None:
        try:
            connected.append((await (open_tunnel(proxy, host, port) if is_tunnel else direct()), is_tunnel))
            nursery.cancel_scope.cancel()
        except (OSError, ProxyError) as error:
            faults.append(root_cause(error))
            failed.set()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(attempt, False)
            with trio.move_on_after(DIRECT_HEAD_START_S):
                await failed.wait()
            nursery.start_soon(attempt, True)
        if not connected:
            raise OSError("; ".join(faults))
        return connected.pop(0)
    finally:
        for stream, _ in connected:
            stream.socket.close()
