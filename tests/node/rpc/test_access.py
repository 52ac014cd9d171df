"""The entrance of the RPC port: what each caller reaches, and where clients send the token."""

import json
import re
from contextlib import asynccontextmanager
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

        home.run.mkdir(exist_ok=True)
        reset_codes(home)
        assert (await http.get("/me", headers={"accept": "text/html"})).headers["location"] == "./login?next=/me"
        await http.get("/login", params={"code": create_code(home)})
        assert (await http.get("/me")).status_code == 200
        assert [(await http.post(path, json=ban)).status_code for path in ("/", "/%0A")] == [401, 401]
        assert node.network.banned() == ()

        for headers in (BEARER, {"authorization": f"bearer  {TOKEN}"}, {"x-bflnode-token": TOKEN}):
            assert (await http.post("/", json=ban, headers=headers)).json()["result"]["target"] == "192.0.2.9"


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
