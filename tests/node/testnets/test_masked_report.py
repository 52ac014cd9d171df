"""The report checks a masked client's commitment against its key, not its vector."""

from dataclasses import replace

from bflnode.node.journal import Journal
from bflnode.node.testnets.checks import CommonChain, StoppedNode
from bflnode.storage.chain_store import ChainStore
from tests.node.stored_homes import store_chain
from tests.simulation.masking_world import World


async def test_a_masked_commitment_matches_only_its_key(tmp_path):
    world = World(tmp_path, 3)
    world.publish(epsilon=2, shape={"rounds": 1})
    await world.play()
    store_chain(world.chain, tmp_path / "chain")
    with ChainStore.open(tmp_path / "chain") as store:
        nodes = [StoppedNode("site", one.account, store, one.blobs, Journal(one.home.rounds)) for one in world.sites]
        reporter, settled = CommonChain(nodes, world.chain.height), world.chain.settled(1)
    assert [reporter._model_fault(settled, client) for client in settled.clients] == [""] * 3
    first, second, _ = settled.clients
    swapped = replace(first, committed=replace(first.committed, key=second.committed.key))
    assert "does not match the commitment" in reporter._model_fault(settled, swapped)
