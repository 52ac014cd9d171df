"""Real `BlobExchange` objects on simulated links, for the virtual clock. Blobs have sizes but no content.

Each host has an uplink and a downlink. A connection sends its answers in order, and busy connections share a link
equally, as TCP connections do.
"""

from collections import Counter, defaultdict
from hashlib import sha256
from types import SimpleNamespace

import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES, BlobManifest, chunk_count
from bflnode.node.p2p.messages import MANIFESTS, ManifestRequest, RangeRequest
from bflnode.node.p2p.network import RemoteRefusal, TransportError
from bflnode.node.sync.blob_exchange import BlobExchange
from bflnode.node.sync.scheduling import DOWNLOAD_TASK

RANGES = {count: bytes(count * CHUNK_BYTES) for count in range(1, 5)}


class SimulatedLinks:
    def __init__(self, mbit, round_trip_s):
        self.rate, self.round_trip_s = mbit * 1e6 / 8, round_trip_s
        self.hosts, self.manifests = {}, {}
        self._connections = defaultdict(trio.Lock)
        self._busy = Counter()

    def host(self, name):
        if name not in self.hosts:
            self.hosts[name] = Host(self, name)
        return self.hosts[name]

    def blob(self, holder, size_bytes):
        leaf = sha256(b"%d" % len(self.manifests)).digest()
        manifest = BlobManifest(size_bytes, (leaf,) * chunk_count(size_bytes))
        self.manifests[manifest.id] = manifest
        self.host(holder).stored.add(manifest.id)
        return manifest.id

    async def answer(self, sender, receiver, size_bytes):
        """Wait as long as a request with an answer of this size takes."""
        await trio.sleep(self.round_trip_s / 2)
        async with self._connections[sender, receiver]:
            links = (("up", sender), ("down", receiver))
            self._busy.update(links)
            try:
                await trio.sleep(size_bytes * max(self._busy[link] for link in links) / self.rate)
            finally:
                self._busy.subtract(links)
        await trio.sleep(self.round_trip_s / 2)


class Host:
    """The network and the blob store of one `BlobExchange`."""

    def __init__(self, links, name):
        self.links, self.name, self.stored = links, name, set()
        self.in_flight = self.most_in_flight = 0
        self.exchange = BlobExchange(self, self, lambda: [other for other in links.hosts if other != name])

    async def fetch(self, blob, holder, task=None):
        """The seconds that a download takes."""
        DOWNLOAD_TASK.set(task)
        start_s = trio.current_time()
        await self.exchange.fetch(blob, max_bytes=2**30, first=holder)
        return trio.current_time() - start_s

    async def request(self, peer, protocol, data, *, timeout_s, max_response_bytes):
        blob = data[3:35] if protocol != MANIFESTS else ManifestRequest.from_bytes(data, max_bytes=99).blob
        if blob not in self.links.hosts[peer].stored:
            await trio.sleep(self.links.round_trip_s)
            raise RemoteRefusal(peer, "unknown-blob")
        count = 1 if protocol == MANIFESTS else RangeRequest.from_bytes(data, max_bytes=99).count
        answer = self.links.manifests[blob].to_bytes() if protocol == MANIFESTS else RANGES[count]
        self.in_flight += count
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        try:
            with trio.move_on_after(timeout_s):
                await self.links.answer(peer, self.name, len(answer))
                return answer
        finally:
            self.in_flight -= count
        raise TransportError("no answer in time")

    def punish(self, peer, reason):
        raise AssertionError(reason)

    def has(self, blob):
        return blob in self.stored

    def begin_download(self, blob, manifest):
        return SimpleNamespace(
            blob=blob,
            is_superseded=False,
            missing=lambda: range(len(manifest.chunks)),
            write_chunk=lambda _index, _data: None,
            finish=lambda **_: self.stored.add(blob),
        )
