"""Real relaying exchanges and blob stores on the virtual clock, with an uplink rate for each site.

A connection sends its messages in order, and a site's connections take turns on its uplink.
"""

import random
from collections import Counter, defaultdict

import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.consensus.codec.rejection import Rejection
from bflnode.node.duties.waiting import Patience, fetch_in_time
from bflnode.node.p2p.messages import CHUNKS, HOLDINGS, LOCATE, MANIFESTS
from bflnode.node.p2p.network import RemoteRefusal, TransportError
from bflnode.node.sync.blob_relay import RelayingExchange
from bflnode.node.sync.sharing import MAX_PARTNERS, Sharing
from bflnode.storage.blob_store import BlobStore

ROUND_TRIP_S = 0.15
TURN_BYTES = 64 * 1024


class Sites(dict):
    """Sites by name; those whose name starts with "v" are validators. With a hub, the others connect only to it."""

    def __init__(self, folder, hub=None, **uplinks_mbit):
        super().__init__({name: Site(self, name, mbit, folder / name) for name, mbit in uplinks_mbit.items()})
        self.hub, self.updates, self.punished = hub, {}, set()
        self.validators = [name for name in self if name.startswith("v")]

    def reveal(self, author, chunks):
        content = random.Random(author).randbytes(4099) * (chunks * CHUNK_BYTES // 4099)
        self.updates[author] = self[author].blobs.put(content, is_durable=False)

    def size(self, author):
        return self[author].blobs.size(self.updates[author])

    def copies(self, author):
        """All chunks that a site has uploaded, in multiples of its own update."""
        return self[author].sent[CHUNKS] / self.size(author)

    def floor_s(self, author):
        return self.size(author) / self[author].rate

    async def vote(self, voters=None, due_s=580):
        """The time until the last vote, and the authors whose update all voters have."""
        start_s, voters = trio.current_time(), voters or self.validators
        patience = Patience(lambda: start_s + due_s - trio.current_time(), 2, 10, 0.3 * due_s, 1, tick_s=1)
        async with trio.open_nursery() as self.links:
            async with trio.open_nursery() as nursery:
                for name in voters:
                    site = self[name]
                    nursery.start_soon(fetch_in_time, site.exchange, [*self.updates.values()], site.fetch, patience)
            self.links.cancel_scope.cancel()
        held = {author for author, blob in self.updates.items() if all(self[name].blobs.has(blob) for name in voters)}
        return trio.current_time() - start_s, held


class Site:
    """The network and the peer registry of one exchange."""

    def __init__(self, sites, name, mbit, folder):
        self.sites, self.peer_id, self.rate = sites, name, mbit * 1e6 / 8
        self.blobs, self.sent, self.delay_s = BlobStore(folder), Counter(), 0
        self.exchange = RelayingExchange(self, self.blobs, self, lambda _: True)
        self._uplink, self._connections = trio.Lock(), defaultdict(trio.Lock)

    async def fetch(self, position):
        author, blob = [*self.sites.updates.items()][position]
        if author == self.peer_id:
            return
        await trio.sleep(self.delay_s)
        fetchers, size = [name for name in self.sites.validators if name != author], self.sites.size(author)
        connected = [*filter(self.is_connected, fetchers)]
        partners = random.Random(self.peer_id).sample(connected, min(MAX_PARTNERS, len(connected)))
        sharing = Sharing(len(fetchers), fetchers.index(self.peer_id), tuple(partners), size)
        first = author if self.is_connected(author) else None
        await self.exchange.fetch(blob, max_bytes=size, first=first, is_durable=False, sharing=sharing)

    def is_connected(self, peer):
        return peer != self.peer_id and self.sites.hub in (None, peer, self.peer_id)

    def most_wanted_first(self):
        return [*filter(self.is_connected, self.sites)]

    def accounts(self):
        return {peer: peer.encode().ljust(32) for peer in self.most_wanted_first()}

    def punish(self, peer, _reason):
        self.sites.punished.add(peer)

    async def request(self, peer, protocol, data, *, timeout_s, max_response_bytes):
        sender, receiver = trio.open_memory_channel(1)

        async def deliver():  # an abandoned request is still answered, and takes its time on the link
            await self._send(peer, len(data))
            try:
                answer = await self.sites[peer].answer(protocol, self.peer_id, data)
            except Rejection as rejection:
                answer = RemoteRefusal(peer, str(rejection))
            except TransportError as error:
                answer = error
            size = len(answer) if isinstance(answer, bytes) else 0
            self.sites[peer].sent[protocol] += size
            await self.sites[peer]._send(self.peer_id, size)
            sender.send_nowait(answer)

        self.sites.links.start_soon(deliver)
        answer = TransportError("no answer in time")
        with trio.move_on_after(timeout_s):
            answer = await receiver.receive()
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def answer(self, protocol, sender, data):
        if protocol == HOLDINGS:
            return self.exchange.serve_holdings(data)
        if protocol == LOCATE:
            return await self.exchange.answer_locate(sender, data)
        try:
            return self.exchange.serve_manifest(data) if protocol == MANIFESTS else self.exchange.serve_chunk(data)
        except Rejection:
            return await self.exchange.pass_on(protocol, sender, data)

    async def _send(self, peer, size_bytes):
        async with self._connections[peer]:
            for _ in range(round(size_bytes / TURN_BYTES)):
                async with self._uplink:
                    await trio.sleep(TURN_BYTES / self.rate)
        await trio.sleep(ROUND_TRIP_S / 2)
