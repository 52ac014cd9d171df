"""TCP connections through an HTTP proxy (CONNECT, RFC 9110 section 9.3.6). `config.proxy` chooses the proxy.

The proxy resolves host names. Noise runs inside the tunnel, so the proxy can neither read nor change messages.
"""

import base64
import logging
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from http import HTTPStatus

import h11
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

_OTHER_SCHEMES = ("Negotiate", "NTLM", "Kerberos", "Digest", "Bearer")
"""Authentication schemes that a message may name, since it never quotes the proxy."""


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
    headers = [(b"Host", target.encode())]
    if proxy.credentials:
        headers.append((b"Proxy-Authorization", b"Basic " + base64.b64encode(proxy.credentials)))
    http = h11.Connection(h11.CLIENT)
    request = http.send(h11.Request(method="CONNECT", target=target, headers=headers)) or b""
    http.send(h11.EndOfMessage())
    try:
        with trio.fail_after(TUNNEL_TIMEOUT_S):
            stream = await trio.open_tcp_stream(proxy.host, proxy.port)
            try:
                await stream.send_all(request)
                _require_success(proxy, target, await _read_response(stream, http))
            except BaseException:
                stream.socket.close()
                raise
    except trio.TooSlowError:
        cause = f"did not connect to {target} in {TUNNEL_TIMEOUT_S:g} s"
        raise ProxyError(proxy, cause, f"check {proxy.source}, and that the peer's port is open") from None
    except (OSError, UnicodeError, trio.BrokenResourceError) as error:
        raise ProxyError(proxy, f"cannot be reached ({root_cause(error)})", f"check {proxy.source}") from None
    return stream


async def _read_response(stream: trio.SocketStream, http: h11.Connection) -> h11.Response | None:
    """The final response, after any 1xx; None if it is not HTTP. Reads single bytes: the peer's data follows."""
    with suppress(h11.RemoteProtocolError):
        for _ in range(MAX_HEADER_BYTES):
            if not (byte := await stream.receive_some(1)):
                break
            http.receive_data(bytes(byte))
            if isinstance(event := http.next_event(), h11.Response):
                return event
    return None


def _offered_schemes(response: h11.Response) -> set[str]:
    """The authentication schemes in the response's challenges (RFC 9110 section 11.6.1), in lower case."""
    challenges = b",".join(value for name, value in response.headers if name.endswith(b"-authenticate"))
    unquoted = re.sub(r'"(\\.|[^"\\])*"', "", challenges.decode("latin-1").lower())
    return set(re.findall(r"(?:^|,)\s*([\w-]+)(?=\s*(?:,|$)|\s+[^\s=])", unquoted))


def _require_success(proxy: Proxy, target: str, response: h11.Response | None) -> None:
    if response is None:
        raise ProxyError(proxy, "sent no valid HTTP response", f"check the port in {proxy.source}")
    status = response.status_code
    if status < HTTPStatus.MULTIPLE_CHOICES:
        return
    needs_login = status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)
    exemption = "ask its administrator to allow Basic authentication, or to exempt this machine from the login"
    if needs_login and (schemes := _offered_schemes(response)) and "basic" not in schemes:
        names = " or ".join(name for name in _OTHER_SCHEMES if name.lower() in schemes) or "another kind of"
        cause = f"requires {names} authentication, and the node supports only Basic"
        advice = f"{exemption}; or set {proxy.source} to a local relay that logs in, such as Px or Cntlm"
    elif needs_login:
        cause = "rejects the credentials" if proxy.credentials else "requires credentials"
        advice = f"set {proxy.source} to http://USER:PASSWORD@{proxy} (Basic authentication)"
    elif status < HTTPStatus.BAD_REQUEST or status == HTTPStatus.NETWORK_AUTHENTICATION_REQUIRED:
        cause = "sends the node to a login or block page instead of opening a tunnel"
        advice = f"{exemption}, and to allow CONNECT to {target}"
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
