import json
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from hypercorn.config import Config
from prometheus_client.parser import text_string_to_metric_families
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from bflnode.consensus.chain.specification import MAX_PHASE_MS
from bflnode.consensus.chain.transaction import Transaction, Transfer, sign_transaction
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Signature
from bflnode.node.api.client import RpcClient
from bflnode.node.api.errors import UnreachableError
from bflnode.node.api.token import read_token
from bflnode.node.audit import payouts
from bflnode.node.config.home import Home, HomeError
from bflnode.node.queries import reader
from bflnode.node.rpc import server as rpc
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.server import INVALID_PARAMS, INVALID_REQUEST, METHOD_NOT_FOUND, NOT_FOUND, PARSE_ERROR, REFUSED
from bflnode.node.runtime.node import Node
from tests.consensus.economy.contract_harness import ordered
from tests.consensus.harness import Harness
from tests.node.networks import eventually
from tests.node.nodes import bearer, finish_late, opened
from tests.node.stored_homes import home_of, home_with
from tests.waiting import DEADLINE_S

BALANCE = 1_000


@dataclass
class Running:
    """A running node with its RPC, asked over loopback."""

    node: Node
    url: str
    http: httpx.AsyncClient

    @property
    def token(self) -> str:
        return read_token(self.node.home.rpc_token_file)

    async def post(self, body: Any, **headers: str) -> httpx.Response:
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        return await self.http.post(self.url, content=content, headers={"content-type": "application/json", **headers})

    async def call(self, method: str, **params: Any) -> Any:
        answer = await self.post({"jsonrpc": "2.0", "id": 7, "method": method, "params": params})
        assert answer.status_code == 200
        assert answer.json()["id"] == 7
        return answer.json()

    async def result(self, method: str, **params: Any) -> Any:
        answer = await self.call(method, **params)
        assert "error" not in answer, answer
        return answer["result"]

    async def included(self, sent: Transaction) -> Any:
        """The transaction once a block has it."""
        with trio.fail_after(DEADLINE_S):
            while True:
                changed = self.node.chain.changed
                found = await self.result("tx", reference=sent.id.hex())
                if found["status"] == "included":
                    return found
                await changed.wait()


def two_accounts(root: Path, actor: int = 0) -> tuple[Home, Harness]:
    """The home of one of two accounts, of which the first is the only validator: it needs nobody to make blocks."""
    harness = Harness(actors=2, stakes=(10,), deadlines={"registration_ms": MAX_PHASE_MS})
    return home_with(root, harness.genesis, harness.keys[actor]), harness


@asynccontextmanager
async def running(home: Home) -> AsyncIterator[Running]:
    async with opened([home]) as [node], trio.open_nursery() as nursery:
        url: str = await nursery.start(rpc.serve, node)
        nursery.start_soon(node.run)
        async with httpx.AsyncClient(trust_env=False, timeout=DEADLINE_S, headers=bearer(home)) as http:
            yield Running(node, url, http)
        nursery.cancel_scope.cancel()


@pytest.fixture
def validator(tmp_path: Path) -> tuple[Home, Harness]:
    return two_accounts(tmp_path / "validator")


async def test_status_is_of_this_node_and_chain(validator: tuple[Home, Harness]) -> None:
    home, harness = validator
    async with running(home) as asked:
        status = await asked.result("status")
        wanted = {
            "chain_id": harness.genesis.chain_id.hex(),
            "node_id": str(asked.node.network.peer_id),
            "account": account_text(harness.account(0)),
            "balance": BALANCE,
            "running": True,
            "name": "tested",
            "rpc": asked.url,
            "peers": 0,
            "syncing": False,
        }
        assert {key: status[key] for key in wanted} == wanted


async def test_transfer_that_is_broadcast_ends_in_a_block(validator: tuple[Home, Harness]) -> None:
    home, harness = validator
    sent = harness.transfer(0, harness.account(1), 250)
    async with running(home) as asked:
        answer = await asked.result("broadcast_tx", transaction=sent.encoded.hex())
        assert answer == {"id": sent.id.hex(), "status": "waiting"}
        found = await asked.included(sent)
        block = await asked.result("block", reference=found["height"])
        assert [entry["id"] for entry in block["transactions"]] == [sent.id.hex()]
        receiver = await asked.result("account", reference=account_text(harness.account(1)))
        assert receiver["balance"] == BALANCE + 250
        own = await asked.result("account")
        assert (own["nonce"], own["next_nonce"]) == (1, 1)
        verification = await asked.result("verify", reexecute=True)
        assert (verification["is_valid"], verification["transactions"]) == (True, 1)
        assert verification["verified"] >= found["height"]


