"""Relaying between real nodes, of which only the first accepts connections."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.block import NIL, VoteKind, sign_vote
from bflnode.consensus.chain.transaction import Transfer
from bflnode.consensus.codec.blob import CHUNK_BYTES, manifest_of
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.tendermint.messages import ROUNDS_AHEAD
from bflnode.node.bft.status_exchange import StatusExchange
from bflnode.node.bft.transaction_relay import TransactionRelay
from bflnode.node.p2p import relays
from bflnode.node.p2p.messages import LOCATE, RELAY, AccountList, LocateRequest
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.runtime.node import Node
from bflnode.node.sync.announcements import FinalBlocks
from bflnode.node.sync.block_sync import BlockSync
from tests.node.drivers import PARAMETERS, genesis_of, key_of
from tests.node.networks import eventually
from tests.node.nodes import going, opened, send
from tests.node.stored_homes import home_with
from tests.node.strangers import stranger_of


@asynccontextmanager
async def star(folder: Path, count: int) -> AsyncIterator[list[Node]]:
    patient = replace(PARAMETERS, propose_timeout_ms=60_000, vote_timeout_ms=60_000, jail_ms=3_600_000)
    genesis = replace(genesis_of(count), parameters=patient)
    async with opened([home_with(folder / str(number), genesis, key_of(number)) for number in range(count)]) as nodes:
        for node in nodes[1:]:
            node.peers.advertised = ()
            await node.network.dial(nodes[0].network.addresses[0])
        await eventually(lambda: all(node.peers.ids() for node in nodes))
        yield nodes


def sent(nodes: Sequence[Node], protocol: str) -> int:
    return sum(node.network.statistics()["messages_out"].get(protocol, 0) for node in nodes)


async def test_a_star_decides_without_pulling_gossip_or_timeouts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("REVIEW_S", "RETRY_S"):
        monkeypatch.setattr(relays, name, 0.01)
    monkeypatch.setattr(StatusExchange, "answer", lambda *_, **__: None)
    for fallback in (TransactionRelay, FinalBlocks, BlockSync):
        monkeypatch.setattr(fallback, "run", staticmethod(trio.sleep_forever))
    async with star(tmp_path, 4) as nodes, going(nodes):
        hub, *spokes = nodes
        pairs = [(one, other) for one in spokes for other in spokes if one is not other]
        await eventually(lambda: all(one.relays.next_hops([other.key.account]) for one, other in pairs))
        relayed = 0
        while relayed < 3:
            leader = hub.consensus.machine.leader
            sender = next(node for node in spokes if node.key.account != leader)
            await send(sender, Transfer(hub.key.account, 1))
            await eventually(lambda end=sender.chain.height: all(node.consensus.machine.height > end for node in nodes))
            assert hub.chain.tip_commit.round == 0
            relayed += leader != hub.key.account
        assert [len(node.peers.ids()) for node in nodes] == [3, 1, 1, 1]
        assert [node.network.statistics()["scores"] for node in nodes] == [{}] * 4
        assert sent([hub], RELAY) == sent(spokes, RELAY), "the fully connected node only responds"

        for one, other in pairs:
            await one.network.dial(other.network.addresses[0])
        await eventually(
            lambda: not any(node.relays.subscribers_of(spoke.key.account) for node in nodes for spoke in spokes)
        )


async def test_a_relay_bounds_the_messages_of_one_validator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened([home_with(tmp_path / "hub", genesis_of(4), key_of(0))]) as [hub]:
        pushed, chain_id = [], hub.chain.genesis.chain_id
        monkeypatch.setattr(hub.relays, "subscribers_of", lambda _: ["subscriber"])
        monkeypatch.setattr(hub.network, "push", lambda *message: pushed.append(message))
        hub.consensus._filter.begin(hub.consensus.machine, current_validators(hub.chain.tree))
        for round_ in range(20):
            vote = sign_vote(key_of(1), chain_id, VoteKind.PREVOTE, height=1, round_=round_, block_id=NIL)
            hub.consensus._take_message(vote, "sender")
        assert len(pushed) == ROUNDS_AHEAD + 1
        for number in range(20):
            hub._forwarder.forward_message(replace(vote, signature=bytes([number] * 64)), "sender")
        assert len(pushed) == ROUNDS_AHEAD + 3


@pytest.mark.parametrize("size", [100, 2 * CHUNK_BYTES + 1])
async def test_a_blob_that_appears_late_passes_a_relay_that_does_not_store_it(tmp_path: Path, size: int) -> None:
    content = bytes(size)
    blob = manifest_of([content[start : start + CHUNK_BYTES] for start in range(0, size, CHUNK_BYTES)]).id
    async with star(tmp_path, 3) as [hub, holder, requester]:
        assert not await requester.exchange.attempt(blob, max_bytes=size)
        holder.blobs.put(content)
        assert await requester.exchange.attempt(blob, max_bytes=size)
        assert requester.blobs.get(blob) == content
        assert not hub.blobs.has(blob)


async def test_a_wrong_chunk_counts_against_its_holder_and_not_the_relay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with star(tmp_path, 3) as [hub, holder, requester]:
        holder.blobs.put(b"model")
        monkeypatch.setattr(holder.exchange, "serve_chunk", lambda _: b"wrong")
        assert not await requester.exchange.attempt(manifest_of([b"model"]).id, max_bytes=5)
        assert list(hub.network.statistics()["scores"]) == [holder.network.peer_id]
        assert requester.network.statistics()["scores"] == {}


async def test_nothing_is_relayed_for_a_peer_without_an_account(tmp_path: Path) -> None:
    async with star(tmp_path, 2) as [hub, spoke], stranger_of(hub) as stranger:
        stranger.network._config = replace(stranger.network._config, requests=(RELAY, LOCATE))
        requests = {RELAY: AccountList((spoke.key.account,)), LOCATE: LocateRequest(manifest_of([b"x"]).id, ())}
        for protocol, request in requests.items():
            with pytest.raises(RemoteRefusal, match="unknown-account"):
                await stranger.ask(protocol, request.to_bytes())


async def test_no_relay_is_asked_while_the_author_is_connected_or_this_node(tmp_path: Path) -> None:
    async with star(tmp_path, 2) as nodes:
        for author in nodes:
            first = nodes[1].peers.id_of(author.key.account)
            assert not await nodes[1].exchange._try_peers(manifest_of([b"withheld"]).id, 8, first)
        assert sent(nodes, LOCATE) == 0
