"""Whose connections are, by IPv4 and IPv6, and where names lead; real sockets on loopback."""

import socket
from typing import Any

import pytest

from bflnode.node.p2p.network import TransportError
from bflnode.node.p2p.transport.streams import PeerId
from tests.node.networks import eventually, networks


def has_ipv6() -> bool:
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


@pytest.mark.parametrize(
    ("listen", "host"),
    [("/ip6/::1", "::1"), ("/ip6/::", "127.0.0.1"), ("/ip6/::", "::1"), ("/ip4/0.0.0.0", "127.0.0.1")],
)
async def test_a_peer_is_known_counted_and_banned_by_its_address(listen: str, host: str) -> None:
    if ":" in listen and not has_ipv6():
        pytest.skip("this machine has no IPv6")
    async with networks(2, listen=(f"{listen}/tcp/0",)) as [(node, _), (peer, _)]:
        start = f"/ip6/{host}" if ":" in host else f"/ip4/{host}"
        there, back = (f"{start}/tcp/{network.addresses[0].split('/tcp/')[1]}" for network in (node, peer))
        await peer.dial(there)
        await eventually(lambda: node.peers() == (peer.peer_id,))
        assert (node.remote_address(peer.peer_id), peer.remote_address(node.peer_id)) == (host, host)
        assert node._gate._open == {host: 1}
        await node.ban(host)
        assert node.peers() == ()
        with pytest.raises(TransportError):
            await peer.dial(there)
        assert node.statistics()["turned_away"] == {"banned": 1}
        with pytest.raises(TransportError, match=f"{host} is banned here; `bflnode peers unban {host}` lifts the ban"):
            await node.dial(back)


async def test_names_are_those_that_the_system_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    """As of other containers, which no DNS server knows; the first address of this one leads nowhere."""
    usual = socket.getaddrinfo
    known = {"node1": ("127.0.0.2", "127.0.0.1")}
    asked = []

    def find(name: str, port: Any, family: int, kind: int, *others: int) -> list[Any]:
        if not name.startswith("node"):
            return usual(name, port, family, kind, *others)
        asked.append((name, family))
        if name not in known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, kind, 6, "", (address, 0)) for address in known[name]]

    async with networks(2) as [(node, _), (peer, _)]:
        port = node.addresses[0].split("/")[4]
        monkeypatch.setattr(socket, "getaddrinfo", find)
        await peer.dial(f"/dns/node1/tcp/{port}/p2p/{node.peer_id}")
        assert peer.remote_address(node.peer_id) == "127.0.0.1"
        await peer.disconnect(node.peer_id)
        with pytest.raises(TransportError, match="cannot resolve the host name node2: Name or service not known"):
            await peer.dial(f"/dns6/node2/tcp/{port}/p2p/{node.peer_id}")
        assert asked == [("node1", socket.AF_UNSPEC), ("node2", socket.AF_INET6)]


async def test_sockets_are_kept_free_for_the_hosts_of_peers_that_are_named_by_names() -> None:
    async with networks(2) as [(node, _), (peer, _)]:
        node.remember(f"/dns/localhost/tcp/{peer.addresses[0].split('/')[4]}/p2p/{peer.peer_id}")
        await eventually(lambda: node.places.is_reserved_host("127.0.0.1"))
        assert node.remembered() == (PeerId(peer.peer_id),)
