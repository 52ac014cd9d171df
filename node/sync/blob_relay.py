"""Fetches a blob through a common peer when no connected peer has it.

    requester --LOCATE--> relay --manifest?--> each of its peers that the requester is not connected to
    requester --chunk?--> relay --chunk?-----> the holder

The relay verifies each chunk and stores none, so relaying cannot fill its disk. A failed search is not remembered: the
holder may publish the blob a moment later, as with masked vectors, and `BlobExchange.fetch` tries again.
Holders treat a relay like any other peer, so it relays only the files that it may have itself.

A relay that shares the download serves its own chunks, and announces them. Any other relay keeps the last chunks in
memory, so that the holder uploads them once for all requesters.
"""

import logging
import math
import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from bflnode.consensus.codec.blob import MAX_BLOB_BYTES, BlobManifest
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.node.p2p.messages import (
    CHUNKS,
    LOCATE,
    MAX_ACCOUNT_LIST_BYTES,
    MAX_LISTED_ACCOUNTS,
    LocateRequest,
    ManifestRequest,
    RangeRequest,
)
from bflnode.node.p2p.network import Network, PeerId, RemoteRefusal, TransportError
from bflnode.node.p2p.peers import Peers
from bflnode.node.p2p.protection.peer_slots import PeerPriority
from bflnode.node.p2p.relays import REDUNDANCY
from bflnode.node.p2p.transport.rate_limits import Rate, RateLimits
from bflnode.storage.blob_store import BlobStore

from .blob_exchange import MAX_REQUEST_BYTES, BlobExchange

_log = logging.getLogger(__name__)

SEARCH_TIMEOUT_S = 2.0
"""A silent peer delays a search by this long at most."""

PAUSE_S = 5.0
"""Pause for a peer that cannot relay, or has no peers beyond this node's, as in a full mesh."""

PROBE_RATE = Rate(per_s=8, burst=128, drops=True)
"""Searches that reach one peer: half of its limit for manifests, so that the relay's own downloads never wait."""

MAX_ROUTES = 256
"""Located blobs that are remembered: the models of the largest learning round."""

RELAY_TIMEOUT_S = 25.0
"""A silent holder loses its route after this time, before the requester and the request handler give up."""

MAX_CACHED_CHUNKS = 64
"""Relayed chunks in memory: 16 MiB, or half a minute of an uplink of 4 Mbit/s."""

CACHED_S = 60.0
"""A chunk is served from memory for this long. Afterwards the holder decides again whether it serves the blob."""


@dataclass(slots=True)
class _Route:
    """A located blob. Only its requesters' requests are passed on, which limits relaying to one hop."""

    holder: PeerId
    manifest: BlobManifest
    requesters: set[AccountId] = field(default_factory=set)


def requested_blob(protocol: str, data: bytes) -> BlobId:
    """The blob of a MANIFESTS, CHUNKS or LOCATE request; raises `Rejection` for a malformed one."""
    if protocol == LOCATE:
        return LocateRequest.from_bytes(data, max_bytes=MAX_ACCOUNT_LIST_BYTES).blob
    if protocol == CHUNKS:
        return RangeRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES).blob
    return ManifestRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES).blob


