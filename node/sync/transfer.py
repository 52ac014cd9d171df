"""One blob from several peers at once: who is asked for which chunk, and what happens when somebody is slow or lies.

    chunks still missing --claimed--> a peer is asked --checked--> written
            ^                              |
            +----- refused, late, wrong ---+         the last ones are claimed twice, so that nobody holds up the end

Chunks are checked by the manifest, whose hash is the blob's id. Memory holds the chunks in flight and no others.
Which blobs are wanted, and from whom they might come, is `blob_exchange`'s. In a download that validators share,
`sharing` orders the chunks, and each partner is a further source of the chunks that it announces.
"""

import logging
import math
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field

import trio

from bflnode.consensus.codec.bitmaps import bitmap
from bflnode.consensus.codec.blob import CHUNK_BYTES, MAX_CHUNKS
from bflnode.consensus.codec.rejection import Rejection
from bflnode.node.p2p.network import PeerId, TransportError
from bflnode.storage.blob_files import Download, chunks_in
from bflnode.storage.errors import StorageError

from .scheduling import BULK_WINDOW, Permit, Progress, Window
from .sharing import FAILURE_REST_S, IDLE_POLL_S, POLL_S, Holdings, Partner, Swarm

_log = logging.getLogger(__name__)

MAX_SOURCES = 4
"""Peers asked at once: one receiving thread can't keep up with more."""

CHUNKS_PER_SOURCE = 8
"""A second peer is worth a request that it may refuse when there are as many chunks to share."""

CHUNKS_IN_FLIGHT = 4
"""Chunks asked for at once from a peer that may not have the blob; once it is known to, its window decides."""

PATIENCE_S = 10.0
"""What a peer may take for its first chunks before its rate counts."""

SLOWEST_CHUNK_S = 0.5
"""A peer that takes longer for a chunk, on average, gives way to one that hasn't been asked yet: 500 kB/s. The holder
is kept at any rate, and others are asked as well."""

BULK_WINDOWS_PER_STRIPE = 3
"""With more in flight, validators would request the same chunks from an author before they hear from each other."""

STEAL_AFTER_S = 1.0
"""When nothing else is left, a chunk is asked for a second time if its peer has sent nothing for this long."""


@dataclass(frozen=True, slots=True)
class TransferCallbacks:
    """The network callbacks and settings of one blob transfer.

    Attributes:
        request: asks a peer for one chunk; raises `TransportError`.
        punish: records a peer's protocol violation, with the reason.
        patience_s: see `PATIENCE_S`.
        slowest_chunk_s: see `SLOWEST_CHUNK_S`.
        window: gives a peer's window, shared by all transfers; without it, each source has `CHUNKS_IN_FLIGHT`.
        holder: a peer that is known to have the blob, because it sent the manifest.
        request_range: like `request`, for a number of consecutive chunks. The response may have fewer.
        swarm: the partners of a shared download.
        progress: counts the chunks that arrive.
        is_paused: says whether further requests have to wait.
    """

    request: Callable[[PeerId, int], Awaitable[bytes]]
    punish: Callable[[PeerId, str], None]
    patience_s: float = PATIENCE_S
    slowest_chunk_s: float = SLOWEST_CHUNK_S
    window: Callable[[PeerId], Window] | None = None
    holder: PeerId | None = None
    request_range: Callable[[PeerId, int, int], Awaitable[bytes]] | None = None
    swarm: Swarm | None = None
    progress: Progress | None = None
    is_paused: Callable[[], bool] = lambda: False


@dataclass(slots=True)
class _Claim:
    """A chunk that is on its way: from whom, and since when."""

    peers: list[PeerId]
    since_s: float


@dataclass(slots=True)
class _Source:
    """A peer that is asked.

    Attributes:
        id: whose.
        started_s: when it was asked first.
        requests: how many chunks it was asked for.
        chunks: how many it sent.
        is_dropped: whether it isn't asked any more.
        window: used if the callbacks have none.
    """

    id: PeerId
    started_s: float
    requests: int = 0
    chunks: int = 0
    is_dropped: bool = False
    window: Window = field(default_factory=lambda: Window(CHUNKS_IN_FLIGHT))


