"""The entrance of the RPC port: what each caller reaches, and where clients send the token."""

import json
import re
import socket
from contextlib import asynccontextmanager, contextmanager
from types import SimpleNamespace
from urllib.parse import urlsplit
from urllib.request import url2pathname

import httpx
import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families

from bflnode.node.api.client import RpcClient, fetch_model
from bflnode.node.api.errors import FORBIDDEN, ForbiddenError, RpcError, UnreachableError
from bflnode.node.api.token import TOKEN_VARIABLE, read_token, token_for_url
from bflnode.node.cli.admin import page
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings
from bflnode.node.dashboard.login_links import create_code, reset_codes
from bflnode.node.queries import reader
from bflnode.node.queries.dispatch import INSPECTIONS
from bflnode.node.rpc.access import token_of
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PUBLIC_METHODS, PUBLIC_PAGES
from bflnode.node.rpc.server import make_application
from bflnode.storage.home_lock import HomeLock
from tests.node.api.test_rpc_client import serving
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_program, opened
from tests.node.rpc.answering import answering
from tests.node.rpc.test_server import running, two_accounts
from tests.node.stored_homes import home_of, learned

TOKEN = "5f" * 32
BEARER = {"authorization": f"Bearer {TOKEN}"}

OPEN = {"/livez", "/readyz", "/login", "/logout", "/page.css", "/page.js"}

CLOSED_METHODS = {
    *("ban", "unban", "broadcast_tx", "create_snapshot", "delete_snapshot", "snapshots", "net_info", "debug_tasks"),
    *("journal", "learning_curve", "verdict", "pending_work", "privacy_context", "publishing", "check_decision"),
    *("verify", "audit", "audit_progress"),
}


@asynccontextmanager
async def entered(home, *, is_public=False):
    """A node, its application, and a client at a loopback address whose requests stay in this process."""
    change_settings(home, {"rpc": {"public_queries": is_public}})
    async with opened([home]) as [node]:
        application = make_application(RpcMethods(node, ""), TOKEN)
        transport = httpx.ASGITransport(application, client=("127.0.0.1", 1))
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as http:
            yield node, application, http


async def log_in(http, home):
    """Open a login link, and go on in the session's folder."""
    page = await http.get("/login", params={"code": create_code(home)}, follow_redirects=True)
    http.base_url = re.match(r".*/session-\w+/", str(page.url))[0]
    return page


