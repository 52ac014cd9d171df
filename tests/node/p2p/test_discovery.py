"""Finding peers: after a restart, from a bootstrap address, from what peers tell, and never for long from lies."""

from pathlib import Path

import pytest
import trio

from bflnode.node.config.home import HomeError
from bflnode.node.p2p import discovery as limits
from bflnode.node.p2p.messages import PEERS, PeerAddresses
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.runtime.node import Node
from tests.node.networks import eventually
from tests.node.nodes import going, opened, small_network
from tests.node.strangers import stranger_of
from tests.waiting import DEADLINE_S

NO_TRAINING = {"enabled": False}
ALONE = {"persistent_peers": ()}


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DISCOVERY_DELAY_S", 0.0)


def knows(node: Node, other: Node) -> bool:
    return node.peers.get(other.network.peer_id) is not None


async def test_a_node_that_restarts_finds_its_network_without_configuration(tmp_path: Path) -> None:
    first_home, second_home = small_network(tmp_path, validators=2).homes
    async with opened([first_home], p2p=ALONE, training=NO_TRAINING) as [first]:
        [address] = first.network.addresses
        told = {"persistent_peers": (address,)}
        async with opened([second_home], p2p=told, training=NO_TRAINING) as [second], going([second]):
            await eventually(lambda: knows(second, first))
        assert peer_id_text(first_home.load_peer_seed()) in second_home.address_book_file.read_text()
        assert peer_id_text(second_home.load_peer_seed()) not in second_home.address_book_file.read_text()
        async with opened([second_home], p2p=ALONE, training=NO_TRAINING) as [second], going([second]):
            await eventually(lambda: knows(second, first))
            assert second.network.dialled_address(first.network.peer_id) == address


async def test_a_member_learns_from_another_that_a_third_has_moved(tmp_path: Path) -> None:
    homes = small_network(tmp_path, validators=4).homes
    async with opened(homes[:2], p2p=ALONE, training=NO_TRAINING) as [site, hub]:
        async with opened(homes[2:3], p2p=ALONE, training=NO_TRAINING) as [mover]:
            for other in (hub, mover):
                await site.network.dial(other.network.addresses[0])
            await eventually(lambda: knows(site, hub) and knows(site, mover))
        await eventually(lambda: not knows(site, mover))
        async with opened(homes[2:3], p2p={**ALONE, "host": "127.0.0.2"}, training=NO_TRAINING) as [mover]:
            await mover.network.dial(hub.network.addresses[0])
            await eventually(lambda: knows(hub, mover))
            await site.peers.discovery.ask(hub.network.peer_id)
            assert site.peers.discovery.waiting == 1
            async with going([site]):
                await eventually(lambda: knows(site, mover))


async def test_a_configured_member_that_has_moved_is_still_redialled_at_both_addresses(tmp_path: Path) -> None:
    site_home, mover_home = small_network(tmp_path, validators=2).homes
    async with opened([site_home], p2p=ALONE, training=NO_TRAINING) as [site]:
        async with opened([mover_home], p2p=ALONE, training=NO_TRAINING) as [mover]:
            [configured], peer = mover.network.addresses, mover.network.peer_id
            site.peers.discovery.keep(configured)
            await eventually(lambda: knows(site, mover))
        await eventually(lambda: not knows(site, mover))
        async with opened([mover_home], p2p={**ALONE, "host": "127.0.0.2"}, training=NO_TRAINING) as [mover]:
            [moved] = mover.network.addresses
            await mover.network.dial(site.network.addresses[0])
            await eventually(lambda: site.peers.discovery.book.members[peer].address == moved)

            assert site.network.remembered() == (peer,)
            assert list(site.network._redialler._addresses[peer]) == [moved, configured]


async def test_a_bootstrap_address_is_dialled_while_there_are_no_peers(tmp_path: Path) -> None:
    homes = small_network(tmp_path, validators=2).homes
    async with opened(homes[:1], p2p=ALONE, training=NO_TRAINING) as [first]:
        bootstrap = {"persistent_peers": (), "bootstrap": first.network.addresses}
        async with opened(homes[1:], p2p=bootstrap, training=NO_TRAINING) as [second]:
            assert second.network.remembered() == ()
            async with going([second]):
                await eventually(lambda: knows(second, first))


async def test_a_malformed_bootstrap_address_names_its_setting(tmp_path: Path) -> None:
    home = small_network(tmp_path).homes[0]
    with pytest.raises(HomeError, match=r"'nonsense' is not a full address .* \(p2p.bootstrap\)"):
        async with opened([home], p2p={"bootstrap": ("nonsense",)}):
            pytest.fail("it opened")


@pytest.mark.slow
async def test_a_peer_tells_whom_it_knows_and_that_one_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "EXCHANGE_S", 0.1)
    homes = small_network(tmp_path, validators=4).homes[:3]
    async with opened(homes, p2p=ALONE, training=NO_TRAINING) as [middle, left, right]:
        await left.network.dial(middle.network.addresses[0])
        await eventually(lambda: knows(left, middle) and knows(middle, left))
        await right.network.dial(middle.network.addresses[0])
        await eventually(lambda: knows(right, middle) and knows(middle, right))
        async with going([left]):
            await eventually(lambda: knows(left, right))


async def test_addresses_are_told_to_greeted_peers_only_and_as_often_as_allowed(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with (
        opened(homes, p2p=ALONE, training=NO_TRAINING) as [node],
        stranger_of(node, seed=98) as known,
        stranger_of(node, greets=False) as stranger,
    ):
        stranger.chain_id = type(stranger.chain_id)(bytes(32))
        with pytest.raises(RemoteRefusal, match="not-greeted"):
            await stranger.ask(PEERS, b"")
        answer = PeerAddresses.from_bytes(await known.ask(PEERS, b""), max_bytes=1000)
        assert answer.addresses == ()


async def test_nonsense_instead_of_addresses_counts_against_its_sender(tmp_path: Path) -> None:
    homes = small_network(tmp_path).homes
    async with opened(homes, p2p=ALONE, training=NO_TRAINING) as [node], stranger_of(node) as stranger:
        stranger.answers[PEERS] = b"\xc1 nonsense"
        await node.peers.discovery.ask(stranger.network.peer_id)
        assert node.network.statistics()["scores"][stranger.network.peer_id] > 20
        with trio.fail_after(DEADLINE_S):
            await node.peers.discovery.ask(node.network.peer_id)
