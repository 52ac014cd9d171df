"""Tunnels through a scripted proxy. `tests/partitions/test_http_proxy.py` uses tinyproxy."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from bflnode.node.config.proxy import Proxy
from bflnode.node.p2p.transport import tunnel
from bflnode.node.p2p.transport.tunnel import ProxyError, connect_with_fallback, open_tunnel

OPEN = b"HTTP/1.0 200 Connection established\r\nVia: test\r\n\r\n"


def challenge(*values: bytes) -> bytes:
    return b"HTTP/1.1 407 No\r\n" + b"".join(b"Proxy-Authenticate: %s\r\n" % value for value in values) + b"\r\n"


@asynccontextmanager
async def scripted(response: bytes) -> AsyncIterator[tuple[Proxy, list[bytes]]]:
    requests: list[bytes] = []

    async def respond(stream: trio.SocketStream) -> None:
        if request := await stream.receive_some():
            requests.append(request)
            await stream.send_all(response)

    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
        yield Proxy(*listener.socket.getsockname(), b"user:secret"), requests
        nursery.cancel_scope.cancel()


async def test_data_that_arrives_with_the_response_is_kept() -> None:
    async with scripted(OPEN + b"hello") as (proxy, requests), await open_tunnel(proxy, "2001:db8::1", 7) as stream:
        assert await stream.receive_some() == b"hello"
    assert requests[0].startswith(b"CONNECT [2001:db8::1]:7 HTTP/1.1\r\n")


@pytest.mark.parametrize(
    ("host", "response", "cause"),
    [
        ("peer.test", b"HTTP/1.1 407 user:secret\r\n\r\n", "rejects the credentials"),
        ("peer.test", b"HTTP/1.1 502 Bad Gateway\r\n\r\n", "cannot connect to peer.test:7"),
        ("peer.test", b"SSH-2.0\r\n", "sent no valid HTTP response"),
        ("peer.test", challenge(b"Negotiate", b"NTLM"), "requires Negotiate or NTLM authentication"),
        ("peer.test", challenge(b'NTLM, Digest realm="a, Basic b", basic=1'), "requires NTLM or Digest"),
        ("peer.test", challenge(b"secret"), "requires another kind of authentication"),
        ("peer.test", challenge(b'Negotiate, basic realm="a"'), "rejects the credentials"),
        ("peer.test", b"HTTP/1.1 302 Found\r\nLocation: /secret\r\n\r\n", "login or block page"),
        ("peer.test", b"HTTP/1.1 100 Continue\r\n\r\n", "sent no valid HTTP response"),
        ("peer.test HTTP", OPEN, "cannot be asked for the host"),
    ],
)
async def test_a_failure_names_its_cause_and_no_password(host: str, response: bytes, cause: str) -> None:
    async with scripted(response) as (proxy, _):
        with pytest.raises(ProxyError, match=cause) as raised:
            await open_tunnel(proxy, host, 7)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("is_blocked", [False, True])
async def test_a_fallback_proxy_is_used_only_without_a_direct_connection(
    monkeypatch: pytest.MonkeyPatch, is_blocked: bool
) -> None:
    monkeypatch.setattr(tunnel, "DIRECT_HEAD_START_S", 0 if is_blocked else 600)
    async with scripted(OPEN) as (proxy, requests):
        direct = trio.sleep_forever if is_blocked else partial(trio.open_tcp_stream, proxy.host, proxy.port)
        stream, is_tunnel = await connect_with_fallback(direct, proxy, "peer.test", 7)
        await stream.aclose()
    assert (is_tunnel, len(requests)) == (is_blocked, int(is_blocked))


@pytest.mark.parametrize(
    "response",
    [b"HTTP/1.1 100 Continue\r\n\r\n" + OPEN, b"HTTP/1.1 200\n\n", b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n"],
)
async def test_interim_responses_and_a_content_length_are_ignored(response: bytes) -> None:
    async with scripted(response + b"hello") as (proxy, _), await open_tunnel(proxy, "peer.test", 7) as stream:
        assert await stream.receive_some() == b"hello"
