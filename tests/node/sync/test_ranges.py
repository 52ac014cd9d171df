"""Requests for several chunks: between real nodes, through a relay, and with the last release that lacks them."""

import random
import subprocess
from dataclasses import replace

import pytest
import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES, manifest_of
from bflnode.consensus.codec.encoding import encode
from bflnode.node.p2p.messages import CHUNKS, MAX_RANGE_CHUNKS, RATES, ChunkRequest, RangeRequest
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.p2p.transport.rate_limits import Rate
from bflnode.node.sync import exchange
from bflnode.node.sync.scheduling import AdaptiveWindow, Window
from bflnode.storage.blob_store import BlobStore
from tests.compat.released import FORMAT_5, has
from tests.compat.shared_releases import preloaded_release, runs_release
from tests.node.drivers import genesis_of, key_of
from tests.node.networks import eventually
from tests.node.nodes import opened
from tests.node.p2p.test_relays import star
from tests.node.stored_homes import home_with
from tests.waiting import DEADLINE_S

DATA = random.Random(1).randbytes(21 * CHUNK_BYTES + 5)
MANIFEST = manifest_of([DATA])

RELEASED_NODE = """
import sys, trio
from pathlib import Path
from bflnode.node.config.settings import load_configuration
from bflnode.node.config.home import Home
from bflnode.node.runtime.node import open_node

async def main(home, address, blob):
    async with open_node(home, load_configuration(home, {"p2p": {"persistent_peers": (address,)}})) as node:
        await node.exchange.fetch(bytes.fromhex(blob), max_bytes=2**30)
        await trio.to_thread.run_sync(sys.stdin.read)
        print(node.network.statistics()["scores"])

trio.run(main, Home(Path(sys.argv[1])), *sys.argv[2:])
"""


class WideWindow(AdaptiveWindow):
    """The window of a fast link, however busy the machine is."""

    release = Window.release

    def __init__(self):
        super().__init__()
        self.size = 8


@pytest.fixture(autouse=True)
def fast_links(monkeypatch):
    monkeypatch.setattr(exchange, "AdaptiveWindow", WideWindow)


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


@pytest.mark.slow
@pytest.mark.skipif(not has(FORMAT_5), reason=f"the repository's history isn't here: {FORMAT_5} is needed")
@runs_release(FORMAT_5)
async def test_a_released_node_serves_and_is_served(tmp_path):
    release, genesis = preloaded_release(FORMAT_5), replace(genesis_of(2), edition=5)
    ours, theirs = (home_with(tmp_path / str(number), genesis, key_of(number)) for number in range(2))
    their_blobs = BlobStore(theirs.blobs)
    their_blobs.put(DATA)
    (program := tmp_path / "node.py").write_text(RELEASED_NODE)
    async with opened([ours]) as [node]:
        blob = node.blobs.put(DATA[::-1])
        command = [release.interpreter, program, theirs.root, node.network.addresses[0], blob.hex()]
        process = await trio.lowlevel.open_process(
            command, env=release.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        try:
            await eventually(lambda: their_blobs.has(blob) or process.poll() is not None)
            assert their_blobs.get(blob) == DATA[::-1]
            served_and_fetched = 2 * len(MANIFEST.chunks)
            refused_ranges = await requests_for_download(node) - served_and_fetched
            assert refused_ranges == 2
            await process.stdin.aclose()
            assert (await process.stdout.receive_some()).strip() == b"{}"
        finally:
            process.kill()
            await process.wait()
