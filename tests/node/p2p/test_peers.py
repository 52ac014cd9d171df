"""Hellos: who is a peer, what its addresses are worth, and what a liar can't do to honest nodes."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import Signature
from bflnode.consensus.state.tables import current_edition
from bflnode.node.p2p import peers as limits
from bflnode.node.p2p.address_book import MAX_PER_SOURCE
from bflnode.node.p2p.messages import ABOUT, HELLO, MAX_ABOUT_BYTES, AboutAnswer, AboutRequest, Hello, hello_payload
from bflnode.node.p2p.network import PeerId, RemoteRefusal
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.runtime.node import Node
from tests.node.networks import eventually
from tests.node.nodes import going, opened, running, small_network, until, upgrade_of
from tests.node.old_networks import old_network
from tests.node.strangers import Stranger, stranger_of, stranger_of_kind

SOMEBODY = "12D3KooWGC6TvWhfajpgX6wvJHhYvKpTGRW4xGdjw3cPhZ7fkgcz"


def peer_of(node: Node, stranger: Stranger) -> limits.Peer | None:
    return node.peers.get(stranger.network.peer_id)


async def test_both_sides_know_account_version_and_height_after_a_hello(tmp_path: Path) -> None:
    async with opened(small_network(tmp_path, validators=2).homes) as [first, second]:
        for here, there in ((first, second), (second, first)):
            await eventually(lambda here=here, there=there: here.peers.get(there.network.peer_id) is not None)
            peer = here.peers.of_account(there.key.account)
            assert peer is not None
            assert (peer.id, peer.version, peer.height) == (there.network.peer_id, there.version, 0)
            assert peer.addresses == there.network.addresses


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"chain_id": bytes(32)}, "wrong-chain"),
        ({"signature": Signature(bytes(64))}, "bad-signature"),
        ({"account": SecretKey.from_seed(bytes(32)).account}, "bad-signature"),
        ({"version": "1.0\x1b[2J"}, "malformed"),
        ({"addresses": ("/dns/a\nb/tcp/1",)}, "malformed"),
    ],
)
async def test_a_hello_that_does_not_belong_here_is_refused_with_the_reason(
    tmp_path: Path, change: dict[str, object], reason: str
) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes) as [node], stranger_of(node, greets=False) as stranger:
        stranger.chain_id = replace(node.chain.genesis, name="another").chain_id
        await eventually(lambda: HELLO in stranger.asked)
        async with stranger_of(node, seed=98) as other:
            with pytest.raises(RemoteRefusal, match=reason):
                await other.ask(HELLO, other.hello(**change))


async def test_a_hello_signed_for_another_connection_is_refused(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes) as [node], stranger_of(node) as honest, stranger_of(node, seed=98) as thief:
        with pytest.raises(RemoteRefusal, match="bad-signature"):
            await thief.ask(HELLO, honest.hello())


async def test_a_node_with_this_nodes_own_account_is_refused(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes) as [node], stranger_of(node) as twin:
        key = node.key
        payload = hello_payload(twin.network.peer_id, key.account)
        signature = key.sign("hello", twin.chain_id, payload)
        with pytest.raises(RemoteRefusal, match="another node is running with this account's key"):
            await twin.ask(HELLO, twin.hello(account=key.account, signature=signature))


async def test_addresses_that_are_none_are_passed_over_and_not_passed_on(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    junk = ("", "nonsense", "/ip4/1.2.3.4", f"nonsense/p2p/{SOMEBODY}", "/" * 256, "/ip4/1.2.3.4/tcp/1/p2p/x")
    async with opened(homes) as [node], stranger_of(node, greets=False) as stranger:
        stranger.addresses = (*junk, f"junk/p2p/{stranger.network.peer_id}")
        await stranger.ask(HELLO, stranger.hello())
        peer = peer_of(node, stranger)
        assert peer is not None
        assert peer.addresses == ()
        async with stranger_of(node, seed=98) as other:
            answer = Hello.from_bytes(await other.ask(HELLO, other.hello()), max_bytes=limits.MAX_HELLO_BYTES)
            assert answer.addresses == node.network.addresses


@pytest.mark.slow
async def test_a_peer_that_a_hello_names_is_dialled_and_greeted(tmp_path: Path) -> None:
    homes = small_network(tmp_path, validators=2).homes
    flags = {"p2p": {"persistent_peers": ()}}
    async with (
        opened(homes, **flags) as [first, second],
        going([first, second]),
        stranger_of(first, greets=False) as gossip,
    ):
        gossip.addresses = second.network.addresses
        await gossip.ask(HELLO, gossip.hello())
        await eventually(lambda: first.peers.of_account(second.key.account) is not None)


@pytest.mark.slow
async def test_a_flood_of_addresses_is_bounded_and_nobody_unknown_is_dialled_for_ever(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes, p2p={"persistent_peers": ()}) as [node], stranger_of(node) as liar:
        for batch in range(12):
            liar.addresses = tuple(
                f"/ip4/127.{batch}.{port}.1/tcp/1/p2p/{peer_id_text(bytes([batch, port]) * 16)}" for port in range(32)
            )
            await liar.ask(HELLO, liar.hello())
        discovery = node.peers.discovery
        assert discovery.waiting == len(discovery.book) == MAX_PER_SOURCE
        assert set(node.network.remembered()) <= {liar.network.peer_id}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.peers.run)
            await eventually(lambda: discovery.waiting < MAX_PER_SOURCE)
            nursery.cancel_scope.cancel()


async def test_peers_that_are_dialled_again_are_bounded_and_configured_ones_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "MAX_KEPT", 2)
    homes = small_network(tmp_path).homes
    configured = f"/ip4/127.0.0.1/tcp/1/p2p/{SOMEBODY}"
    async with opened(homes, p2p={"persistent_peers": (configured,)}) as [node]:
        seen = []
        for seed in (91, 92, 93):
            async with stranger_of(node, seed=seed, greets=False) as stranger:
                stranger.addresses = stranger.network.addresses
                await stranger.ask(HELLO, stranger.hello())
                seen.append(stranger.network.peer_id)
        assert set(node.network.remembered()) == {SOMEBODY, *seen[1:]}


async def test_a_peer_that_left_is_forgotten(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes) as [node]:
        async with stranger_of(node) as stranger:
            assert node.peers.of_account(stranger.key.account) is not None
        await eventually(lambda: node.peers.all() == ())


async def test_a_height_is_believed_until_it_proves_wrong(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes) as [node], stranger_of(node) as stranger:
        peer = stranger.network.peer_id
        node.peers.note_height(peer, 7)
        node.peers.note_height(peer, 5)
        assert node.peers.all()[0].height == 7
        node.peers.disbelieve(peer, 0)
        assert node.peers.all()[0].height == 0


async def test_a_node_behind_another_address_tells_that_one_to_its_peers(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    for host, start in (("node.example.org", "/dns/node.example.org"), ("203.0.113.7", "/ip4/203.0.113.7")):
        async with opened(homes, p2p={"external_host": host}) as [node], stranger_of(node) as stranger:
            answer = Hello.from_bytes(await stranger.ask(HELLO, stranger.hello()), max_bytes=limits.MAX_HELLO_BYTES)
            [own] = node.network.addresses
            assert answer.addresses == (start + own.removeprefix("/ip4/127.0.0.1"),)
            assert node.peers.advertised == answer.addresses


async def test_a_forwarded_port_is_advertised(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    for host, start in (("node.example.org", "/dns/node.example.org"), ("", "/ip4/127.0.0.1")):
        async with opened(homes, p2p={"external_host": host, "external_port": 443}) as [node]:
            assert node.peers.advertised == (f"{start}/tcp/443/p2p/{node.network.peer_id}",)


async def test_a_node_listens_on_ipv6(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes, p2p={"host": "::1"}) as [node]:
        assert node.network.addresses[0].startswith("/ip6/::1/tcp/")


class OldRelease(Stranger):
    """A node that speaks the protocol of 0.12.0, and says so."""

    async def on_request(self, protocol: str, sender: PeerId, data: bytes) -> bytes:
        if protocol != ABOUT:
            return await super().on_request(protocol, sender, data)
        about = AboutRequest.from_bytes(data, max_bytes=MAX_ABOUT_BYTES).about
        return AboutAnswer(replace(about, protocol=13, oldest_protocol=2, version="0.12.0"), False).to_bytes()


async def test_a_node_from_before_the_last_release_is_told_to_update_on_any_chain(tmp_path: Path) -> None:
    homes = old_network(tmp_path, edition=1).homes
    async with running(homes, training={"enabled": False}) as [node]:
        theirs = rf"it needs at least protocol 14 \(version {node.version}\), this node speaks 13 .*: update this node"
        async with stranger_of_kind(OldRelease, node, greets=False) as old:
            with pytest.raises(RemoteRefusal, match=theirs):
                await old.ask(HELLO, old.hello())
        ours = "it speaks protocol 13 (version 0.12.0), this node needs at least 14: update the other node"
        assert [refusal.reason for refusal in node.peers.refusals()] == [ours]


async def test_who_cannot_follow_an_upgraded_chain_is_told_so_and_is_no_peer_any_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it takes blocks for malformed, bans whoever has them, and finds nobody after its update."""
    monkeypatch.setattr("bflnode.node.p2p.peers.oldest_protocol", lambda edition: 12 + edition)
    homes = old_network(tmp_path, edition=1).homes
    async with running(homes, training={"enabled": False}) as [node], stranger_of_kind(OldRelease, node) as old:
        assert peer_of(node, old) is not None
        node.relay.submit(upgrade_of(node))
        await until(node, lambda: current_edition(node.chain.tree) == 2)
        await eventually(lambda: peer_of(node, old) is None)
        await eventually(lambda: old.network.last_words(old.node) is not None)
        assert re.fullmatch(
            "it needs at least protocol 14 .*: update this node", old.network.last_words(old.node) or ""
        )
        async with stranger_of(node, seed=97) as reader:
            assert peer_of(node, reader) is not None, "who says nothing of itself may read"
