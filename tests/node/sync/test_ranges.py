"""Requests for several chunks: between real nodes, and through a relay."""

import random

import pytest
import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES, manifest_of
from bflnode.consensus.codec.encoding import encode
from bflnode.node.p2p.messages import CHUNKS, MAX_RANGE_CHUNKS, RATES, ChunkRequest, RangeRequest
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.p2p.transport.rate_limits import Rate
from bflnode.node.sync import blob_exchange
from bflnode.node.sync.scheduling import AdaptiveWindow, Window
from tests.node.networks import eventually
from tests.node.p2p.test_relays import star
from tests.waiting import DEADLINE_S

DATA = random.Random(1).randbytes(21 * CHUNK_BYTES + 5)
MANIFEST = manifest_of([DATA])


class WideWindow(AdaptiveWindow):
    """The window of a fast link, however busy the machine is."""

    release = Window.release

    def __init__(self):
        super().__init__()
        self.size = 8


@pytest.fixture(autouse=True)
def fast_links(monkeypatch):
    monkeypatch.setattr(blob_exchange, "AdaptiveWindow", WideWindow)


async def requests_for_download(node):
    assert await node.exchange.attempt(MANIFEST.id, max_bytes=len(DATA))
    assert node.blobs.get(MANIFEST.id) == DATA
    assert node.network.statistics()["scores"] == {}
    return node.network.statistics()["messages_out"][CHUNKS]


async def ask(node, holder, index, count):
    request = encode((MANIFEST.id, index, count))
    return await node.network.request(
        holder.network.peer_id, CHUNKS, request, timeout_s=DEADLINE_S, max_response_bytes=len(DATA)
    )


@pytest.mark.parametrize(("present", "requests"), [((), 6), ((1, 4, 5, 20), 7)])
async def test_only_missing_chunks_are_fetched_four_at_a_time(tmp_path, present, requests):
    async with star(tmp_path, 2) as [holder, node]:
        holder.blobs.put(DATA)
        for index in present:
            chunk = holder.blobs.read_chunk(MANIFEST.id, index)
            node.blobs.begin_download(MANIFEST.id, MANIFEST).write_chunk(index, chunk)
        assert await requests_for_download(node) == requests


async def test_a_relay_answers_with_single_chunks(tmp_path):
    async with star(tmp_path, 3) as [_, holder, node]:
        holder.blobs.put(DATA)
        assert await requests_for_download(node) == len(MANIFEST.chunks)


@pytest.mark.parametrize(("size_bytes", "kept"), [(0, 0), (2 * CHUNK_BYTES + 1, 2)])
async def test_a_truncated_range_counts_against_its_sender(tmp_path, monkeypatch, size_bytes, kept):
    async with star(tmp_path, 2) as [holder, node]:
        holder.blobs.put(DATA)
        download = node.blobs.begin_download(MANIFEST.id, MANIFEST)
        for index in range(4, len(MANIFEST.chunks)):
            download.write_chunk(index, holder.blobs.read_chunk(MANIFEST.id, index))
        monkeypatch.setattr(holder.exchange, "serve_chunk", lambda _: DATA[:size_bytes])
        assert not await node.exchange.attempt(MANIFEST.id, max_bytes=len(DATA))
        assert list(node.network.statistics()["scores"]) == [holder.network.peer_id]
        assert node.blobs.begin_download(MANIFEST.id, MANIFEST).missing() == tuple(range(kept, 4))


async def test_a_range_is_bounded_and_its_damage_is_found_by_the_holder(tmp_path):
    async with star(tmp_path, 2) as [holder, node]:
        path = holder.blobs.path(holder.blobs.put(DATA))
        assert await ask(node, holder, 20, 4) == DATA[20 * CHUNK_BYTES :]
        for index, count, reason in ((22, 2, "limit"), (0, 0, "malformed"), (0, MAX_RANGE_CHUNKS + 1, "malformed")):
            with pytest.raises(RemoteRefusal, match=reason):
                await ask(node, holder, index, count)
        path.write_bytes(DATA[: 3 * CHUNK_BYTES].ljust(len(DATA)))
        with pytest.raises(RemoteRefusal, match="unknown-blob"):
            await ask(node, holder, 0, 4)


async def test_each_chunk_of_a_range_counts_against_the_rate_limit(tmp_path, monkeypatch):
    monkeypatch.setitem(RATES, CHUNKS, Rate(per_s=0.001, burst=7))
    async with star(tmp_path, 2) as [holder, node], trio.open_nursery() as nursery:
        holder.blobs.put(DATA)
        await ask(node, holder, 0, 4)
        nursery.start_soon(ask, node, holder, 0, 4)
        await eventually(lambda: holder.network.statistics()["throttled"].get(CHUNKS) == 1)
        assert holder.network.statistics()["messages_out"][CHUNKS] == 1
        nursery.cancel_scope.cancel()


def test_a_request_for_one_chunk_has_its_released_bytes():
    assert RangeRequest(MANIFEST.id, 3).to_bytes() == ChunkRequest(MANIFEST.id, 3).to_bytes()