async def test_a_running_node_finds_its_payouts_again_and_says_how_far_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "PROGRESS_EVERY_S", 0.001)
    harness = ordered()
    harness.play_round()
    heard: list[tuple[int, int]] = []
    is_heard, audit = threading.Event(), payouts.audit_payouts

    def audit_slowly(*chain: Any, progress: Callable[..., None], **settings: Any) -> Any:
        def tell(*place: int) -> None:
            progress(*place)
            is_heard.wait(DEADLINE_S)

        return audit(*chain, progress=tell, **settings)

    def hear(*place: int) -> None:
        heard.append(place)
        is_heard.set()

    monkeypatch.setattr(payouts, "audit_payouts", audit_slowly)
    async with running(home_of(tmp_path / "home", harness)) as asked:
        with RpcClient(asked.url, asked.token) as client:
            live = reader.LiveReader(client)
            answer = await trio.to_thread.run_sync(live.audit, hear)
        assert await asked.result("audit_progress") is None
    assert (answer["is_valid"], answer["payouts"]) == (True, 1)
    assert heard == sorted(heard)
    assert {tip for _, tip in heard} == {len(harness.blocks)}


async def test_next_nonce_counts_what_waits(tmp_path: Path) -> None:
    home, harness = two_accounts(tmp_path / "client", actor=1)
    waiting = harness.transfer(1, harness.account(0), 1)
    async with running(home) as asked:
        await asked.result("broadcast_tx", transaction=waiting.encoded.hex())
        assert (await asked.result("account"))["next_nonce"] == 1
        assert (await asked.result("unconfirmed_txs"))["txs"][0]["id"] == waiting.id.hex()
        assert (await asked.result("tx", reference=waiting.id.hex()))["status"] == "waiting"


async def test_what_is_not_valid_yet_says_why_and_holds_up_nothing(validator: tuple[Home, Harness]) -> None:
    """Somebody has bonded whose node isn't there, so the only one that votes may leave in part."""
    home, harness = validator
    newcomer, leaving, less = harness.bond(1, 4), harness.unbond(0, 5), harness.unbond(0, 1)
    async with running(home) as asked:
        await asked.result("broadcast_tx", transaction=newcomer.encoded.hex())
        await asked.included(newcomer)
        await asked.result("broadcast_tx", transaction=leaving.encoded.hex())
        obstacle = (await asked.result("tx", reference=leaving.id.hex()))["obstacle"]
        assert obstacle.startswith("validators-away: ")
        assert "wait until they vote or are jailed" in obstacle
        assert (await asked.result("account"))["next_nonce"] == 0
        await asked.result("broadcast_tx", transaction=less.encoded.hex())
        await asked.included(less)


async def test_refused_transaction_names_the_reason(validator: tuple[Home, Harness]) -> None:
    home, harness = validator
    forged = replace(harness.transfer(0, harness.account(1), 1), signature=Signature(bytes(64)))
    poor = sign_transaction(harness.keys[0], harness.genesis.chain_id, Transfer(harness.account(1), BALANCE + 1))
    async with running(home) as asked:
        for transaction, reason in ((forged, "bad-signature"), (poor, "insufficient-funds")):
            error = (await asked.call("broadcast_tx", transaction=transaction.encoded.hex()))["error"]
            assert (error["code"], error["data"]) == (REFUSED, {"reason": reason})
        error = (await asked.call("broadcast_tx", transaction="0102"))["error"]
        assert (error["code"], error["data"]) == (REFUSED, {"reason": "malformed"})


async def test_who_sees_a_transaction_in_a_block_sees_what_it_did(
    validator: tuple[Home, Harness], monkeypatch: pytest.MonkeyPatch
) -> None:
    home, harness = validator
    sent = harness.transfer(0, harness.account(1), 250)
    async with running(home) as asked:
        finish_late(asked.node, monkeypatch)
        await asked.result("broadcast_tx", transaction=sent.encoded.hex())
        while (await asked.result("tx", reference=sent.id.hex()))["status"] != "included":
            pass
        assert (await asked.result("account", reference=account_text(harness.account(1))))["balance"] == BALANCE + 250


