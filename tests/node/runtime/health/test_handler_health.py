"""A message handler that keeps failing makes a real node not ready, but one peer cannot cause that."""

import pytest

from bflnode.node.p2p.messages import CHUNKS, ChunkRequest
from bflnode.node.p2p.protection.handler_failures import EXPIRY_S, MIN_FAILURES, FailingHandler, HandlerFailures
from bflnode.node.p2p.transport.streams import TransportError
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.runtime.health.findings import Cause
from tests.node.networks import eventually
from tests.node.runtime.health.test_monitor import joining, validators


def reported(node):
    """The numbers of handler problems and of handler warnings."""
    return [sum(one.cause is Cause.HANDLER for one in found) for found in (node.watch.look(), node.watch.warnings())]


async def download(peer, node, request):
    return await peer.network.request(node.network.peer_id, CHUNKS, request, timeout_s=30, max_response_bytes=1000)


async def keep_failing(peer, node, request):
    for _ in range(MIN_FAILURES):
        with pytest.raises(TransportError):
            await download(peer, node, request)


@pytest.mark.slow
async def test_a_node_that_cannot_serve_validators_is_not_ready_until_it_can(tmp_path, monkeypatch):
    async with joining(validators(tmp_path, heartbeat_ms=60_000)[:3]) as [node, first, second]:
        await eventually(lambda: len(node.peers.all()) == 2)
        request = ChunkRequest(node.blobs.put(b"an update"), 0).to_bytes()
        for peer in (first, second):
            await keep_failing(peer, node, b"malformed")
            await keep_failing(peer, node, ChunkRequest(bytes(32), 0).to_bytes())
        assert reported(node) == [0, 0]

        with monkeypatch.context() as broken:
            broken.delattr(type(node.blobs), "is_cached")
            await keep_failing(first, node, request)
            await keep_failing(first, node, request)
            assert reported(node) == [0, 1]
            await keep_failing(second, node, request)
        await keep_failing(second, node, b"malformed")

        health = await RpcMethods(node, "").health()
        assert (health["ready"], reported(node)) == (False, [1, 0])
        assert f"{CHUNKS} keeps failing with AttributeError, for 2 peers" in " ".join(health["reasons"])

        for peer in (first, second):
            assert await download(peer, node, request) == b"an update"
        assert reported(node) == [0, 0]


async def test_errors_expire_and_then_count_from_one(mock_clock):
    failures = HandlerFailures()
    for _ in range(2):
        for _ in range(MIN_FAILURES):
            assert failures.failing() == []
            failures.record(CHUNKS, "peer", KeyError())
        assert failures.failing() == [FailingHandler(CHUNKS, ("peer",), "KeyError")]
        mock_clock.jump(EXPIRY_S)
