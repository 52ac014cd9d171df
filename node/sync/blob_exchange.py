"""Blob transfer between nodes: models and probe sets are fetched in verified chunks from any peer that has them.

A download resumes after a restart, takes chunks from several peers at once (see `transfer`), and moves on to another
peer when one fails. Corruption is detected at the first wrong chunk, since the manifest's hash is the blob's id.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import trio

from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.blob import (
    CHUNK_BYTES,
    MAX_CHUNKS,
    MAX_MANIFEST_BYTES,
    BlobManifest,
    chunk_count,
    manifest_of,
)
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import BlobId
from bflnode.node.p2p.messages import CHUNKS, HOLDINGS, MANIFESTS, ManifestRequest, RangeRequest
from bflnode.node.p2p.network import Network, PeerId, TransportError
from bflnode.storage.allocator import reuse_large_buffers
from bflnode.storage.blob_files import Download
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import CorruptBlobError, MissingError

from .bundles import Bundles
from .scheduling import BACKGROUND, DOWNLOAD_TASK, AdaptiveWindow, Progress, Slots
from .sharing import MAX_HOLDINGS_BYTES, Holdings, Sharing, Swarm
from .transfer import PATIENCE_S, SLOWEST_CHUNK_S, Transfer, TransferCallbacks

_log = logging.getLogger(__name__)

REQUEST_TIMEOUT_S = PATIENCE_S
"""A request fails when its peer has sent no chunk for this long. The time behind earlier chunks does not count."""

HOLDER_TIMEOUT_S = 30.0
"""The same for the peer that sent the manifest, which may be the only source: 70 kbit/s for each validator."""

MAX_REQUEST_S = 120.0
"""The limit for one request, however many others its peer answers."""

MAX_UNSHARED_CHUNKS = 8
"""A blob is fetched in one round trip, without manifest or sharing, if its author uploads at most 2 MiB that way."""

MAX_COUNTED_UPLOADS = 1024
"""Blobs whose uploaded bytes are counted: the updates of the last rounds."""

RETRY_DELAY_S = 0.25
"""Pause after all peers were asked in vain: a model may be on its way to one of them."""

MAX_PARALLEL_BLOBS = 8
"""Blobs fetched at once for one task: more only compete for the link, fewer could all wait for dead peers."""

MAX_SMALL_BYTES = 2**20
"""A download of at most this size is brief on any link: it is neither paused nor listed."""

MAX_PAUSE_S = 1800.0
"""A background download of this age no longer pauses, so that overlapping rounds cannot starve it."""

MAX_REQUEST_BYTES = 256

MAX_UNSYNCED = 1024
"""Blobs fetched last that may not be on the disk yet: it gets all within a minute, asked or not."""

MAX_RECENT = 8
"""Chunks served last that are kept, of 256 KiB at most: when a model is new, all others ask for it at once."""


@dataclass(slots=True)
class _Wanted:
    """A blob for which `fetch` or `attempt` is waiting."""

    callers: int = 0
    urgent_callers: int = 0
    since_s: float = field(default_factory=trio.current_time)
    author: PeerId | None = None
    sharing: Sharing | None = None
    progress: Progress | None = None

    @property
    def is_large(self) -> bool:
        return self.progress is not None and self.progress.size_bytes > MAX_SMALL_BYTES


@dataclass(frozen=True, slots=True)
class _Shared:
    """A running download whose verified chunks are served; `author` is set if that peer sent the manifest."""

    download: Download
    transfer: Transfer
    author: PeerId | None


class BlobExchange:
    """Downloads blobs from peers into a `BlobStore`, and serves this node's blobs to them."""

    def __init__(
        self,
        network: Network,
        blobs: BlobStore,
        peers: Callable[[], Iterable[PeerId]],
        also_served: Iterable[BlobStore] = (),
    ) -> None:
        """Fetch into `blobs`, and serve what is there or in one of `also_served`.

        `heard_s` is when the last chunk came, of whichever blob; `bundles` gathers small ones.
        `are_sites_uploading` says whether a round needs the peers' uplinks for its updates.
        """
        reuse_large_buffers()
        self.bundles = Bundles(network, blobs)
        self.heard_s = float("-inf")
        self.are_sites_uploading: Callable[[], bool] = lambda: False
        self._network = network
        self._blobs = blobs
        self._served = (blobs, *also_served)
        self._peers = peers
        self._slots = Slots(MAX_PARALLEL_BLOBS)
        self._windows: dict[PeerId, AdaptiveWindow] = {}
        self._running: dict[BlobId, trio.Event] = {}
        self._announced = trio.Event()
        self._recent: dict[bytes, bytes] = {}
        self._unsynced: dict[BlobId, None] = {}
        self._wanted: dict[BlobId, _Wanted] = {}
        self._shared: dict[BlobId, _Shared] = {}
        self._timeouts: dict[PeerId, dict[trio.CancelScope, float]] = {}
        self._uploaded: Counter[BlobId] = Counter()

    async def fetch(
        self,
        blob: BlobId,
        *,
        max_bytes: int,
        first: PeerId | None = None,
        is_durable: bool = True,
        sharing: Sharing | None = None,
    ) -> None:
        """Have a blob in the store, from any peer; waits as long as nobody has it, so callers cancel.

        The download uses a slot of the task in `scheduling.DOWNLOAD_TASK`.

        Args:
            blob: its id.
            max_bytes: refuse a manifest of something larger.
            first: the peer to ask first, usually the one that made it.
            is_durable: as in `BlobStore.put`.
            sharing: the nodes that fetch the blob too. `first` is then its author.

        Raises:
            Rejection: TOO_LARGE. The blob itself is, whoever has it: its id binds its size.
            StorageError: the disk is at fault.
        """
        with self._wanting(blob) as wanted:
            if sharing is not None:
                wanted.author, wanted.sharing = first, sharing
            await self._fetch(blob, max_bytes, first, is_durable=is_durable)

    @contextmanager
    def _wanting(self, blob: BlobId) -> Iterator[_Wanted]:
        wanted = self._wanted.setdefault(blob, _Wanted())
        is_urgent = DOWNLOAD_TASK.get() != BACKGROUND
        wanted.callers += 1
        wanted.urgent_callers += is_urgent
        try:
            yield wanted
        finally:
            wanted.callers -= 1
            wanted.urgent_callers -= is_urgent
            if not wanted.callers:
                del self._wanted[blob]

    @contextmanager
    def _sole_download(self, blob: BlobId) -> Iterator[None]:
        """Make other callers wait: a second transfer would request every chunk again."""
        self._running[blob] = trio.Event()
        try:
            yield
        finally:
            self._running.pop(blob).set()

    def is_fetching(self, blob: BlobId) -> bool:
        """Whether a caller is waiting for a blob."""
        return blob in self._wanted

    def progress(self, blob: BlobId) -> Progress | None:
        """The progress of a running download; None until a peer has sent the manifest."""
        return self._wanted[blob].progress if blob in self._wanted else None

    def large_downloads(self) -> dict[BlobId, Progress]:
        """The running downloads of models and other large files, except those that validators share."""
        unshared = ((blob, one) for blob, one in self._wanted.items() if one.sharing is None)
        return {blob: one.progress for blob, one in unshared if one.progress and one.is_large}

    def is_paused(self, blob: BlobId) -> bool:
        """Whether only background services want a blob, while the links are needed for something else."""
        wanted = self._wanted.get(blob)
        if wanted is None or wanted.urgent_callers or not wanted.is_large:
            return False
        if trio.current_time() > wanted.since_s + MAX_PAUSE_S:
            return False
        running = (self._wanted[other] for other in self._running)
        return any(one.urgent_callers and one.is_large for one in running) or self.are_sites_uploading()

    def uploaded_bytes(self, blob: BlobId) -> int:
        """The bytes of a recent blob that this node has served in chunks."""
        return self._uploaded[blob]

    async def _fetch(self, blob: BlobId, max_bytes: int, first: PeerId | None, *, is_durable: bool) -> None:
        while not self._blobs.has(blob):
            other = self._running.get(blob)
            if other is not None:
                await other.wait()
                continue
            if not is_durable:
                self._expect_unsynced([blob])
            with self._sole_download(blob):
                async with self._slots.slot():
                    fetched = await self._try_peers(blob, max_bytes, first, is_durable=is_durable)
            if not fetched and not self._blobs.has(blob):
                with trio.move_on_after(RETRY_DELAY_S):
                    await self._announced.wait()
        if is_durable and blob in self._unsynced:
            await trio.to_thread.run_sync(self._blobs.sync, blob)
            self._unsynced.pop(blob, None)

    async def announce(self, blob: BlobId) -> None:
        """Offer a blob that this node has just stored, and wake its own fetches, which may be waiting for it."""
        self._announced.set()
        self._announced = trio.Event()
        await self.bundles.offer(blob)

    async def gather(self, makers: Mapping[BlobId, PeerId]) -> frozenset[BlobId]:
        """Have most of many small blobs at once, without waiting for the disk; see `Bundles.gather`."""
        self._expect_unsynced(makers)
        return await self.bundles.gather(makers)

    def _expect_unsynced(self, blobs: Iterable[BlobId]) -> None:
        """Note what may not be on the disk when it comes, before it is there for whoever finds it."""
        self._unsynced |= dict.fromkeys(blobs)
        for blob in tuple(self._unsynced)[:-MAX_UNSYNCED]:
            del self._unsynced[blob]

    def has_room(self, size_bytes: int) -> bool:
        """Whether a download fits under the quota without displacing other files. Reads the disk."""
        quota = self._blobs.quota
        return quota is None or self._blobs.used_size() + size_bytes <= quota.limit_bytes

    def has(self, blob: BlobId) -> bool:
        """Whether a blob is in the store."""
        return self._blobs.has(blob)

    async def attempt(self, blob: BlobId, *, max_bytes: int) -> bool:
        """Ask each of the peers once, and say whether the blob is in the store then; what came of it is kept.

        Raises:
            Rejection: TOO_LARGE.
            StorageError: the disk is at fault.
        """
        with self._wanting(blob):
            while blob in self._running and not self._blobs.has(blob):
                await self._running[blob].wait()
            if not self._blobs.has(blob):
                with self._sole_download(blob):
                    await self._try_peers(blob, max_bytes, None)
        return self._blobs.has(blob)  # this node may also have computed it meanwhile

    async def _try_peers(self, blob: BlobId, max_bytes: int, first: PeerId | None, *, is_durable: bool = True) -> bool:
        peers = sorted(self._peers(), key=lambda peer: peer != first)
        sharing = self._wanted.get(blob, _Wanted()).sharing
        copies = 1 if sharing is None else sharing.fetchers
        is_tiny = max_bytes <= CHUNK_BYTES and copies * max_bytes <= MAX_UNSHARED_CHUNKS * CHUNK_BYTES
        while peers:
            peer = peers.pop(0)
            try:
                if is_tiny and await self._fetch_whole(peer, blob, is_durable=is_durable):
                    return True
                if peer == first and await self._fetch_small(peer, blob, is_durable=is_durable):
                    return True
                manifest = await self._request_manifest(peer, blob, max_bytes)
            except TransportError as error:
                _log.debug("blob %s could not be fetched from %s: %s", blob.hex()[:12], peer, error)
            except Rejection as rejection:
                if rejection.reason is Reason.TOO_LARGE:
                    raise
                self._network.punish(peer, f"blob {blob.hex()[:12]}: {rejection}")
            else:
                # One that has the manifest has the blob: it comes first, and others help as far as they can.
                # The author may have released it a moment ago, and must not depend on this peer's speed.
                author = [] if first is None or first == peer else [first]
                return await self._fetch_chunks(manifest, blob, [peer, *author, *peers], is_durable=is_durable)
        return False

    async def _fetch_whole(self, peer: PeerId, blob: BlobId, *, is_durable: bool) -> bool:
        """Fetch a blob that should be one chunk: its id can be checked without a manifest, in half the requests.

        Returns:
            False for a full chunk of something else: the beginning of a larger blob, which its manifest will show.
        """
        chunk = await self._request_chunk(peer, blob, 0)
        if await self._store_verified(blob, chunk, is_durable=is_durable):
            return True
        if len(chunk) < CHUNK_BYTES:
            raise Rejection(Reason.WRONG_HASH, blob=blob, size_bytes=len(chunk))
        return False

    async def _fetch_small(self, author: PeerId, blob: BlobId, *, is_durable: bool) -> bool:
        """Request all of a few chunks at once, if their number is known. After a failure, the manifest is needed."""
        wanted = self._wanted.get(blob)
        if wanted is None or wanted.sharing is None or wanted.progress is not None:
            return False
        count = chunk_count(wanted.sharing.size_bytes)
        if count < 2 or count * wanted.sharing.fetchers > MAX_UNSHARED_CHUNKS:
            return False
        chunks, progress = [b""] * count, Progress(wanted.sharing.size_bytes)

        async def request(index: int) -> None:
            with suppress(TransportError):
                chunks[index] = await self._request_chunk(author, blob, index)
                wanted.progress = progress
                progress.add(len(chunks[index]))

        async with trio.open_nursery() as nursery:
            for index in range(count):
                nursery.start_soon(request, index)
        data = b"".join(chunks)
        return len(data) == progress.size_bytes and await self._store_verified(blob, data, is_durable=is_durable)

    async def _store_verified(self, blob: BlobId, data: bytes, *, is_durable: bool) -> bool:
        """Store a peer's bytes if they are the blob."""
        if manifest_of([data]).id != blob:
            return False
        await trio.to_thread.run_sync(partial(self._blobs.put, data, is_durable=is_durable))
        return True

    async def _request_manifest(self, peer: PeerId, blob: BlobId, max_bytes: int) -> BlobManifest:
        start_s = trio.current_time()
        response = await self._network.request(
            peer,
            MANIFESTS,
            ManifestRequest(blob).to_bytes(),
            timeout_s=REQUEST_TIMEOUT_S,
            max_response_bytes=MAX_MANIFEST_BYTES,
        )
        self._window(peer).note_latency(trio.current_time() - start_s)
        manifest = BlobManifest.from_bytes(response, max_bytes=MAX_MANIFEST_BYTES)
        if manifest.id != blob:
            raise Rejection(
                Reason.MALFORMED, fault="the manifest belongs to another blob", got=manifest.id, expected=blob
            )
        if manifest.size > max_bytes:
            raise Rejection(Reason.TOO_LARGE, size=manifest.size, limit=max_bytes)
        return manifest

    async def _fetch_chunks(
        self, manifest: BlobManifest, blob: BlobId, peers: list[PeerId], *, is_durable: bool
    ) -> bool:
        """Fetch the chunks that aren't here yet; what comes is kept for the next attempt if it isn't all.

        The first of `peers` sent the manifest.
        """
        download = await trio.to_thread.run_sync(self._blobs.begin_download, blob, manifest)
        holder, wanted, swarm = peers[0], self._wanted.get(blob, _Wanted()), None
        is_first_attempt = wanted.progress is None
        wanted.progress = wanted.progress or Progress(manifest.size)
        wanted.progress.received_bytes = manifest.size - sum(map(manifest.chunk_size, download.missing()))
        if is_first_attempt and wanted.is_large and (stored_bytes := wanted.progress.received_bytes):
            text = "resuming the download of blob %s at %.1f of %.1f MB"
            _log.info(text, blob.hex()[:12], stored_bytes / 1e6, manifest.size / 1e6)
        if wanted.sharing is not None:
            request_holdings = partial(self._request_holdings, blob)
            swarm = Swarm(wanted.sharing, len(manifest.chunks), request_holdings, self._is_uploading)
            swarm.author = holder if holder == wanted.author else None

        def timeout_s(peer: PeerId) -> float:
            return HOLDER_TIMEOUT_S if peer == holder else REQUEST_TIMEOUT_S

        callbacks = TransferCallbacks(
            lambda peer, index: self._request_chunk(peer, blob, index, timeout_s=timeout_s(peer)),
            self._network.punish,
            patience_s=REQUEST_TIMEOUT_S,
            slowest_chunk_s=SLOWEST_CHUNK_S,
            window=self._window,
            holder=holder,
            request_range=lambda peer, index, count: self._request_chunk(
                peer, blob, index, count, timeout_s=timeout_s(peer)
            ),
            swarm=swarm,
            progress=wanted.progress,
            is_paused=partial(self.is_paused, blob),
        )
        transfer = Transfer(download, peers, callbacks)
        if swarm is not None:
            self._shared[blob] = _Shared(download, transfer, swarm.author)
        try:
            if not await transfer.run():
                return False
            await trio.to_thread.run_sync(partial(download.finish, is_durable=is_durable))
        finally:
            if swarm is not None:
                self._shared.pop(blob, None)
        return True

    def _is_uploading(self, peer: PeerId) -> bool:
        return any(wanted.author == peer for wanted in self._wanted.values())

    async def _request_holdings(self, blob: BlobId, peer: PeerId) -> Holdings:
        request = ManifestRequest(blob).to_bytes()
        response = await self._network.request(
            peer, HOLDINGS, request, timeout_s=REQUEST_TIMEOUT_S, max_response_bytes=MAX_HOLDINGS_BYTES
        )
        try:
            return Holdings.from_bytes(response, max_bytes=MAX_HOLDINGS_BYTES)
        except Rejection as rejection:
            self._network.punish(peer, f"holdings of blob {blob.hex()[:12]}: {rejection}")
            raise TransportError(f"{peer} sent malformed holdings") from rejection

    def _window(self, peer: PeerId) -> AdaptiveWindow:
        if peer not in self._windows or self._windows[peer].is_expired:
            self._windows = {known: window for known, window in self._windows.items() if not window.is_expired}
            self._windows[peer] = AdaptiveWindow()
        return self._windows[peer]

    async def _request_chunk(
        self, peer: PeerId, blob: BlobId, index: int, count: int = 1, *, timeout_s: float | None = None
    ) -> bytes:
        """Request chunks. Each response restarts the time-outs of the requests that are queued at the same peer."""
        request, timeout_s = RangeRequest(blob, index, count).to_bytes(), timeout_s or REQUEST_TIMEOUT_S
        timeouts = self._timeouts.setdefault(peer, {})
        with trio.move_on_after(timeout_s) as scope:
            timeouts[scope] = timeout_s
            try:
                chunk = await self._network.request(
                    peer, CHUNKS, request, timeout_s=MAX_REQUEST_S, max_response_bytes=count * CHUNK_BYTES
                )
            finally:
                del timeouts[scope]
                if not timeouts:
                    del self._timeouts[peer]
            self.heard_s = trio.current_time()
            for queued, allowed_s in timeouts.items():
                queued.deadline = self.heard_s + allowed_s
            return chunk
        raise TransportError(f"{peer} sent no chunk for {timeout_s:g} s")

    def serve_holdings(self, data: bytes) -> bytes:
        """Answer a HOLDINGS request; raises `Rejection` for a malformed one."""
        blob = ManifestRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES).blob
        if blob in self._shared:
            return self._shared[blob].transfer.holdings().to_bytes()
        try:
            count = chunk_count(self._blobs.size(blob))
        except MissingError:
            count = 0
        return Holdings(bitmap(set(range(count)), count), b"").to_bytes()

    def serve_manifest(self, data: bytes) -> bytes:
        """Answer a MANIFESTS request. May read the whole blob, so call it in a thread.

        Raises:
            Rejection: malformed, or a blob that isn't here.
            StorageError: the disk is at fault.
        """
        request = ManifestRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        return self._manifest(request.blob).to_bytes()

    async def answer_chunk(self, data: bytes, threads: trio.CapacityLimiter, sender: PeerId | None = None) -> bytes:
        """Answer a CHUNKS request as `serve_chunk`. Each chunk of a range counts against the sender's rate limit."""
        request = RangeRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        if sender is not None:
            await self._network.admit_more(sender, CHUNKS, request.count - 1)
        chunk = self._recent.get(data) or await self._read_chunk(data, request, threads)
        self._uploaded[request.blob] += len(chunk)
        if len(self._uploaded) > MAX_COUNTED_UPLOADS:
            del self._uploaded[next(iter(self._uploaded))]
        return chunk

    async def _read_chunk(self, data: bytes, request: RangeRequest, threads: trio.CapacityLimiter) -> bytes:
        if self._blobs.is_cached(request.blob, request.index, request.count):  # a thread costs more than the copy
            chunk = self.serve_chunk(data)
        else:
            chunk = await trio.to_thread.run_sync(self.serve_chunk, data, limiter=threads)
        if request.count == 1:
            self._recent[data] = chunk
            if len(self._recent) > MAX_RECENT:
                del self._recent[next(iter(self._recent))]
        return chunk

    def serve_chunk(self, data: bytes) -> bytes:
        """Answer a CHUNKS request. Reads the disk, so call it in a thread.

        Raises:
            Rejection: malformed, or a blob or chunk that isn't here.
            StorageError: the disk is at fault.
        """
        request = RangeRequest.from_bytes(data, max_bytes=MAX_REQUEST_BYTES)
        shared = self._shared.get(request.blob)
        if shared is not None and (chunks := shared.download.read_chunks(request.index, request.count)):
            return chunks
        try:
            if request.index >= MAX_CHUNKS:  # its offset may be no valid file position; `read_chunk` checks the others
                raise Rejection(Reason.LIMIT, chunk=request.index, chunks=len(self._manifest(request.blob).chunks))
            store = self._store_of(request.blob)
            return store.read_chunk(request.blob, request.index, trusts_fresh=True, count=request.count)
        except MissingError as error:
            raise _not_here(request.blob, error) from error

    def _manifest(self, blob: BlobId) -> BlobManifest:
        try:
            return self._store_of(blob).manifest(blob)
        except MissingError as error:
            raise _not_here(blob, error) from error

    def _store_of(self, blob: BlobId) -> BlobStore:
        """The store that has a blob; the first where none does."""
        return next((store for store in self._served if store.has(blob)), self._blobs)


def _not_here(blob: BlobId, error: MissingError) -> Rejection:
    """What the peer is told of a blob that is missing, was pruned just now or was found corrupt."""
    if isinstance(error, CorruptBlobError):
        _log.error("%s", error)
    return Rejection(Reason.UNKNOWN_BLOB, blob=blob)
