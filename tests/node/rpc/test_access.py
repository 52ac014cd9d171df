"""Who may change a node over RPC, by where a request comes from and what it carries."""

from pathlib import Path
from typing import Any

import httpx
import pytest

from bflnode.node.config.home import Home, HomeError
from bflnode.node.rpc.access import is_trusted, read_token, token_of
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.server import FORBIDDEN, make_application
from tests.consensus.harness import Harness
from tests.node.nodes import opened
from tests.node.stored_homes import home_with

TOKEN = "5f" * 32
ELSEWHERE = "192.0.2.7"  # of the addresses for documentation: the request never leaves this process


@pytest.mark.parametrize(
    ("client", "headers", "trusted"),
    [
        ("127.0.0.1", {}, True),
        ("127.8.0.1", {}, True),
        ("::1", {}, True),
        ("::ffff:127.0.0.1", {}, True),
        ("127.0.0.1", {"x-forwarded-for": ELSEWHERE}, False),
        ("127.0.0.1", {"x-forwarded-for": ELSEWHERE, "authorization": f"Bearer {TOKEN}"}, True),
        *(
            ("127.0.0.1", {name: "1"}, False)
            for name in (
                "x-real-ip",
                "x-forwarded-proto",
                "X_Forwarded_Host",
                "cf-connecting-ip",
                "true-client-ip",
                "via",
            )
        ),
        ("127.0.0.1", {"host": "localhost", "user-agent": "curl", "x-request-id": "7"}, True),
        (ELSEWHERE, {}, False),
        ("::ffff:192.0.2.7", {}, False),
        ("", {}, False),
        (ELSEWHERE, {"authorization": f"Bearer {TOKEN}"}, True),
        (ELSEWHERE, {"authorization": f"bearer  {TOKEN}"}, True),
        (ELSEWHERE, {"authorization": f"Basic {TOKEN}"}, False),
        (ELSEWHERE, {"authorization": f"Bearer {TOKEN[:-1]}"}, False),
        (ELSEWHERE, {"authorization": "Bearer "}, False),
        (ELSEWHERE, {"authorization": "Bearer ü"}, False),
    ],
)
def test_this_machine_and_who_has_the_token_are_trusted(client: str, headers: dict[str, str], trusted: bool) -> None:
    assert is_trusted(client, headers, TOKEN) is trusted


def test_without_a_token_nobody_else_is_trusted() -> None:
    assert not is_trusted(ELSEWHERE, {"authorization": "Bearer "}, None)


def test_a_token_is_made_once_for_its_owner_only(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.run.mkdir()
    token = token_of(home)
    assert token_of(home) == read_token(home.rpc_token_file) == token
    assert home.rpc_token_file.stat().st_mode & 0o777 == 0o600
    home.rpc_token_file.write_text("\n")
    with pytest.raises(HomeError, match="has no token: copy"):
        read_token(home.rpc_token_file)
    assert token_of(home) not in ("", token), "an empty file would let everybody in"


async def test_another_machine_reads_without_the_token_and_changes_with_it(tmp_path: Path) -> None:
    harness = Harness()
    async with opened([home_with(tmp_path / "home", harness.genesis, harness.keys[0])]) as [node]:
        asked = httpx.ASGITransport(make_application(RpcMethods(node, ""), TOKEN), client=(ELSEWHERE, 1))
        async with httpx.AsyncClient(transport=asked, base_url="http://127.0.0.1") as http:

            async def call(method: str, headers: dict[str, str] | None = None, **params: Any) -> Any:
                request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
                return (await http.post("/", json=request, headers=headers)).json()

            assert "result" in await call("status")
            transaction = harness.transfer(0, harness.account(1), 1).encoded.hex()
            assert "result" in await call("broadcast_tx", transaction=transaction)
            for method in ("ban", "unban", "create_snapshot", "delete_snapshot"):
                assert (await call(method))["error"]["code"] == FORBIDDEN
            assert node.network.banned() == ()
            banned = await call("ban", {"authorization": f"Bearer {TOKEN}"}, target="192.0.2.9")
            assert banned["result"]["target"] == "192.0.2.9"
