"""A follower keeps up with the chain when its sources fail."""

import pytest

from bflnode.consensus.chain.block import ProposalMessage, Vote
from bflnode.consensus.chain.transaction import Transfer, sign_transaction

from .following import Pushed
from .network import Pending
from .scripts import KEYS, Filter, four, played, transact
from .world import validator_keys

FOLLOWER = 4
CLIENTS = validator_keys(1, "client")


def decide(world, nonce):
    transact(world, 0, nonce=nonce)
    height = world.nodes[0].chain.height + 1
    world.run(5_000, lambda: world.nodes[0].chain.height >= height)
    world.run(50)


def test_a_follower_gets_each_block_from_two_validators_and_no_votes() -> None:
    got = []
    with played(four(clients=CLIENTS, follows=True)) as world:
        world.network.adversary = Filter(lambda _, receiver, message: receiver == FOLLOWER and got.append(message))
        world.boot()
        world.run(500)
        for nonce in range(3):
            decide(world, nonce)
        assert world.nodes[FOLLOWER].chain.height == 3
        assert [one.height for one in got if isinstance(one, Pushed)] == [1, 1, 2, 2, 3, 3]
        assert not any(isinstance(one, Vote | ProposalMessage) for one in got)


@pytest.mark.parametrize("fault", ["silent", "withholding"])
@pytest.mark.parametrize("count", [1, 2])
def test_a_follower_replaces_sources_that_send_no_blocks(fault: str, count: int) -> None:
    with played(four(clients=CLIENTS, follows=True)) as world:
        world.boot()
        world.run(500)
        follower = world.nodes[FOLLOWER]
        faulty = set(follower.follower.sources[:count])
        if fault == "silent":
            world.network.adversary = Filter(lambda sender, receiver, _: sender in faulty and receiver == FOLLOWER)
        for number in faulty:
            world.nodes[number].withholds = fault == "withholding"
        decide(world, 0)
        assert follower.chain.height == (count == 1), "only a second source hides the fault"
        world.run(3_000)
        assert follower.chain.height == 1
        assert len(set(follower.follower.sources) - faulty) == 2
        decide(world, 1)
        assert follower.chain.height == 2, "pushed, without waiting for a probe"


def test_an_idle_chain_changes_no_source() -> None:
    with played(four(clients=CLIENTS, follows=True)) as world:
        world.boot()
        world.run(500)
        chosen = world.nodes[FOLLOWER].follower.sources
        decide(world, 0)
        world.run(15_000)
        assert world.nodes[FOLLOWER].follower.sources == chosen


def test_a_transaction_that_both_sources_drop_is_included() -> None:
    with played(four(clients=CLIENTS, follows=True)) as world:
        world.boot()
        world.run(500)
        faulty = world.nodes[FOLLOWER].follower.sources
        world.network.adversary = Filter(lambda _, to, message: to in faulty and isinstance(message, Pending))
        transfer = sign_transaction(CLIENTS[0], world.oracle.chain_id, Transfer(KEYS[0].account, 1), nonce=0, fee=1)
        world.submit(FOLLOWER, transfer)
        world.run(15_000, lambda: world.contain((transfer.id,), (FOLLOWER,)))
        assert world.contain((transfer.id,), (FOLLOWER,))
