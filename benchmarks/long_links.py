"""Measures downloads between two nodes over a link with a given rate and round-trip time.

Run with `python -m benchmarks.long_links`. The holder, the link and the receiver are three processes. The link is a TCP
proxy on loopback with an unlimited queue, so TCP's own slow start and losses are not part of the result. The first
download starts with an unmeasured link. During each, a small request on the same connection shows how long a consensus
message would take. The receiver has an account, like every site: other peers are limited to 32 chunks per second.
"""

import multiprocessing
import os
import queue
import socket
import statistics
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click
import trio

from benchmarks.sync import VALIDATORS, _until_greeted, homes_with, make_chain, measured, serving
from bflnode.consensus.codec.types import BlobId
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.p2p.messages import MANIFESTS, ManifestRequest
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.p2p.transport.addresses import host_and_port
from bflnode.node.runtime.node import Node, open_node
from bflnode.storage.blob_store import BlobStore
from tests.node.stored_homes import home_with

PROBE_PAUSE_S = 0.1


def _carry(source: socket.socket, target: socket.socket, bytes_per_s: float, delay_s: float) -> None:
    """One direction of the link."""
    pieces: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def deliver() -> None:
        with suppress(OSError):
            while (piece := pieces.get())[1]:
                time.sleep(max(0.0, piece[0] - time.monotonic()))
                target.sendall(piece[1])

    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    threading.Thread(target=deliver, daemon=True).start()
    free_s = 0.0
    with suppress(OSError):
        while data := source.recv(max(1500, int(bytes_per_s / 200))):
            free_s = max(free_s, time.monotonic()) + len(data) / bytes_per_s
            pieces.put((free_s + delay_s, data))
    pieces.put((0.0, b""))


def _link(server: socket.socket, port: int, mbit: int, round_trip_s: float) -> None:
    while True:
        near, far = server.accept()[0], socket.create_connection(("127.0.0.1", port))
        for ends in ((near, far), (far, near)):
            threading.Thread(target=_carry, args=(*ends, mbit * 1e6 / 8, round_trip_s / 2), daemon=True).start()


async def _probe(node: Node, latencies_s: list[float]) -> None:
    request = ManifestRequest(BlobId(bytes(32))).to_bytes()
    while True:
        await trio.sleep(PROBE_PAUSE_S)
        start_s = trio.current_time()
        with suppress(RemoteRefusal):
            await node.network.request(node.peers.ids()[0], MANIFESTS, request, timeout_s=60, max_response_bytes=0)
        latencies_s.append(trio.current_time() - start_s)


async def _download(home: Home, address: str, blobs: Sequence[BlobId], size_bytes: int, link: tuple[int, int]) -> None:
    mbit, delay_ms = link
    settings = load_configuration(home, {"p2p": {"port": 0, "persistent_peers": (address,)}})
    async with open_node(home, settings) as node:
        await _until_greeted(node, 1)
        for number, blob in enumerate(blobs, 1):
            latencies_s: list[float] = []
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_probe, node, latencies_s)
                with measured() as cost:
                    await node.exchange.fetch(blob, max_bytes=size_bytes, is_durable=False)
                    taken = cost()
                nursery.cancel_scope.cancel()
            rate, latencies_s = size_bytes / taken.wall_s, latencies_s or [0.0]
            click.echo(
                f"download {number}: {rate / 1e6:.1f} MB/s, {rate * delay_ms / 1000 / 2**20:.1f} MiB per round trip, "
                f"{rate * 8e-6 / mbit:.0%} of the link, {taken.cpu_s:.2f} CPU s; small request "
                f"{statistics.median(latencies_s):.2f} s, at most {max(latencies_s):.2f}"
            )


@click.command(help=__doc__)
@click.option("--mbit", default=1000, show_default=True, type=click.IntRange(1), help="Link rate in Mbit/s.")
@click.option("--delay-ms", default=150, show_default=True, type=click.IntRange(0), help="Round-trip time.")
@click.option("--megabytes", default=200, show_default=True, type=click.IntRange(1), help="Size of each file.")
@click.option("--downloads", default=4, show_default=True, type=click.IntRange(1), help="Number of files.")
def main(mbit: int, delay_ms: int, megabytes: int, downloads: int) -> None:
    with tempfile.TemporaryDirectory(prefix="bflnode-bench-") as folder:
        root, chain, size_bytes = Path(folder), make_chain(1, 1, VALIDATORS + 1), megabytes * 10**6
        [holder] = homes_with(root, chain, 1)
        blobs = [BlobStore(holder.blobs).put(os.urandom(size_bytes), is_durable=False) for _ in range(downloads)]
        receiver = home_with(root / "receiver", chain.harness.genesis, chain.harness.keys[-1])
        with socket.create_server(("127.0.0.1", 0)) as server, serving([holder]) as [address]:
            arguments = (server, host_and_port(address)[1], mbit, delay_ms / 1000)
            link = multiprocessing.get_context("fork").Process(target=_link, args=arguments, daemon=True)
            link.start()
            try:
                proxied = f"/ip4/127.0.0.1/tcp/{server.getsockname()[1]}/p2p/{address.rpartition('/')[2]}"
                trio.run(_download, receiver, proxied, blobs, size_bytes, (mbit, delay_ms))
            finally:
                link.terminate()


if __name__ == "__main__":
    main()
