"""What any user of this machine could send to the RPC port."""

from contextlib import suppress
from itertools import product
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from bflnode.node.api.client import RpcClient
from bflnode.node.api.errors import UnreachableError
from bflnode.node.rpc import query_share
from tests.node.rpc.answering import answering
from tests.node.rpc.test_access import BEARER, call, entered
from tests.node.rpc.test_server import two_accounts
from tests.waiting import DEADLINE_S


async def said(served: int, sent: bytes, awaited: bytes = b"") -> bytes:
    """All that comes back before the node ends the connection, or is silent; where something is awaited, until that."""
    answer = b""
    async with await trio.open_tcp_stream("127.0.0.1", served) as stream:
        with trio.move_on_after(DEADLINE_S if awaited else 0.5), suppress(trio.BrokenResourceError):
            await stream.send_all(sent)
            while not awaited or awaited not in answer:
                piece = await stream.receive_some()
                if not piece:
                    break
                answer += piece
    return answer


PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
NO_SETTINGS = b"\0\0\0\4\0\0\0\0\0"


async def test_nobody_is_spoken_to_in_http_2(served: int) -> None:
    """A connection then has a hundred requests, and held 120 MB of answers that nobody read, as long as it liked."""
    assert (await said(served, PREFACE + NO_SETTINGS, b" 401 ")).startswith(b"HTTP/1.1 401 ")
    upgrade = b"connection: upgrade, http2-settings\r\nupgrade: h2c\r\nhttp2-settings: \r\n"
    answer = await said(served, b"GET /livez HTTP/1.1\r\nhost: localhost\r\n" + upgrade + b"\r\n", b"\nok\n")
    assert answer.startswith(b"HTTP/1.1 200 ")
    assert answer.endswith(b"\r\n\r\nok\n")


async def test_bytes_after_the_last_request_do_not_cut_off_its_answer(served: int) -> None:
    """A refusal ends the connection. Whether the surplus bytes are parsed before it is sent depends on scheduling."""
    refused = b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer wrong\r\n\r\n"
    for _ in range(300):
        assert b"bflnode page" in await said(served, refused * 2, b"bflnode page")
    closing = b"GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
    assert (await said(served, closing + b"\r\n", b"\nok\n")).endswith(b"\r\n\r\nok\n")


JSON = b"content-type: application/json\r\n"
ODD_REQUESTS = (
    *(
        method + b" / HTTP/1.1\r\nhost: localhost\r\n\r\n"
        for method in (b"TRACE", b"DELETE", b"OPTIONS", b"QUERY", b"post")
    ),
    b"CONNECT localhost:1 HTTP/1.1\r\nhost: localhost:1\r\n\r\n",
    b"GET http://localhost/livez HTTP/1.1\r\nhost: localhost\r\n\r\n",
    b"GET //%00/../livez?" + b"&" * 4_000 + b" HTTP/1.1\r\nhost: localhost\r\n\r\n",
    b"GET /livez HTTP/1.1\r\nhost: localhost\r\nhost: evil.example\r\n\r\n",
    b"GET /livez HTTP/1.1\r\nhost: [::1\r\n\r\n",
    b"GET /livez HTTP/1.0\r\n\r\n",
    b"GET /livez HTTP/9.9\r\nhost: localhost\r\n\r\n",
    b"GET /livez HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: 5\r\n\r\n",
    b"POST / HTTP/1.1\r\nhost: localhost\r\n" + JSON + b"content-length: 1\r\ncontent-length: 2\r\n\r\n{}",
    b"POST / HTTP/1.1\r\nhost: localhost\r\n" + JSON + b"content-length: -1\r\n\r\n{}",
    b"POST / HTTP/1.1\r\nhost: localhost\r\n"
    + JSON
    + b"content-length: 2\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
    b"POST / HTTP/1.1\r\nhost: localhost\r\n" + JSON + b"transfer-encoding: chunked\r\n\r\nffffffffffffffffffff\r\n",
    b"POST / HTTP/1.1\r\nhost: localhost\r\n"
    + JSON
    + b"transfer-encoding: chunked\r\n\r\n"
    + b"1\r\n[\r\n" * 20_000
    + b"0\r\n\r\n",
    b"POST / HTTP/1.1\r\nhost: localhost\r\n" + JSON + b"content-length: 4\r\n\r\n\xff\xfe{\0",
    b"GET /livez HTTP/1.1\r\nhost: localhost\r\n" + b"x: y\r\n" * 2_000 + b"\r\n",
)


async def test_odd_requests_get_an_answer_or_an_end_and_trouble_nobody_else(
    served: int, caplog: pytest.LogCaptureFixture
) -> None:
    async def ask(sent: bytes) -> None:
        assert (await said(served, sent))[:9] in (b"", b"HTTP/1.1 ")

    async with trio.open_nursery() as nursery:
        for sent in ODD_REQUESTS:
            nursery.start_soon(ask, sent)
    assert b" 200 " in await said(served, b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n", b" 200 ")
    assert not [record for record in caplog.records if record.levelname in ("WARNING", "ERROR", "CRITICAL")]


async def test_probes_and_transactions_pass_the_queries_that_wait_for_their_share(tmp_path, monkeypatch):
    home, harness = two_accounts(tmp_path / "asked")
    sent, answered = harness.transfer(0, harness.account(1), 250), []
    async with entered(home, is_public=True) as (_, _, http), trio.open_nursery() as nursery:

        async def ask(name, headers, **params):
            if name.startswith("/"):
                answer = await http.get(name, headers=headers)
            else:
                answer = await http.post("/", json=call(name, **params), headers=headers)
                assert "result" in answer.json()
            answered.append(name)

        with monkeypatch.context() as patch:  # one query that seems to compute for an hour
            patch.setattr(query_share, "time", SimpleNamespace(thread_time=iter((0, 3600)).__next__))
            await ask("blockchain", BEARER)
        for name, headers in product(("/", "/tasks", "/metrics", "/model", "status", "health", "head"), (BEARER, {})):
            nursery.start_soon(ask, name, headers)
        await wait_all_tasks_blocked()
        with trio.fail_after(DEADLINE_S):
            for name, headers in product(("/livez", "/readyz"), (BEARER, {})):
                await ask(name, headers)
            await ask("broadcast_tx", BEARER, transaction=sent.encoded.hex())
        nursery.cancel_scope.cancel()
    assert answered == ["blockchain", "/livez", "/livez", "/readyz", "/readyz", "broadcast_tx"]


@pytest.mark.parametrize(
    "body",
    [
        *(b"{}", b"[]", b"7", b"null", b'{"error":1}', b'{"error":{}}', b'{"error":{"code":"x","message":"y"}}'),
        *(b'{"error":{"code":1}}', b"[" * 100_000, b'{"result":' + b"9" * 5_000 + b"}", b"\xff"),
    ],
)
def test_whatever_else_answers_under_the_address_of_a_node_is_told_in_words(body: bytes) -> None:
    with answering(body) as url, RpcClient(url) as client, pytest.raises(UnreachableError):
        client.call("status")
