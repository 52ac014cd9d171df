"""Which addresses a node tells others."""

import pytest
from multiaddr import Multiaddr

from bflnode.node.p2p.transport.listening import reachable_addresses
from tests.node.networks import networks


@pytest.mark.parametrize(
    ("bound", "told"),
    [
        ("/ip4/127.0.0.1/tcp/7", ["/ip4/127.0.0.1/tcp/7"]),
        ("/ip4/0.0.0.0/tcp/7", ["/ip4/192.0.2.7/tcp/7"]),
        ("/ip6/::/tcp/7", ["/ip6/fd00::7/tcp/7", "/ip4/192.0.2.7/tcp/7"]),
    ],
)
def test_a_wildcard_stands_for_all_addresses_of_the_machine(
    bound: str, told: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = {4: ["192.0.2.7"], 6: ["fd00::7"]}
    monkeypatch.setattr("bflnode.node.p2p.transport.listening.get_network_addrs", addresses.__getitem__)
    assert list(map(str, reachable_addresses([Multiaddr(bound)]))) == told


async def test_a_node_started_before_the_network_is_up_tells_its_addresses_once_it_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    addresses: list[str] = []
    monkeypatch.setattr("bflnode.node.p2p.transport.listening.get_network_addrs", lambda _version: addresses)
    async with networks(1, listen=("/ip4/0.0.0.0/tcp/0",)) as [(node, _)]:
        before = node.addresses
        addresses.append("192.0.2.7")
        assert node.addresses == (before[0].replace("/127.0.0.1/", "/192.0.2.7/"),)
        assert before != node.addresses
