"""Followers among real nodes in one process."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.transaction import Bond, Transfer, Unbond, sign_transaction
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.state.tables import current_validators
from bflnode.node.bft import transaction_relay
from bflnode.node.p2p import relays
from bflnode.node.p2p.messages import CERTIFICATES, FINALS, HELLO, PROPOSALS, STATUS, VOTES, FinalBlock, PushedBlock
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.runtime.health.findings import Cause, diagnose
from bflnode.node.sync import following
from bflnode.node.sync.sources import Timing
from tests.node.drivers import PARAMETERS, genesis_of, key_of
from tests.node.networks import eventually
from tests.node.nodes import going, opened, send
from tests.node.stored_homes import home_with
from tests.node.strangers import stranger_of
from tests.waiting import DEADLINE_S


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(following, "TIMING", Timing(probe_s=0.6, first_probe_s=0.6, lag_s=0.3))
    monkeypatch.setattr(following, "REVIEW_S", 0.05)
    monkeypatch.setattr(relays, "REVIEW_S", 0.05)
    monkeypatch.setattr(transaction_relay, "STALE_S", 0.2)


@asynccontextmanager
async def network(folder: Path, validators: int, followers: int, **p2p):
    """Opened nodes, the validators first; none is connected."""
    count, accounts = validators + followers, sorted(key_of(number).account for number in range(validators))
    genesis = replace(
        genesis_of(count),
        validators=tuple(Validator(account, 10 * TOKEN) for account in accounts),
        parameters=replace(PARAMETERS, jail_ms=3_600_000),
    )
    homes = [home_with(folder / str(n), genesis, key_of(n), p2p={"port": 0, **p2p}) for n in range(count)]
    async with opened(homes) as nodes:
        yield nodes


async def connect(hub, *others) -> None:
    for node in others:
        await node.network.dial(hub.network.addresses[0])
        await eventually(lambda node=node: node.peers.get(hub.network.peer_id))


def received(node, *protocols: str) -> int:
    return sum(node.network.statistics()["messages_in"].get(protocol, 0) for protocol in protocols)


def votes(node) -> int:
    return received(node, VOTES, CERTIFICATES, PROPOSALS)


def is_settled(follower, validators) -> bool:
    """Whether all validators treat a node as a follower, and it has left gossip."""
    peer = follower.network.peer_id
    is_known = all(node.feed.is_follower(peer) and not node.relays.subscribers() for node in validators)
    return is_known and follower.follower.is_following and not any(follower.network.statistics()["mesh"].values())


async def pay(node, *others) -> None:
    await send(node, Transfer(key_of(0).account, 1))
    await eventually(lambda end=node.chain.height: all(other.chain.height >= end for other in others))


@pytest.mark.slow
async def test_followers_find_the_validators_get_no_votes_and_leave_faulty_sources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with network(tmp_path, 4, 2) as nodes:
        validators, (one, other) = nodes[:4], nodes[4:]
        for number, node in enumerate(validators):
            await connect(node, *validators[:number])
        await connect(validators[0], one, other)
        for node in (one, other):  # only responses to FOLLOW name the other validators
            monkeypatch.setattr(node.peers.discovery, "run", trio.sleep_forever)
        async with going(nodes):
            await eventually(lambda: is_settled(one, validators) and is_settled(other, validators))
            assert not one.peers.discovery.wants_peers()
            await pay(one, *nodes)
            await pay(other, *nodes)
            await eventually(lambda: received(one, FINALS) > 0)
            assert (votes(one), votes(other)) == (0, 0)
            assert one.network.statistics()["messages_out"].get(STATUS, 0) <= 2 * len(validators), "at greetings"
            assert {peer.account for peer in one.peers.all()} == {node.key.account for node in validators}

            await eventually(lambda: len(one.follower.sources) == 2)
            silent, forging = (node for node in validators if node.network.peer_id in one.follower.sources)

            def forge(block, commit):
                final = FinalBlock(block, replace(commit, round=commit.round + 1)).to_bytes()
                forging.network.push(one.network.peer_id, FINALS, PushedBlock(block.height, final).to_bytes())
                monkeypatch.setattr(forging.feed, "publish", lambda *_: None)

            monkeypatch.setattr(silent.feed, "publish", lambda *_: None)
            monkeypatch.setattr(forging.feed, "publish", forge)
            await pay(one, *nodes)
            with trio.fail_after(DEADLINE_S):
                while {silent.network.peer_id, forging.network.peer_id} & {*one.follower.sources}:
                    await pay(one, *nodes)
            assert all(one.chain.store.block(1 + n) == other.chain.store.block(1 + n) for n in range(3))
            assert votes(one) == 0


async def test_a_follower_becomes_a_validator_and_a_follower_again(tmp_path: Path) -> None:
    async with network(tmp_path, 1, 2) as nodes, going(nodes):
        first, second, third = nodes
        await connect(first, second, third)
        await eventually(lambda: is_settled(second, [first]) and is_settled(third, [first]))
        await send(second, Bond(10 * TOKEN))
        await pay(third, *nodes)
        assert second.key.account in current_validators(third.chain.tree)
        await pay(third, *nodes)
        assert votes(second) > 0, "half of the stake: no block is final without it"
        await eventually(lambda: is_settled(third, [first, second]))
        await send(second, Unbond(10 * TOKEN))
        await pay(third, *nodes)
        await eventually(lambda: is_settled(second, [first]))
        await pay(second, *nodes)


@pytest.mark.slow
async def test_a_node_without_a_stake_relays_between_validators_and_serves_a_follower(tmp_path: Path) -> None:
    async with network(tmp_path, 2, 2) as nodes:
        *spokes, hub = nodes
        for node in spokes:
            node.peers.advertised = ()
        await connect(hub, *spokes)
        async with going(nodes):
            await pay(spokes[2], *nodes)
            assert not hub.follower.is_following
            assert (spokes[2].follower.sources, votes(hub) > 0) == ((hub.network.peer_id,), True)


async def test_a_peer_that_serves_no_followers_does_not_make_a_follower_take_votes(tmp_path: Path) -> None:
    async with network(tmp_path, 1, 1) as nodes, going(nodes):
        validator, follower = nodes
        await connect(validator, follower)
        await eventually(lambda: is_settled(follower, [validator]))
        async with stranger_of(follower):
            await pay(follower)
            assert follower.follower.is_following
            assert validator.feed.is_follower(follower.network.peer_id)


async def test_a_follower_names_the_validator_that_halts_the_chain(tmp_path: Path) -> None:
    async with network(tmp_path, 2, 1) as (running, absent, follower), going([running, follower]):
        await connect(running, follower)
        await eventually(lambda: follower.follower.sources and follower.relays.subscribers())
        assert follower.follower.is_following, "it cannot relay for a validator that is down"
        assert {finding.cause for finding in follower.watch.look()} <= {Cause.DISK}
        running.relay.submit(transfer_of(running))
        await eventually(lambda: follower.follower.consensus_report[1])
        [finding] = diagnose(replace(follower.watch.facts(), late_s=3600, free_bytes=2**40))
        assert finding.cause is Cause.NO_QUORUM
        assert "validators with 50 % of the stake are voting" in finding.text
        assert f"Missing is {absent.key.account.hex()[:12]} (50 %, away" in finding.text


def transfer_of(node):
    return sign_transaction(node.key, node.chain.genesis.chain_id, Transfer(node.key.account, 1), nonce=0)


@pytest.mark.slow
async def test_followers_take_none_of_a_validators_other_places(tmp_path: Path) -> None:
    """More followers than the transport admits without their places: `max_peers` and 16 connections for greetings."""
    count = 20
    home = home_with(
        tmp_path,
        replace(genesis_of(count + 2), validators=(Validator(key_of(0).account, TOKEN),)),
        key_of(0),
        p2p={"port": 0, "max_peers": 1, "max_followers": count},
    )
    async with opened([home]) as [node], AsyncExitStack() as stack:
        for number in range(1, count + 1):
            await stack.enter_async_context(stranger_of(node, seed=100 + number, key=key_of(number)))
        await stack.enter_async_context(stranger_of(node, seed=99))
        assert (len(node.peers.ids()), node.peers.capacity) == (count + 1, count + 1)
        async with stranger_of(node, seed=98, greets=False) as late:
            with pytest.raises(RemoteRefusal, match="full"):
                await late.ask(HELLO, late.hello())