async def test_what_a_node_does_can_be_seen_while_others_wait_for_its_disk(validator: tuple[Home, Harness]) -> None:
    async with opened([validator[0]]) as [node], trio.open_nursery() as nursery, node.chain.in_step:
        methods = RpcMethods(node, "")
        nursery.start_soon(methods.call, "account", {})
        await eventually(lambda: node.chain.in_step.statistics().tasks_waiting == 1)
        with trio.fail_after(DEADLINE_S):
            assert await methods.call("debug_tasks", {})


@pytest.mark.parametrize(
    ("method", "params", "code", "message"),
    [
        ("nonsense", {}, METHOD_NOT_FOUND, "methods are"),
        ("__init__", {}, METHOD_NOT_FOUND, "methods are"),
        ("block", {"height": 1}, INVALID_PARAMS, "it takes reference"),
        ("block", {}, INVALID_PARAMS, "'reference' is missing"),
        ("blockchain", {"count": "many"}, INVALID_PARAMS, "of type str, not int"),
        ("blockchain", {"count": True}, INVALID_PARAMS, "of type bool, not int"),
        ("status", {"number": 1}, INVALID_PARAMS, "it takes none"),
        ("broadcast_tx", {"transaction": "xyz"}, INVALID_PARAMS, "not hexadecimal"),
        ("block", {"reference": 5000}, NOT_FOUND, "blocks"),
        ("account", {"reference": "ffffffff"}, NOT_FOUND, "there is no account"),
    ],
)
async def test_wrong_call_is_an_error_with_its_cause(
    validator: tuple[Home, Harness], method: str, params: dict[str, Any], code: int, message: str
) -> None:
    async with running(validator[0]) as asked:
        error = (await asked.call(method, **params))["error"]
        assert error["code"] == code
        assert message in error["message"]


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"{", PARSE_ERROR),
        (b"[" * 100_000, PARSE_ERROR),
        (b"\xff\xfe", PARSE_ERROR),
        ([{"jsonrpc": "2.0", "id": 1, "method": "status"}], INVALID_REQUEST),
        ("status", INVALID_REQUEST),
        ({"id": 1, "method": "status"}, INVALID_REQUEST),
        ({"jsonrpc": "2.0", "id": 1, "method": 5}, INVALID_REQUEST),
        ({"jsonrpc": "2.0", "id": {}, "method": "status"}, INVALID_REQUEST),
        ({"jsonrpc": "2.0", "id": True, "method": "status"}, INVALID_REQUEST),
        ({"jsonrpc": "2.0", "id": 1.0, "method": "none"}, METHOD_NOT_FOUND),
        (b'{"jsonrpc": "2.0", "id": NaN, "method": "status"}', INVALID_REQUEST),
        (b'{"jsonrpc": "2.0", "id": "\\ud800", "method": "none"}', METHOD_NOT_FOUND),
        ({"jsonrpc": "2.0", "id": 1, "method": "status", "params": [1]}, INVALID_PARAMS),
    ],
)
async def test_malformed_request_is_answered_with_its_code(
    validator: tuple[Home, Harness], body: Any, code: int
) -> None:
    async with running(validator[0]) as asked:
        answer = await asked.post(body)
        assert answer.status_code == 200
        assert answer.json()["error"]["code"] == code


