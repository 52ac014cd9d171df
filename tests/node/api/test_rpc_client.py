"""The RPC client's HTTP behaviour, against a scripted server on loopback."""

import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Barrier, Event, Thread

import pytest

from bflnode.node.api import client
from bflnode.node.api.client import RpcClient, fetch_model
from bflnode.node.api.errors import UnreachableError
from tests.node.notifications.receivers import certificate
from tests.waiting import DEADLINE_S

RESULT = b'{"result": 7}'


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.seen.append(
            {"path": self.path, "login": self.headers["authorization"], "port": self.client_address}
        )
        self.server.script(self)

    do_POST = do_GET  # noqa: N815 - the name is http.server's

    def reply(self, content=RESULT, status=200, **headers):
        self.server.body = self.rfile.read(int(self.headers["content-length"] or 0))
        self.send_response(status)
        for name, value in {"content-length": len(content), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


@contextmanager
def serving(script=Handler.reply, tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.script, server.seen, server.address = script, [], f"127.0.0.1:{server.server_port}"
        server.url = f"{'https' if tls else 'http'}://{server.address}"
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def test_calls_share_a_connection_and_ignore_the_environments_proxy(monkeypatch):
    text = "größe" * 100_000
    with serving() as proxy, serving() as server:
        for name in ("http_proxy", "HTTP_PROXY", "all_proxy"):
            monkeypatch.setenv(name, proxy.url)
        monkeypatch.setenv("no_proxy", "")
        with RpcClient(server.url) as node:
            assert [node.call("head"), node.call("head", text=text)] == [7, 7]
    assert json.loads(server.body) == {"jsonrpc": "2.0", "id": 1, "method": "head", "params": {"text": text}}
    assert (proxy.seen, server.seen[0]) == ([], server.seen[1])


def test_a_connection_that_the_server_has_closed_is_replaced():
    closed = Event()

    def hang_up(handler):
        handler.reply()
        handler.connection.shutdown(socket.SHUT_RDWR)
        closed.set()

    with serving(hang_up) as server, RpcClient(server.url) as node:
        assert node.call("head") == 7
        assert closed.wait(DEADLINE_S)
        assert node.call("head") == 7


def test_threads_share_a_client():
    both_asked = Barrier(2, timeout=DEADLINE_S)

    def together(handler):
        both_asked.wait()
        handler.reply()

    with serving(together) as server, RpcClient(server.url) as node, ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda method: node.call(method, timeout_s=None), ["audit", "head"])) == [7, 7]


@pytest.mark.parametrize(
    ("login", "token", "header"),
    [
        ("", None, None),
        ("", "abc", "Bearer abc"),
        ("me:p%40ss@", "abc", "Basic bWU6cEBzcw=="),
        ("me:ü%C3%BC@", None, "Basic bWU6w7zDvA=="),
    ],
)
def test_token_or_login_is_sent(login, token, header):
    with serving() as server, RpcClient(f"http://{login}{server.address}", token) as node:
        node.call("head")
    assert server.seen[0]["login"] == header


def test_only_the_redirect_to_a_final_slash_is_followed_and_at_the_same_server():
    def redirect(handler):
        if handler.path.startswith("/a%20b/"):
            handler.reply()
        else:
            handler.reply(b"moved", 308, location=f"{elsewhere.url}/a%20b/")

    with serving() as elsewhere, serving(redirect) as server:
        with RpcClient(f"{server.url}/a b") as node:
            assert [node.call("head"), node.call("head")] == [7, 7]
        assert fetch_model(f"{server.url}/a b?cluster=0") == RESULT
        with RpcClient(f"{server.url}/other") as node, pytest.raises(UnreachableError, match=r"answers 308 \(moved\)"):
            node.call("head")
    paths = ["/a%20b", "/a%20b/", "/a%20b/", "/a%20b?cluster=0", "/a%20b/model?cluster=0", "/other"]
    assert ([one["path"] for one in server.seen], elsewhere.seen) == (paths, [])


def test_chosen_parameters_replace_those_of_a_models_url():
    with serving() as server:
        fetch_model(f"{server.url}?cluster=0&number=2", cluster=1, task="a&b", identifier=None, described=True)
    path, query = server.seen[0]["path"].split("?")
    assert (path, sorted(query.split("&"))) == ("/model", ["cluster=1", "described=true", "number=2", "task=a%26b"])


def test_a_truncated_model_is_refused():
    def truncate(handler):
        handler.reply(b"half", **{"content-length": 8, "connection": "close"})

    with serving(truncate) as server, pytest.raises(UnreachableError, match="cannot be reached"):
        fetch_model(server.url)


def test_a_late_answer_times_out_and_the_client_stays_usable():
    gave_up = Event()

    def late(handler):
        if int(handler.headers["content-length"]) > 1000:
            gave_up.wait(DEADLINE_S)
            handler.close_connection = True
        else:
            handler.reply()

    with serving(late) as server, RpcClient(server.url) as node:
        with pytest.raises(UnreachableError, match="did not answer in time"):
            node.call("head", timeout_s=0.05, padding="0" * 1000)
        gave_up.set()
        assert node.call("head") == 7


def test_a_large_request_may_wait_longer_than_a_connection(monkeypatch):
    def slow(handler):
        time.sleep(0.5)
        handler.reply()

    monkeypatch.setattr(client, "CONNECT_TIMEOUT_S", 0.1)
    with serving(slow) as server, RpcClient(server.url) as node:
        assert node.call("put", timeout_s=DEADLINE_S, content="0" * 20_000_000) == 7


def test_a_refused_connection_names_its_cause_and_no_password():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with RpcClient(f"http://me:secret@{address}") as node, pytest.raises(UnreachableError) as refusal:
            node.call("head")
    assert str(refusal.value) == (
        f"the node at http://{address} cannot be reached ([Errno 111] Connection refused): check that it is running "
        "with `bflnode status`"
    )


def test_the_refusal_of_an_unread_body_is_reported():
    with (
        serving(lambda handler: handler.send_error(413)) as server,
        RpcClient(server.url) as node,
        pytest.raises(UnreachableError, match="answers 413"),
    ):
        node.call("put", content="0" * 20_000_000)


def test_tls_checks_authority_and_host_name(tmp_path, monkeypatch):
    context, authority = certificate(tmp_path)
    with serving(tls=context) as server:
        with RpcClient(server.url) as node, pytest.raises(UnreachableError, match="SSL_CERT_FILE"):
            node.call("head")
        monkeypatch.setenv("SSL_CERT_FILE", authority)
        with RpcClient(server.url) as node:
            assert [node.call("head"), node.call("head")] == [7, 7]
        with pytest.raises(UnreachableError, match="use the host name in its certificate"):
            fetch_model(f"https://localhost:{server.server_port}")


@pytest.mark.parametrize(
    "url", ["http://127.0.0.1:x", "http://[::1", "http://127.0.0.1/\n", "http://", "127.0.0.1", ""]
)
def test_a_malformed_url_is_unreachable(url):
    with RpcClient(url) as node, pytest.raises(UnreachableError):
        node.call("head")
    with pytest.raises(UnreachableError):
        fetch_model(url)
