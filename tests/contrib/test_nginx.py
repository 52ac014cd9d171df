"""The documented nginx configuration in front of a real node; only ports and certificate paths are replaced."""

import os
import re
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urljoin

import httpx
import pytest
import trio

from bflnode.node.api.client import RpcClient, fetch_model
from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.api.token import token_for_url
from bflnode.node.dashboard.login_links import create_code
from bflnode.node.rpc.server import serve
from tests.node.nodes import opened, small_network
from tests.waiting import DEADLINE_S, eventually

CHECKOUT = Path(__file__).parents[2]
SITE = (CHECKOUT / "contrib/nginx/bflnode.conf").read_text()
NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
HOST = "node.example.org"


@contextmanager
def nginx(folder: Path, rpc: str) -> Iterator[str]:
    request = "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out certificate.pem"
    names = f"-subj /CN={HOST} -addext subjectAltName=DNS:{HOST}"
    subprocess.run(f"{request} {names}".split(), cwd=folder, check=True, capture_output=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    site = SITE.replace("listen 443", f"listen 127.0.0.1:{port}").replace("/etc/bflnode", str(folder))
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events {}\n"
        f"http {{ access_log off; {paths}\n{site.replace('http://127.0.0.1:26657', rpc)} }}"
    )
    with subprocess.Popen([str(NGINX), "-e", "stderr", "-p", folder, "-c", "nginx.conf"]) as process:
        try:
            eventually("nginx listens", lambda: (folder / "nginx.pid").exists() or process.poll() is not None)
            yield f"https://{HOST}:{port}"
        finally:
            process.kill()


def check_dashboard(origin: str, code: str) -> None:
    base = f"{origin}/bflnode/"
    with httpx.Client(verify=ssl.create_default_context(), trust_env=False, timeout=DEADLINE_S) as browser:
        statuses = {path: browser.get(base + path).status_code for path in ("", "tasks", "model", "metrics", "livez")}
        assert statuses == {"": 401, "tasks": 401, "model": 401, "metrics": 200, "livez": 200}
        assert browser.get(base, headers={"accept": "text/html"}, follow_redirects=True).url.path == "/bflnode/login"
        landed = browser.get(f"{base}login?code={code}", follow_redirects=True).url
        assert landed.path.startswith("/bflnode/session-")
        base += landed.path.split("/")[2] + "/"
        assert {cookie.secure for cookie in browser.cookies.jar} == {True}
        page = browser.get(base, headers={"origin": origin}).raise_for_status().text
        links = set(re.findall(r'(?:href|src)="(?!data:)([^"]*)"', page))
        assert links
        for link in (*links, "metrics"):
            url = urljoin(base, link)
            assert url.startswith(base)
            assert str(browser.get(url, follow_redirects=True).raise_for_status().url).startswith(base)
        assert browser.get(f"{base}livez/", follow_redirects=True).url.path == "/bflnode/livez"
        assert browser.get(base, headers={"origin": "https://other.example.org"}).status_code == 403


def test_the_guide_links_to_the_tested_configuration() -> None:
    assert "(../../contrib/nginx/bflnode.conf)" in (CHECKOUT / "docs/how-to/operations.md").read_text()


@pytest.mark.skipif(NGINX is None, reason="nginx is not installed")
async def test_rpc_and_dashboard_work_with_tls_a_host_name_and_a_prefix(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest, **named: resolve("127.0.0.1", *rest, **named))
    home = small_network(tmp_path, validators=1).homes[0]
    model = home.load_genesis().tasks[0].specification.initial_model.hex()

    def visit(rpc: str) -> None:
        with nginx(tmp_path, rpc) as origin:
            url = f"{origin}/bflnode"
            with RpcClient(url) as client, pytest.raises(UnreachableError, match="SSL_CERT_FILE"):
                client.call("status")
            monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate.pem"))
            with RpcClient(url) as client, pytest.raises(RpcError, match="needs the RPC token"):
                client.call("status")
            token = token_for_url(home.rpc_token_file)
            with RpcClient(f"{url}/", token) as client:
                assert client.call("ban", target="192.0.2.7")["target"] == "192.0.2.7"
            expected = fetch_model(rpc, token, identifier=model)
            assert fetch_model(url, token, identifier=model) == expected
            assert fetch_model(f"{url}?identifier={model}", token) == expected
            check_dashboard(origin, create_code(home))

    settings = {"rpc": {"host_names": [HOST], "public_queries": False}, "training": {"enabled": False}}
    async with opened([home], **settings) as [node], trio.open_nursery() as nursery:
        await trio.to_thread.run_sync(visit, await nursery.start(serve, node))
        nursery.cancel_scope.cancel()