async def test_empty_array_means_no_parameters(validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        answer = await asked.post({"jsonrpc": "2.0", "id": 1, "method": "status", "params": []})
        assert answer.json()["result"]["chain_id"] == (await asked.call("status"))["result"]["chain_id"]


async def test_notification_gets_no_answer(validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        for request in ({"method": "status"}, {"method": "unknown"}, {"method": "status", "params": [1]}):
            answer = await asked.post({"jsonrpc": "2.0", **request})
            assert (answer.status_code, answer.content) == (204, b"")
        assert (await asked.post({"jsonrpc": "2.0", "method": 1})).json()["error"]["code"] == INVALID_REQUEST


async def test_host_name_needs_the_setting_or_the_token(
    validator: tuple[Home, Harness], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BFLNODE_RPC__HOST_NAMES", "Node.example.org")
    ban = {"jsonrpc": "2.0", "id": 1, "method": "ban", "params": {"target": "192.0.2.7"}}
    async with running(validator[0]) as asked:
        assert (await asked.post(ban, host="node.example.org:443", authorization="")).json()["error"][
            "code"
        ] == rpc.FORBIDDEN
        assert (await asked.post(ban, host="other.example.org", authorization="Bearer wrong")).status_code == 403
        assert "result" in (await asked.post(ban, host="other.example.org")).json()


async def test_request_that_is_too_large_is_refused(validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        answer = await asked.post(b" " * (rpc.MAX_REQUEST_BYTES + 1))
        assert answer.status_code == 413


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"content-type": "text/plain"}, 415),
        ({"content-type": "Application/JSON"}, 200),
        ({"host": "evil.example", "authorization": ""}, 403),
        ({"host": "localhost.evil.example:26657", "authorization": ""}, 403),
        ({"host": "[127.0.0.1:26657", "authorization": ""}, 403),
        ({"origin": "http://evil.example"}, 403),
        ({"origin": "null"}, 403),
        ({"host": "localhost:26657"}, 200),
        ({"host": "[::1]:26657"}, 200),
    ],
)
async def test_what_a_page_of_another_site_could_send_is_refused(
    validator: tuple[Home, Harness], headers: dict[str, str], status: int
) -> None:
    async with running(validator[0]) as asked:
        answer = await asked.post({"jsonrpc": "2.0", "id": 1, "method": "status"}, **headers)
        assert answer.status_code == status


async def test_page_of_the_node_itself_may_ask(validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        answer = await asked.post({"jsonrpc": "2.0", "id": 1, "method": "status"}, origin=asked.url)
        assert answer.status_code == 200


async def test_node_that_has_all_it_needs_is_live_and_ready(validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        for path in ("/livez", "/readyz"):
            assert (await asked.http.get(asked.url + path)).status_code == 200
        assert await asked.result("health") == {"ready": True, "reasons": [], "findings": []}


async def test_node_without_peers_is_live_but_not_ready(tmp_path: Path) -> None:
    home, _ = two_accounts(tmp_path / "client", actor=1)
    async with running(home) as asked:
        assert (await asked.http.get(asked.url + "/livez")).status_code == 200
        ready = await asked.http.get(asked.url + "/readyz")
        assert (ready.status_code, "no peer is connected" in ready.text) == (503, True)
        assert (await asked.result("health"))["ready"] is False


async def test_metrics_are_readable_by_prometheus(validator: tuple[Home, Harness]) -> None:
    home, harness = validator
    async with running(home) as asked:
        sent = harness.transfer(0, harness.account(1), 1)
        await asked.result("broadcast_tx", transaction=sent.encoded.hex())
        height = (await asked.included(sent))["height"]
        text = (await asked.http.get(asked.url + "/metrics")).text
        samples = {
            (sample.name, sample.labels.get("phase")): sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
        }
        assert samples["bflnode_height", None] >= height
        assert samples["bflnode_balance_microtokens", None] == BALANCE - 1
        assert samples["bflnode_phase", "idle"] == 1
        assert samples["bflnode_phase", "commit"] == 0


async def test_consensus_state_names_the_leader(validator: tuple[Home, Harness]) -> None:
    home, harness = validator
    async with running(home) as asked:
        state = await asked.result("consensus_state")
        assert state["leader"] == account_text(harness.account(0))
        assert state["height"] == asked.node.chain.height + 1


async def test_a_host_by_another_name_than_localhost_answers_its_own_commands(tmp_path: Path) -> None:
    harness = Harness(actors=1)
    named = "127.1"  # the system resolves it, and it isn't written as addresses are
    home = home_with(tmp_path / "home", harness.genesis, harness.keys[0], rpc={"host": named, "port": 0})
    async with running(home) as asked:
        assert asked.url.startswith("http://127.0.0.1:")
        assert (await asked.result("status"))["rpc"] == asked.url


async def test_port_that_is_taken_is_refused_with_what_to_do(tmp_path: Path, validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        port = int(asked.url.rsplit(":", 1)[1])
        harness = validator[1]
        other = home_with(tmp_path / "other", harness.genesis, harness.keys[1], rpc={"port": port})
        async with opened([other]) as [node]:
            with pytest.raises(HomeError, match="--rpc-port"):
                await rpc.serve(node)


async def test_connections_that_clients_have_closed_take_no_places(tmp_path: Path) -> None:
    """A hundred commands in a row, each with a connection of its own."""
    home, _ = two_accounts(tmp_path / "home")
    async with opened([home]) as [node], trio.open_nursery() as nursery:
        url: str = await nursery.start(rpc.serve, node)

        def ask(times: int) -> list[int]:
            heights = []
            for _ in range(times):
                with RpcClient(url, read_token(home.rpc_token_file)) as client:
                    heights.append(client.call("head")["height"])
            return heights

        assert len(await trio.to_thread.run_sync(ask, 2 * rpc.MAX_CONNECTIONS)) == 2 * rpc.MAX_CONNECTIONS
        nursery.cancel_scope.cancel()


async def test_clients_that_ask_and_never_read_lose_their_places(monkeypatch: pytest.MonkeyPatch) -> None:
    async def answer(_: Request) -> Response:
        return Response(bytes(40_000_000))  # more than the system holds for both sides

    monkeypatch.setattr(rpc, "MAX_CONNECTIONS", 2)
    monkeypatch.setattr(rpc, "SEND_TIMEOUT_S", 0.5)
    connections = rpc.Connections(Starlette(routes=[Route("/", answer)]), Config())
    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, connections.serve, 0, host="127.0.0.1"))
        port = listener.socket.getsockname()[1]
        silent = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(2)]
        for stream in silent:
            await stream.send_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        await eventually(lambda: len(connections._open) == 2)
        await eventually(lambda: not connections._open)
        async with httpx.AsyncClient(trust_env=False, timeout=DEADLINE_S) as http:
            assert len((await http.get(f"http://127.0.0.1:{port}/")).content) == 40_000_000
        nursery.cancel_scope.cancel()