class Transfer:
    """Fetches what is missing of one download."""

    def __init__(self, download: Download, peers: Iterable[PeerId], callbacks: TransferCallbacks) -> None:
        self._download = download
        self._swarm = callbacks.swarm
        self._partners = self._swarm.partners if self._swarm else {}
        self._author = self._swarm.author if self._swarm else None
        self._callbacks = callbacks
        self._peers = list(peers)
        self._waiting = [peer for peer in self._peers if self._needs_slot(peer)]
        self._active: set[PeerId] = set()
        self._barred: set[PeerId] = set()
        self._slots = 0
        self._arrived_s = trio.current_time()
        self._unclaimed = list(reversed(download.missing()))
        self._bulk_window = min(BULK_WINDOW, len(self._swarm.stripe) // BULK_WINDOWS_PER_STRIPE) if self._swarm else 0
        self._claims: dict[int, _Claim] = {}
        self._heard_s: dict[PeerId, float] = {}
        self._changed = trio.Event()
        self._failure: StorageError | None = None
        self._reorder()

    def holdings(self) -> Holdings:
        """The announcement for this download's partners."""
        count = len(self._download.manifest.chunks)
        held = set(range(count)).difference(self._unclaimed, self._claims)
        requested = {index for index, claim in self._claims.items() if self._callbacks.holder in claim.peers}
        return Holdings(bitmap(held, count), bitmap(requested, count))

    async def run(self) -> bool:
        """Fetch until all is there or no peer is left; what came is kept either way.

        Returns:
            Whether all is there.

        Raises:
            StorageError: the disk is at fault.
        """
        most = min(MAX_SOURCES, 1 + len(self._unclaimed) // CHUNKS_PER_SOURCE)
        async with trio.open_nursery() as nursery:
            for _ in range(most if self._author is None else 1):  # a new blob is complete only at its author
                self._add_slot(nursery)
            nursery.start_soon(self._hedge, nursery)
            nursery.start_soon(self._share)
            while self._slots and not self._is_over:
                await self._changed.wait()
            await self._drain_partners()
            nursery.cancel_scope.cancel()
        if self._failure is not None:
            raise self._failure
        return self._is_complete

    @property
    def _is_complete(self) -> bool:
        return not self._unclaimed and not self._claims

    @property
    def _is_over(self) -> bool:
        return self._is_complete or self._failure is not None

    def _needs_slot(self, peer: PeerId) -> bool:
        """Whether a peer is asked without having announced its chunks."""
        return peer == self._callbacks.holder or peer not in self._partners

    def _add_slot(self, nursery: trio.Nursery) -> None:
        self._slots += 1
        nursery.start_soon(self._use_slot)

    async def _use_slot(self) -> None:
        """Ask one peer after the other until none is left."""
        while self._waiting and not self._is_over:
            peer = self._waiting.pop(0)
            self._active.add(peer)
            await self._use_source(peer)
            self._active.discard(peer)
        self._slots -= 1
        self._tell()

    async def _use_source(self, peer: PeerId) -> None:
        swarm = self._swarm if peer == self._author else None
        if swarm is not None:
            swarm.author = peer
        async with trio.open_nursery() as nursery:
            await self._dispatch(_Source(peer, trio.current_time()), nursery)
        if swarm is not None:
            swarm.author = None

    async def _hedge(self, nursery: trio.Nursery) -> None:
        """While the download is slow, ask the other peers too: they may have got the blob since they were asked."""
        callbacks = self._callbacks
        while True:
            missing = len(self._unclaimed) + len(self._claims)
            await trio.sleep(callbacks.patience_s)
            arrived = missing - len(self._unclaimed) - len(self._claims)
            if arrived * callbacks.slowest_chunk_s >= callbacks.patience_s:
                continue
            if arrived:  # silent peers are asked only once, so that the transfer ends
                taken = {*self._waiting, *self._active, *self._barred}
                self._waiting += [peer for peer in self._peers if peer not in taken and self._needs_slot(peer)]
            if self._waiting and 0 < self._slots < MAX_SOURCES:
                self._add_slot(nursery)

    async def _share(self) -> None:
        """Follow the partners' announcements, and fetch from them."""
        if self._swarm is None:
            return
        if self._is_author_fast:
            await trio.sleep(IDLE_POLL_S)
        async with trio.open_nursery() as nursery:
            for partner in self._partners.values():
                nursery.start_soon(self._swarm.poll, partner, self._reorder)
                if not self._needs_slot(partner.id):
                    nursery.start_soon(self._use_partner, partner)

    async def _use_partner(self, partner: Partner) -> None:
        while partner.id not in self._barred and not self._is_over:
            await self._use_source(partner.id)
            partner.rests_until_s = trio.current_time() + FAILURE_REST_S
        partner.rests_until_s = math.inf

    async def _drain_partners(self) -> None:
        """Continue briefly with the partners alone: the author may have left after uploading its one copy."""
        with trio.move_on_after(self._callbacks.patience_s):
            while self._swarm is not None and self._partners and not self._is_over:
                is_informed = trio.current_time() > self._arrived_s + 2 * IDLE_POLL_S
                if is_informed and not self._swarm.offers_any([*self._unclaimed, *self._claims]):
                    return
                await self._wait()

    @property
    def _is_author_fast(self) -> bool:
        window = self._callbacks.window
        return self._author is not None and window is not None and window(self._author).is_wide

    def _reorder(self) -> None:
        if self._swarm is not None:
            self._unclaimed.sort(key=self._swarm.priority, reverse=True)
            self._tell()

    async def _dispatch(self, source: _Source, nursery: trio.Nursery) -> None:
        """Request chunks from a peer as its window allows, until all is there or the peer is dropped."""
        while not (self._is_complete or source.is_dropped):
            has_blob = source.chunks > 0 or source.id == self._callbacks.holder
            trial_chunks = CHUNKS_IN_FLIGHT if self._swarm is None else 1
            awaits_trial = not has_blob and source.requests >= trial_chunks
            if self._next_chunk(source) is None or awaits_trial or self._callbacks.is_paused():
                await self._wait()
                continue
            window = self._callbacks.window(source.id) if self._callbacks.window else source.window
            uses_ranges = has_blob and self._callbacks.request_range is not None
            chunks = max(1, len(self._unclaimed)) if uses_ranges else 1
            permit = await window.acquire(chunks, bulk_window=self._bulk_window)
            if claimed := self._claim(source, permit.chunks):
                source.requests += len(claimed)
                nursery.start_soon(self._ask, source, claimed, window, permit, nursery.cancel_scope)
            else:
                window.release(permit)
        nursery.cancel_scope.cancel()

    async def _ask(
        self, source: _Source, claimed: range, window: Window, permit: Permit, scope: trio.CancelScope
    ) -> None:
        """Fetch consecutive chunks, and release their place in the window."""
        data = b""
        try:
            if len(claimed) > 1 and self._callbacks.request_range is not None:
                data = await self._callbacks.request_range(source.id, claimed.start, len(claimed))
            else:
                data = await self._callbacks.request(source.id, claimed.start)
            if self._swarm is not None:
                self._swarm.note_response(source.id, trio.current_time() - permit.granted_s)
            chunks = chunks_in(data)
            if len(chunks) < len(claimed):
                window.serves_ranges = False
            for index, chunk in zip(claimed, chunks, strict=False):
                self._take(index, chunk, source)
        except TransportError as error:
            _log.debug("chunk %d could not be fetched from %s: %s", claimed.start, source.id, error)
            source.is_dropped = True
        except Rejection as rejection:
            self._callbacks.punish(source.id, f"blob {self._download.blob.hex()[:12]}: {rejection}")
            self._barred.add(source.id)
            source.is_dropped = True
        except StorageError as error:
            self._failure = error
            self._tell()
            source.is_dropped = True
        finally:
            window.release(permit, has_chunk=len(data) == permit.chunks * CHUNK_BYTES)
            for index in reversed(claimed):
                self._release(index, source)
        if source.is_dropped or self._is_complete:
            scope.cancel()

    def _offered(self, source: _Source) -> Collection[int]:
        """The chunks for which a peer may be asked now."""
        everything = range(MAX_CHUNKS)
        partner = self._partners.get(source.id)
        if self._swarm is None or partner is None:
            return everything
        if source.id != self._callbacks.holder:
            return partner.held if self._swarm.may_forward(partner) else ()
        # A relay would fetch any other chunk from the author a second time.
        is_stalled = trio.current_time() >= self._arrived_s + self._callbacks.patience_s
        return everything if is_stalled or (partner.was_polled and not partner.is_sharing) else partner.held

    def _holds_back(self, source: _Source, index: int) -> bool:
        """Whether the author is not asked for a chunk yet, because another validator may be fetching it."""
        swarm = self._swarm
        if swarm is None or source.id != self._author or not source.requests:
            return False
        if not source.chunks and not self._is_author_fast:
            is_informed = all(partner.was_polled for partner in self._partners.values())
            if not is_informed or index not in swarm.stripe:
                return True
        return swarm.spares_author(index)

    def _next_chunk(self, source: _Source) -> int | None:
        """The next chunk to ask a peer for: one that nobody was asked for, else one that somebody is late with."""
        offered = self._offered(source)
        if not offered:
            return None
        index = next(filter(offered.__contains__, reversed(self._unclaimed)), None)
        if index is not None:
            return None if self._holds_back(source, index) else index
        late = [
            (claim.since_s, index)
            for index, claim in self._claims.items()
            if index in offered and self._may_repeat(claim, source)
        ]
        return min(late)[1] if late else None

    def _may_repeat(self, claim: _Claim, source: _Source) -> bool:
        """Whether a chunk is so late that this peer is asked for it too."""
        if source.id in claim.peers:
            return False
        now_s = trio.current_time()
        if self._swarm is not None and source.id == self._author:  # however many partners sit on it
            return now_s >= claim.since_s + max(STEAL_AFTER_S, self._swarm.latency_s)
        heard_s = max(claim.since_s, self._heard_s.get(claim.peers[0], claim.since_s))
        return len(claim.peers) == 1 and now_s >= heard_s + STEAL_AFTER_S

    def _claim(self, source: _Source, most: int) -> range:
        """Claim up to `most` consecutive chunks, or one that another peer is late with."""
        first = self._next_chunk(source)
        if first is None:
            return range(0)
        claimed = range(first, first + 1)
        if first in self._claims:
            self._claims[first].peers.append(source.id)
            return claimed
        offered, position = self._offered(source), self._unclaimed.index(first)
        for index in reversed(self._unclaimed[max(0, position - most + 1) : position]):
            if index not in offered or index not in (claimed.start - 1, claimed.stop):
                break
            claimed = range(min(index, claimed.start), max(index + 1, claimed.stop))
        del self._unclaimed[position - len(claimed) + 1 : position + 1]
        self._claims |= {index: _Claim([source.id], trio.current_time()) for index in claimed}
        return claimed

    def _take(self, index: int, data: memoryview, source: _Source) -> None:
        """Check and write a chunk; another peer may have been quicker.

        Raises:
            Rejection: it isn't that chunk.
            StorageError: the disk is at fault.
        """
        self._download.write_chunk(index, data)
        if self._claims.pop(index, None) and self._callbacks.progress is not None:
            self._callbacks.progress.add(len(data))
        if self._download.is_superseded:
            self._claims.clear()
            self._unclaimed.clear()
        source.chunks += 1
        self._arrived_s = self._heard_s[source.id] = trio.current_time()
        self._tell()
        allowed_s = self._callbacks.patience_s + source.chunks * self._callbacks.slowest_chunk_s
        is_in_the_way = self._waiting and self._slots >= MAX_SOURCES and source.id in self._active
        if is_in_the_way and source.id != self._callbacks.holder and trio.current_time() > source.started_s + allowed_s:
            _log.info("%s is too slow: trying the next peer", source.id)
            self._barred.add(source.id)
            source.is_dropped = True

    def _release(self, index: int, source: _Source) -> None:
        """A peer is no longer on a chunk; if it isn't there and nobody else is, it is to be claimed again."""
        claim = self._claims.get(index)
        if claim is None:
            return
        claim.peers.remove(source.id)
        if not claim.peers:
            del self._claims[index]
            self._unclaimed.append(index)
            self._reorder()
            self._tell()

    def _tell(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _wait(self) -> None:
        """Wait until a chunk came or came back, or somebody may be late."""
        with trio.move_on_after(STEAL_AFTER_S if self._swarm is None else POLL_S):
            await self._changed.wait()
