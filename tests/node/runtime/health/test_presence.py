"""The members table of real nodes: its prediction of a halt is checked by stopping the member."""

import json

import pytest
import trio
from starlette.requests import Request

from bflnode.consensus.codec.keys import account_text
from bflnode.node.dashboard.public_pages import Pages
from bflnode.node.p2p.network import TransportError
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.runtime.health import presence
from bflnode.node.runtime.health.findings import Cause
from tests.node.command_line import run
from tests.node.networks import eventually
from tests.node.nodes import by_command, going, opened, until
from tests.node.runtime.health.test_monitor import found, impatient, joining, validators  # noqa: F401 - a fixture
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("impatient")]


@pytest.fixture(autouse=True)
def eager(monkeypatch):
    for name in ("POLL_S", "FRESH_S", "SETTLED_S"):
        monkeypatch.setattr(presence, name, 0.5)
    monkeypatch.setattr(presence, "POLL_S_PER_MEMBER", 0)


async def table_once(node, condition):
    """The first table whose `outage` meets a condition."""
    methods = RpcMethods(node, "")
    with trio.fail_after(DEADLINE_S):
        while True:
            table = await methods.call("members", {})
            if condition(table["outage"]):
                return table
            await trio.sleep(0.2)


def connections(table):
    return sorted((line["connection"], line["via"]) for line in table["members"] if line["role"] == "validator")


async def refuse_dial(address):
    raise TransportError(f"{address} is behind a firewall")


async def test_a_star_names_its_hub_before_and_after_the_halt(tmp_path, monkeypatch):
    homes = validators(tmp_path)
    hub = account_text(homes[0].load_account())
    homes[1].names_file.write_text(f'north = "{hub}"')
    async with opened(homes[1:], p2p={"port": 0}) as leaves, going(leaves):
        node = leaves[0]
        for leaf in leaves:  # otherwise they learn each other's addresses from the hub, and form a mesh
            monkeypatch.setattr(leaf.network, "dial", refuse_dial)
        async with joining(homes[:1], leaves):
            await until(node, lambda: node.chain.height >= 2)
            table = await table_once(node, lambda outage: outage["relays"] and not outage["unreported"])
            assert connections(table) == [("direct", []), ("relayed", [hub]), ("relayed", [hub]), ("self", [])]
            assert {line["version"] for line in table["members"] if line["via"]} == {node.version}
            shown = (await by_command(node, "members")).stdout
            assert shown.count("relayed by north") == 2
            assert shown.endswith("The chain halts if north stops (validators reach each other only through it).\n")
            await eventually(lambda: any(one.cause is Cause.SINGLE_RELAY for one in node.watch.warnings()))
        await eventually(lambda: found(node, Cause.NO_QUORUM) is not None)
        said = (await by_command(node, "health")).stdout
        assert "start north again" in said
        assert "this machine's network" not in said
        for path, page in Pages(RpcMethods(node, "").call).routes().items():
            if path in ("/", "/me", "/members", "/blocks", "/tasks"):
                request = Request({"type": "http", "path": path, "query_string": b""})
                assert b"The chain has halted" in (await page(request)).body
        table = await table_once(node, lambda outage: outage["has_quorum"] is False)
        assert connections(table) == [("self", []), *[("unreachable", [])] * 3]

    stopped = json.loads(run("members", "--json", "--home", homes[1].root).stdout)
    assert (stopped["online"], stopped["outage"]["has_quorum"]) == (None, None)
    assert stopped["members"][0] == table["members"][0] | {"connection": "unknown"}
    assert stopped["members"][0]["last_seen_ms"] > node.started_ms
    homes[1].last_seen_file.write_text("[")
    assert "not yet" in run("members", "--home", homes[1].root).stdout


async def test_a_mesh_of_four_tolerates_one_outage_and_then_no_other(tmp_path):
    homes = validators(tmp_path)
    async with joining(homes[:3]) as nodes:
        node = nodes[0]
        async with joining(homes[3:], nodes):
            await table_once(node, lambda outage: outage["text"] == "No single member's outage would halt the chain.")
        table, height = await table_once(node, lambda outage: outage["critical"]), node.chain.height
        assert table["outage"]["critical"] == sorted(account_text(one.key.account) for one in nodes)
        await until(node, lambda: node.chain.height > height + 1)