async def whole_response(port: int, request: str) -> bytes:
    """All that arrives until the server closes the connection."""
    with trio.fail_after(DEADLINE_S):
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(f"{request}\r\nconnection: close\r\n\r\n".encode())
            return b"".join([piece async for piece in stream])


async def test_valid_but_unusual_requests_are_answered(validator: tuple[Home, Harness]) -> None:
    async with running(validator[0]) as asked:
        port = int(asked.url.rsplit(":", 1)[1])
        for request, status in (
            ("GET /readyz HTTP/1.0", b"200"),
            (f"GET {asked.url}/livez?a HTTP/1.1\r\nhost: other.example", b"200"),
            ("GET http://other.example/livez HTTP/1.1\r\nhost: localhost", b"403"),
        ):
            assert (await whole_response(port, request)).split()[1] == status
        assert set((await asked.http.put(asked.url)).headers["allow"].split(", ")) == {"GET", "HEAD", "POST"}


@asynccontextmanager
async def serving(answer: Callable[[Request], Any]) -> AsyncIterator[tuple[rpc.Connections, int]]:
    """The node's HTTP server with one route, and its port."""
    config = Config()
    config.keep_alive_timeout = 2 * DEADLINE_S
    connections = rpc.Connections(Starlette(routes=[Route("/", answer, methods=["GET", "POST"])]), config)
    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, connections.serve, 0, host="127.0.0.1"))
        yield connections, listener.socket.getsockname()[1]
        connections.cut()
        nursery.cancel_scope.cancel()


async def test_a_download_closes_its_connection_if_asked() -> None:
    async def answer(_: Request) -> Response:
        return rpc._Download(iter([b"model"]), headers={"content-length": "5"})

    async with serving(answer) as (_, port):
        for _ in range(10):  # trio schedules at random
            assert (await whole_response(port, "GET / HTTP/1.1\r\nhost: a")).endswith(b"model")


async def test_idle_connections_give_way_and_busy_ones_make_a_refusal_that_names_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rpc, "MAX_CONNECTIONS", 2)
    working = []

    async def answer(request: Request) -> Response:
        if request.method == "GET":
            working.append(request)
            await trio.sleep_forever()
        return Response(b'{"result": 1}')

    async with serving(answer) as (connections, port):
        with RpcClient(f"http://127.0.0.1:{port}") as client:
            idle = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(2)]
            await eventually(lambda: len(connections._open) == 2)
            assert await trio.to_thread.run_sync(client.call, "head") == 1

        busy = []
        for count in (1, 2):
            busy.append(await trio.open_tcp_stream("127.0.0.1", port))
            await busy[-1].send_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            await eventually(lambda count=count: len(working) == count)
        with (
            client,
            pytest.raises(UnreachableError, match=r"503 \(this node is answering 2 requests, which is its limit"),
        ):
            await trio.to_thread.run_sync(client.call, "head")
        for stream in (*idle, *busy):
            await stream.aclose()
