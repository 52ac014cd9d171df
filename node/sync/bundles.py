"""Small blobs, many in one answer: the models of a learning round, which all nodes want at the same time.

    a node  --what it lacks-->  the maker of one of them  --what it has of that-->  the node

Whoever is asked gives what it has got from others as well, so 64 nodes have the models of all others after 13 requests
each, not 63. Peers answer from memory. Who is far or dishonest only makes it slower: what hasn't come this way is
left for `blob_exchange`, which also fetches whatever is larger.
"""

import logging
import random
from collections.abc import Mapping

import trio

from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.node.p2p.messages import (
    BUNDLES,
    MAX_BUNDLE_BYTES,
    MAX_BUNDLED,
    MAX_BUNDLED_BYTES,
    Bundle,
    BundleRequest,
)
from bflnode.node.p2p.network import Network, PeerId, TransportError
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import QuotaError

from .transfer import PATIENCE_S

_log = logging.getLogger(__name__)

BUNDLED_FROM = 8
"""Blobs that must be missing: fewer are there as soon when they are asked for one by one, at the same time."""

MAX_REQUEST_BYTES = 64 * MAX_BUNDLED
"""An id takes 34 bytes."""


class Bundles:
    """Gathers small blobs, and gives them to others."""

    def __init__(self, network: Network, blobs: BlobStore) -> None:
        self._network = network
        self._blobs = blobs
        self._offered: dict[BlobId, bytes] = {}

    async def offer(self, blob: BlobId) -> None:
        """Have a blob of the store ready for others, if it is small.

        Raises:
            MissingError, StorageError: as `BlobStore.get`.
        """
        if self._blobs.size(blob) <= MAX_BUNDLED_BYTES:
            self._remember({blob: await trio.to_thread.run_sync(self._blobs.get, blob)})

    def answer(self, data: bytes) -> bytes:
        """Answer a BUNDLES request.

        Raises:
            Rejection: malformed.
        """
        chosen: list[bytes] = []
        room_bytes = MAX_BUNDLE_BYTES
        for wanted in BundleRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES).blobs:
            found = self._offered.get(wanted)
            if found is not None and len(found) <= room_bytes:
                room_bytes -= len(found)
                chosen.append(found)
        return Bundle(tuple(chosen)).to_bytes()

    async def gather(self, makers: Mapping[BlobId, PeerId]) -> frozenset[BlobId]:
        """Fetch what is missing of some small blobs, as far as it is easily had.

        Args:
            makers: the peer that has made it, for each blob.

        Returns:
            What has come.

        Raises:
            StorageError: the disk is at fault.
        """
        missing = {blob: peer for blob, peer in makers.items() if not self._blobs.has(blob)}
        came: set[BlobId] = set()
        with trio.move_on_after(PATIENCE_S) as patience:
            while len(missing) >= BUNDLED_FROM:
                peer = random.choice(tuple(missing.values()))
                found: dict[BlobId, bytes] = {}
                try:
                    found = await self._request(peer, missing)
                    await trio.to_thread.run_sync(self._store, found)
                    self._remember(found)
                except TransportError as error:
                    _log.debug("no bundle from %s: %s", peer, error)
                except QuotaError:
                    break
                except Rejection as rejection:
                    self._network.punish(peer, f"a bundle: {rejection}")
                if found:
                    patience.deadline = trio.current_time() + PATIENCE_S
                came |= found.keys()
                missing = {blob: maker for blob, maker in missing.items() if blob not in found and maker != peer}
        return frozenset(came)

    async def _request(self, peer: PeerId, missing: Mapping[BlobId, PeerId]) -> dict[BlobId, bytes]:
        """Ask one peer for what is missing."""
        request = BundleRequest(tuple(missing)[:MAX_BUNDLED]).to_bytes()
        answer = await self._network.request(
            peer, BUNDLES, request, timeout_s=PATIENCE_S, max_response_bytes=MAX_BUNDLE_BYTES + 8 * MAX_BUNDLED
        )
        found = {manifest_of([data]).id: data for data in Bundle.from_bytes(answer, max_bytes=len(answer)).blobs}
        if not found.keys() <= missing.keys():
            raise Rejection(Reason.WRONG_HASH, fault="it has blobs that weren't asked for")
        return found

    def _store(self, found: Mapping[BlobId, bytes]) -> None:
        """Write what has come, in a thread; its makers have it on their disks."""
        for data in found.values():
            self._blobs.put(data, is_durable=False)

    def _remember(self, blobs: Mapping[BlobId, bytes]) -> None:
        """Keep blobs for others, the latest `MAX_BUNDLED`: 16 MiB at most."""
        self._offered |= blobs
        for blob in tuple(self._offered)[:-MAX_BUNDLED]:
            del self._offered[blob]