def call(method, **params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


@pytest.fixture
def home(tmp_path):
    return two_accounts(tmp_path / "home")[0]


@pytest.mark.parametrize("is_public", [False, True])
async def test_only_the_listed_routes_answer_without_the_token(home, is_public):
    async with entered(home, is_public=is_public) as (_, application, http):
        endpoints, answered = application.endpoints, {}
        for name, headers in ("none", {}), ("wrong", {"authorization": "Bearer " + "0" * 64}):
            answered[name] = set()
            for method, path, _ in (*endpoints.open, *endpoints.anonymous, *endpoints.authenticated):
                response = await http.request(method, re.sub(r"{\w+}", "0", path), headers=headers)
                asks_for_login = "login" in response.headers.get("location", "") or "not logged in" in response.text
                if response.status_code != 401 and not asks_for_login:
                    answered[name].add(path.rstrip("/") or "/")

    assert answered == {"none": OPEN | {"/metrics", *(PUBLIC_PAGES | {"/model"} if is_public else ())}, "wrong": OPEN}


async def test_public_queries_open_only_the_listed_methods(home):
    async with entered(home, is_public=True) as (node, _, http):
        methods = {*RpcMethods(node, "")._own, *INSPECTIONS}
        errors = {name: (await http.post("/", json=call(name))).json().get("error", {}) for name in methods}

    assert {name for name, error in errors.items() if error.get("code") == FORBIDDEN} == CLOSED_METHODS
    assert methods - CLOSED_METHODS == PUBLIC_METHODS


async def test_only_the_token_is_a_credential_for_methods(home):
    async with entered(home) as (node, _, http):
        ban = call("ban", target="192.0.2.9")
        for given in ("", f"Basic {TOKEN}", f"Bearer {TOKEN[:-1]}", "Bearer ", b"Bearer \xfc"):
            refused = await http.post("/", json=ban, headers={"authorization": given})
            assert (refused.status_code, refused.json()["error"]["code"]) == (401, FORBIDDEN)
            assert "run/rpc.token from the node's home in --rpc-token-file" in refused.text
            assert ('error="invalid_token"' in refused.headers["www-authenticate"]) == ("Bearer" in str(given))

        home.run.mkdir(exist_ok=True)
        reset_codes(home)
        assert (await http.get("/me", headers={"accept": "text/html"})).headers["location"] == "./login?next=/me"
        await log_in(http, home)
        assert (await http.get("/me")).status_code == 200
        assert [(await http.post(path, json=ban)).status_code for path in ("/", "/%0A")] == [401, 401]
        assert node.network.banned() == ()

        for headers in (BEARER, {"authorization": f"bearer  {TOKEN}"}, {"x-bflnode-token": TOKEN}):
            assert (await http.post("/", json=ban, headers=headers)).json()["result"]["target"] == "192.0.2.9"


async def test_a_sessions_cookie_goes_only_to_its_secret_folder_and_opens_nothing_else(home):
    async with entered(home) as (_, _, http):
        home.run.mkdir(exist_ok=True)
        reset_codes(home)
        chosen = "/session-" + "0" * 32  # by somebody who then waits for the cookie at another port
        await http.get(f"{chosen}/login", params={"code": create_code(home)}, follow_redirects=True)
        [cookie] = http.cookies.jar
        assert (await http.get(f"{cookie.path}/me")).status_code == 200

        for path in ("", chosen):
            assert "cookie" not in http.build_request("GET", f"http://127.0.0.1:6006{path}/").headers
            assert (
                await http.get(f"{path}/me", headers={"cookie": f"{cookie.name}={cookie.value}"})
            ).status_code == 401
        http.cookies.clear()
        assert (await http.get(f"{cookie.path}/me")).status_code == 401


async def test_the_token_for_prometheus_opens_only_the_metrics(home):
    async with running(home) as asked, httpx.AsyncClient(base_url=asked.url, trust_env=False) as http:
        path = home.run / "metrics.token"
        scraper = {"authorization": f"Bearer {read_token(path)}"}
        assert path.stat().st_mode & 0o777 == 0o600
        assert "bflnode_home_bytes" in (await http.get("/metrics", headers=scraper)).text
        refusals = [await http.get(page, headers=scraper) for page in ("/", "/me", "/model")]
        refusals.append(await http.post("/", json=call("head"), headers=scraper))
    assert {(one.status_code, "opens only /metrics" in one.text) for one in refusals} == {(401, True)}

    home.rpc_token_file.unlink()
    token_of(home)
    assert read_token(path) not in scraper["authorization"]


async def test_probes_and_metrics_name_no_task_without_the_token(tmp_path):
    async with entered(home_of(tmp_path / "home", learned(actors=4, rounds=1))) as (_, _, http):
        basic, full = [(await http.get("/metrics", headers=headers)).text for headers in ({}, BEARER)]
        causes, reasons = [(await http.get("/readyz", headers=headers)).text for headers in ({}, BEARER)]

    families = [one for one in text_string_to_metric_families(basic) if one.name.startswith("bflnode_")]
    assert {one.name.removeprefix("bflnode_") for one in families} == {
        *("height", "validators", "peers", "syncing", "mempool_transactions", "uptime_seconds", "head_time_seconds"),
        *("ready", "problem", "warning", "stake_away_ratio", "head_age_seconds", "block_late_seconds"),
        *("clock_offset_seconds", "clock_tolerance_seconds", "standing", "slashed_microtokens"),
        *("missed_commits", "missed_commits_to_jail", "absent_seconds", "absent_seconds_to_jail"),
        *("disk_free_bytes", "disk_size_bytes", "memory_available_bytes", "memory_size_bytes"),
        "recent_learning_rounds",
    }
    assert "bflnode_accuracy" in full
    assert ("no-peers" in causes.split(), " " in causes, "no peer is connected" in reasons) == (True, False, True)


async def test_public_queries_give_no_single_sites_model(tmp_path):
    async with entered(home_of(tmp_path / "home", learned(actors=4, rounds=2)), is_public=True) as (_, _, http):

        async def model(headers=None, **choice):
            return (await http.post("/", json=call("model", **choice), headers=headers)).json()

        lines = (await http.post("/", json=call("models"))).json()["result"]
        opened_kinds = {line["kind"] for line in lines if "result" in await model(identifier=line["id"])}
        assert opened_kinds == {"initial", "cluster"}
        update = next(line for line in lines if line["kind"] == "client")
        for choice in ({"identifier": update["id"]}, {"client": update["client"], "number": "1"}):
            assert (await http.get("/model", params=choice)).status_code == 401
            assert (await model(BEARER, **choice))["result"]["id"] == update["id"]
        for cluster in (await http.post("/", json=call("clusters", number="1"))).json()["result"]["clusters"]:
            assert ("result" in await model(cluster=cluster["label"], number="1")) <= (cluster["size"] > 1)


def test_a_token_is_made_once_for_its_owner_only(tmp_path):
    home = Home(tmp_path)
    home.run.mkdir()
    token = token_of(home)
    assert token_of(home) == read_token(home.rpc_token_file) == token
    assert home.rpc_token_file.stat().st_mode & 0o777 == 0o600
    with pytest.raises(ForbiddenError, match="is itself a token") as refused:
        token_for_url(token)
    assert token not in str(refused.value)
    home.rpc_token_file.write_text("\n")
    with pytest.raises(ForbiddenError, match="has no RPC token"):
        read_token(home.rpc_token_file)
    assert token_of(home) not in ("", token), "an empty file would let everybody in"


async def test_clients_of_a_url_send_only_the_token_that_they_were_given(home, monkeypatch):
    def ask(url):
        for command in (["status"], ["health"], ["chain", "head"], ["snapshot", "create"]):
            assert "needs the RPC token" in complaint(run(*command, "--rpc", url, "--home", home.root), 1)
        assert read("health", "--rpc", url, "--rpc-token-file", home.rpc_token_file)["ready"]
        with pytest.raises(ForbiddenError, match=TOKEN_VARIABLE):
            fetch_model(url)
        with RpcClient(url, TOKEN) as client, pytest.raises(RpcError, match="is not this node's"):
            client.head()
        with reader.connect(url.replace("//", "//proxy:password@"), token_file=home.rpc_token_file) as node:
            assert node.status()["running"]
        monkeypatch.setenv(TOKEN_VARIABLE, str(home.rpc_token_file))
        with reader.connect(url) as node:
            assert node.status()["running"]

    async with running(home) as asked:
        await trio.to_thread.run_sync(ask, asked.url)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_token_file_is_read_as_an_editor_has_saved_it_unless_it_is_large(tmp_path, encoding):
    path = tmp_path / "token"
    path.write_text(f"{TOKEN}\r\n", encoding)
    assert read_token(path) == TOKEN
    path.write_text(TOKEN + "\n" * 2000, encoding)
    with pytest.raises(ForbiddenError, match="has more than 1024 bytes"):
        read_token(path)


@contextmanager
def forwarding(target):
    """A server that passes each request on to `target["url"]`, and records the Authorization headers."""

    def forward(handler):
        body = handler.rfile.read(int(handler.headers["content-length"] or 0))
        del handler.headers["content-length"]
        url, headers = target["url"] + handler.path, dict(handler.headers)
        answer = httpx.request(handler.command, url, content=body, headers=headers, trust_env=False)
        challenge = {"www-authenticate": answer.headers.get("www-authenticate", "")}
        handler.reply(answer.content, answer.status_code, **challenge)

    with serving(forward) as server:
        yield server


def ask_in_every_way(url, home, folder):
    """The errors of all kinds of clients of a URL."""
    commands = ["status"], ["health"], ["snapshot", "create"], ["model", "get", "-o", folder / "model"]
    errors = [complaint(run(*command, "--rpc", url, "--home", home.root), 1) for command in commands]
    with pytest.raises(ForbiddenError) as by_reader, reader.connect(url) as node:
        node.status()
    with pytest.raises(ForbiddenError) as by_download:
        fetch_model(f"{url}/model", token_for_url())
    return [" ".join(str(error).split()) for error in (*errors, by_reader.value, by_download.value)]


async def test_a_server_that_forwards_the_challenge_gets_the_token_only_if_the_node_lists_it(home, monkeypatch):
    monkeypatch.setenv(TOKEN_VARIABLE, str(home.rpc_token_file))
    target = {}
    with forwarding(target) as stranger, forwarding(target) as tunnel:
        change_settings(home, {"rpc": {"host_names": [tunnel.address]}})
        async with running(home) as asked:
            target["url"] = asked.url
            errors = await trio.to_thread.run_sync(ask_in_every_way, stranger.url, home, home.root)
            assert (await trio.to_thread.run_sync(read, "status", "--rpc", tunnel.url))["running"]

    assert all(f'add "{stranger.address}" to the node\'s rpc.host_names' in error for error in errors), errors
    assert {one["login"] for one in stranger.seen} == {None}


async def test_a_token_is_not_sent_to_another_node_and_only_a_default_one_is_left_out(home, tmp_path, monkeypatch):
    (path := tmp_path / "token").write_text(TOKEN)
    change_settings(home, {"rpc": {"public_queries": True}})

    def ask(url):
        with reader.connect(url, token_file=path) as node, pytest.raises(ForbiddenError, match="is not the node of"):
            node.head()
        monkeypatch.setenv(TOKEN_VARIABLE, str(path))
        assert read("chain", "head", "--rpc", url)["height"] >= 0  # a wrong token would be refused

    async with running(home) as asked:
        await trio.to_thread.run_sync(ask, asked.url)


async def test_an_unlisted_host_name_is_looked_up_only_for_the_proof(home, monkeypatch):
    resolve, names = socket.getaddrinfo, []

    def look_up(name, *rest, **named):
        names.append(name)
        return resolve("127.0.0.1", *rest, **named)

    async with running(home) as asked:
        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        with RpcClient(asked.url.replace("127.0.0.1", "node.test"), token_for_url(home.rpc_token_file)) as client:
            await trio.to_thread.run_sync(client.head)
    assert names == ["node.test", "127.0.0.1"]


async def test_a_missing_token_file_needs_a_restart_but_an_open_client_goes_on(home):
    def ask():
        with reader.connect(home.root) as node:
            node.head()
            home.rpc_token_file.unlink()
            node.head()
        return [complaint(run(command, "--home", home.root), 1) for command in ("status", "health")]

    async with opened([home]) as [node]:
        errors = await by_program(node, ask)
    assert all("restart its service" in " ".join(error.split()) for error in errors), errors


def test_a_homes_client_sends_nothing_to_the_next_holder_of_its_nodes_port(home):
    home.run.mkdir(exist_ok=True)
    token_of(home)
    with answering(b'{"result": {}}') as url:
        with HomeLock(home.root, is_node=True):
            address = {"pid": reader.running_pid(home.root), "rpc": url, "addresses": [], "node_id": "", "version": "1"}
            home.address_file.write_text(json.dumps(address))
            node = reader.connect(home.root)
            assert node.head() == {}
        with pytest.raises(UnreachableError, match="it has stopped"):
            node.head()
        with HomeLock(home.root), pytest.raises(UnreachableError, match="it has stopped"):
            node.head()  # a command with the killed node's process id


async def test_a_node_in_another_container_proves_that_it_has_the_token(home, tmp_path, monkeypatch):
    other = Home(tmp_path / "other")
    other.run.mkdir(parents=True)
    token_of(other)
    monkeypatch.setattr(reader.KnownProcess, "has_our_network", lambda _: False)

    def check():
        found = reader.find_running(home)
        with HomeLock(other.root, is_node=True):
            return found.version, reader._is_at_its_address(other, found)

    async with opened([home]) as [node]:
        version, is_taken_for_the_other = await by_program(node, check)
    assert (bool(version), is_taken_for_the_other) == (True, False)


async def test_the_browsers_arguments_have_no_login_link(home, monkeypatch):
    launched = []
    monkeypatch.setattr(page.click, "launch", launched.append)
    monkeypatch.setattr(page, "sys", SimpleNamespace(stdout=SimpleNamespace(isatty=lambda: True)))
    async with opened([home]) as [node]:
        link = (await by_program(node, lambda: read("page", "--home", home.root)))["login"]

    [file] = home.logins.glob("*.html")
    assert [url2pathname(urlsplit(one).path) for one in launched] == [str(file)]
    assert (file.stat().st_mode & 0o777, f"url={link}" in file.read_text()) == (0o600, True)