class RelayingExchange(BlobExchange):
    """An `BlobExchange` that uses relays, and is a relay for peers with an account."""

    def __init__(
        self,
        network: Network,
        blobs: BlobStore,
        peers: Peers,
        has_account: Callable[[AccountId], bool],
        also_served: Iterable[BlobStore] = (),
    ) -> None:
        super().__init__(network, blobs, peers.most_wanted_first, also_served)
        self._registry = peers
        self._has_account = has_account
        self._routes: dict[BlobId, _Route] = {}
        self._searches: dict[BlobId, trio.Event] = {}
        self._probes = RateLimits({LOCATE: PROBE_RATE}, trio.current_time)
        self._paused_until_s: dict[PeerId, float] = {}
        self._cached: dict[tuple[BlobId, int], tuple[float, bytes]] = {}
        self._relaying: dict[tuple[BlobId, int], trio.Event] = {}

    def can_serve(self, blob: BlobId) -> bool:
        """Whether a blob is stored here, is being shared, or has been located."""
        return blob in self._routes or blob in self._shared or self.has(blob)

    async def _try_peers(self, blob: BlobId, max_bytes: int, first: PeerId | None, *, is_durable: bool = True) -> bool:
        if await super()._try_peers(blob, max_bytes, first, is_durable=is_durable):
            return True
        if first is not None and (first == self._network.peer_id or self._network.is_connected(first)):
            return False  # the blob's author needs no relay, and has not released it yet
        relay = await self._find_relay(blob)
        return relay is not None and await super()._try_peers(blob, max_bytes, relay, is_durable=is_durable)

    async def _find_relay(self, blob: BlobId) -> PeerId | None:
        now_s, accounts = trio.current_time(), self._registry.accounts()
        self._paused_until_s = {peer: end_s for peer, end_s in self._paused_until_s.items() if end_s > now_s}
        usable = [
            peer
            for peer, account in accounts.items()
            if peer not in self._paused_until_s
            and (self._has_account(account) or self._registry.priority_of(peer) is PeerPriority.RESERVED)
        ]
        request = LocateRequest(blob, tuple(accounts.values())[:MAX_LISTED_ACCOUNTS]).to_bytes()
        for peer in random.sample(usable, min(REDUNDANCY, len(usable))):
            try:
                await self._network.request(peer, LOCATE, request, timeout_s=2 * SEARCH_TIMEOUT_S, max_response_bytes=0)
            except TransportError as error:
                _log.debug("%s did not locate blob %s: %s", peer, blob.hex()[:12], error)
                if not (isinstance(error, RemoteRefusal) and error.reason.startswith(Reason.UNKNOWN_BLOB)):
                    self._paused_until_s[peer] = trio.current_time() + PAUSE_S
            else:
                return peer
        return None

    async def answer_locate(self, sender: PeerId, data: bytes) -> bytes:
        """Find a holder of a blob for a greeted peer.

        Raises:
            Rejection: UNKNOWN_BLOB if no peer has it now; another reason if repeating the request soon is useless.
        """
        request = LocateRequest.from_bytes(data, max_bytes=MAX_ACCOUNT_LIST_BYTES)
        accounts, blob = self._registry.accounts(), request.blob
        if not self._has_account(accounts[sender]):
            raise Rejection(Reason.UNKNOWN_ACCOUNT, account=accounts[sender])
        asked = {accounts[sender], *request.asked}
        others = [peer for peer, account in accounts.items() if account not in asked and self._has_account(account)]
        if not others:
            raise Rejection(Reason.UNSUPPORTED, fault="this node has no other peers")
        shared = self._shared.get(blob)
        if shared is not None and shared.author is not None and shared.author in others:
            self._add_route(blob, shared.author, shared.download.manifest)  # a search would wait behind its chunks
        if blob in self._searches:
            await self._searches[blob].wait()
        elif blob not in self._routes:
            await self._search(blob, others)
        if blob not in self._routes:
            raise Rejection(Reason.UNKNOWN_BLOB, blob=blob)
        self._routes[blob].requesters.add(accounts[sender])
        return b""

    def _add_route(self, blob: BlobId, holder: PeerId, manifest: BlobManifest) -> None:
        self._routes.setdefault(blob, _Route(holder, manifest))
        if len(self._routes) > MAX_ROUTES:
            del self._routes[next(iter(self._routes))]

    async def _search(self, blob: BlobId, peers: list[PeerId]) -> None:
        async def probe(peer: PeerId) -> None:
            with suppress(TransportError, Rejection):
                manifest = await self._request_manifest(peer, blob, MAX_BLOB_BYTES)
                self._add_route(blob, peer, manifest)
                nursery.cancel_scope.cancel()

        self._searches[blob] = trio.Event()
        try:
            with trio.move_on_after(SEARCH_TIMEOUT_S):
                async with trio.open_nursery() as nursery:
                    for peer in peers:
                        if self._probes.delay_s(peer, LOCATE) is not None:
                            nursery.start_soon(probe, peer)
        finally:
            self._searches.pop(blob).set()

    async def pass_on(self, protocol: str, sender: PeerId, data: bytes) -> bytes:
        """Answer a MANIFESTS or CHUNKS request for a blob that is not stored here; of a range, with its first chunk.

        Raises:
            Rejection: the sender has not located the blob, or its holder does not deliver.
        """
        request: RangeRequest | ManifestRequest
        if protocol == CHUNKS:
            request = RangeRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        else:
            request = ManifestRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        route = self._routes.get(request.blob)
        if route is None or self._registry.accounts().get(sender) not in route.requesters:
            raise Rejection(Reason.UNKNOWN_BLOB, blob=request.blob)
        if isinstance(request, ManifestRequest):
            return route.manifest.to_bytes()
        if request.index >= len(route.manifest.chunks):
            raise Rejection(Reason.LIMIT, chunk=request.index, chunks=len(route.manifest.chunks))
        key = request.blob, request.index
        while key in self._relaying:
            await self._relaying[key].wait()
        expiry_s, chunk = self._cached.get(key, (-math.inf, b""))
        if trio.current_time() < expiry_s:
            return chunk
        self._relaying[key] = trio.Event()
        try:
            chunk = await self._relay_chunk(route, request)
        finally:
            self._relaying.pop(key).set()
        self._cached[key] = trio.current_time() + CACHED_S, chunk
        if len(self._cached) > MAX_CACHED_CHUNKS:
            del self._cached[next(iter(self._cached))]
        return chunk

    async def _relay_chunk(self, route: _Route, request: RangeRequest) -> bytes:
        try:
            chunk = await self._request_chunk(route.holder, request.blob, request.index, timeout_s=RELAY_TIMEOUT_S)
            route.manifest.verify_chunk(request.index, chunk)
        except (TransportError, Rejection) as error:
            if isinstance(error, Rejection):
                self._network.punish(route.holder, f"blob {request.blob.hex()[:12]}: {error}")
            self._routes.pop(request.blob, None)
            raise Rejection(Reason.UNKNOWN_BLOB, blob=request.blob) from error
        return chunk
