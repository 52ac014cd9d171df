"""One blob from several peers at once: who is asked for which chunk, and what happens when somebody is slow or lies.

    chunks still missing --claimed--> a peer is asked --checked--> written
            ^                              |
            +----- refused, late, wrong ---+         the last ones are claimed twice, so that nobody holds up the end

Chunks are checked by the manifest, whose hash is the blob's id. Memory holds the chunks in flight and no others.
Which blobs are wanted, and from whom they might come, is `exchange`'s.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

import trio

from bflnode.consensus.codec.blob import CHUNK_BYTES
from bflnode.consensus.codec.rejection import Rejection
from bflnode.node.p2p.network import PeerId, TransportError
from bflnode.storage.blob_files import Download, chunks_in
from bflnode.storage.errors import StorageError

from .scheduling import Permit, Window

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
"""A peer that takes longer for a chunk, on average, gives way to one that hasn't been asked yet: 500 kB/s."""

STEAL_AFTER_S = 1.0
"""When nothing else is left, a chunk is asked for a second time if its peer has sent nothing for this long."""


@dataclass(frozen=True, slots=True)
class Outlets:
    """What a transfer needs of the network.

    Attributes:
        request: asks a peer for one chunk; raises TransportError.
        punish: counts a misdeed of a peer, with the reason.
        patience_s: see `PATIENCE_S`.
        slowest_chunk_s: see `SLOWEST_CHUNK_S`.
        window: gives a peer's window, shared by all transfers; without it, each source has `CHUNKS_IN_FLIGHT`.
        holder: a peer that is known to have the blob, because it sent the manifest.
        request_range: like `request`, for a number of consecutive chunks. The answer may have fewer.
    """

    request: Callable[[PeerId, int], Awaitable[bytes]]
    punish: Callable[[PeerId, str], None]
    patience_s: float = PATIENCE_S
    slowest_chunk_s: float = SLOWEST_CHUNK_S
    window: Callable[[PeerId], Window] | None = None
    holder: PeerId | None = None
    request_range: Callable[[PeerId, int, int], Awaitable[bytes]] | None = None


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
        window: used if the outlets have none.
    """

    id: PeerId
    started_s: float
    requests: int = 0
    chunks: int = 0
    is_dropped: bool = False
    window: Window = field(default_factory=lambda: Window(CHUNKS_IN_FLIGHT))


class Transfer:
    """Fetches what is missing of one download."""

    def __init__(self, download: Download, peers: Iterable[PeerId], outlets: Outlets) -> None:
        self._download = download
        self._waiting = list(peers)
        self._outlets = outlets
        self._unclaimed = list(reversed(download.missing()))
        self._claims: dict[int, _Claim] = {}
        self._heard_s: dict[PeerId, float] = {}
        self._changed = trio.Event()
        self._failure: StorageError | None = None

    async def run(self) -> bool:
        """Fetch until all is there or no peer is left; what came is kept either way.

        Returns:
            Whether all is there.

        Raises:
            StorageError: the disk is at fault.
        """
        most = min(MAX_SOURCES, 1 + len(self._unclaimed) // CHUNKS_PER_SOURCE)
        async with trio.open_nursery() as slots:
            for _ in range(most):
                slots.start_soon(self._use_slot, slots.cancel_scope)
        if self._failure is not None:
            raise self._failure
        return self._is_complete

    @property
    def _is_complete(self) -> bool:
        return not self._unclaimed and not self._claims

    async def _use_slot(self, whole: trio.CancelScope) -> None:
        """Ask one peer after the other until none is left."""
        while self._waiting:
            source = _Source(self._waiting.pop(0), trio.current_time())
            async with trio.open_nursery() as nursery:
                await self._dispatch(source, nursery)
            if self._is_complete or self._failure is not None:
                whole.cancel()
                return

    async def _dispatch(self, source: _Source, nursery: trio.Nursery) -> None:
        """Request chunks from a peer as its window allows, until all is there or the peer is dropped."""
        while not (self._is_complete or source.is_dropped):
            has_blob = source.chunks > 0 or source.id == self._outlets.holder
            if self._next_chunk(source) is None or (not has_blob and source.requests >= CHUNKS_IN_FLIGHT):
                await self._wait()
                continue
            window = self._outlets.window(source.id) if self._outlets.window else source.window
            uses_ranges = has_blob and self._outlets.request_range is not None
            permit = await window.acquire(max(1, len(self._unclaimed)) if uses_ranges else 1)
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
            if len(claimed) > 1 and self._outlets.request_range is not None:
                data = await self._outlets.request_range(source.id, claimed.start, len(claimed))
            else:
                data = await self._outlets.request(source.id, claimed.start)
            chunks = chunks_in(data)
            if len(chunks) < len(claimed):
                window.serves_ranges = False
            for index, chunk in zip(claimed, chunks, strict=False):
                self._take(index, chunk, source)
        except TransportError as error:
            _log.debug("chunk %d could not be fetched from %s: %s", claimed.start, source.id, error)
            source.is_dropped = True
        except Rejection as rejection:
            self._outlets.punish(source.id, f"blob {self._download.blob.hex()[:12]}: {rejection}")
            source.is_dropped = True
        except StorageError as error:
            self._failure = error
            source.is_dropped = True
        finally:
            window.release(permit, has_chunk=len(data) == permit.chunks * CHUNK_BYTES)
            for index in reversed(claimed):
                self._release(index, source)
        if source.is_dropped or self._is_complete:
            scope.cancel()

    def _next_chunk(self, source: _Source) -> int | None:
        """The next chunk to ask a peer for: one that nobody was asked for, else one that somebody is late with."""
        if self._unclaimed:
            return self._unclaimed[-1]
        now_s = trio.current_time()
        late = [
            (claim.since_s, index)
            for index, claim in self._claims.items()
            if len(claim.peers) == 1
            and source.id not in claim.peers
            and max(claim.since_s, self._heard_s.get(claim.peers[0], claim.since_s)) + STEAL_AFTER_S <= now_s
        ]
        return min(late)[1] if late else None

    def _claim(self, source: _Source, most: int) -> range:
        """Claim up to `most` consecutive chunks, or one that another peer is late with."""
        first = self._next_chunk(source)
        if first is None:
            return range(0)
        if not self._unclaimed:
            self._claims[first].peers.append(source.id)
            return range(first, first + 1)
        end = first
        while end < first + most and self._unclaimed and self._unclaimed[-1] == end:
            self._claims[self._unclaimed.pop()] = _Claim([source.id], trio.current_time())
            end += 1
        return range(first, end)

    def _take(self, index: int, data: memoryview, source: _Source) -> None:
        """Check and write a chunk; another peer may have been quicker.

        Raises:
            Rejection: it isn't that chunk.
            StorageError: the disk is at fault.
        """
        self._download.write_chunk(index, data)
        self._claims.pop(index, None)
        if self._download.is_superseded:
            self._claims.clear()
            self._unclaimed.clear()
        source.chunks += 1
        self._heard_s[source.id] = trio.current_time()
        self._tell()
        allowed_s = self._outlets.patience_s + source.chunks * self._outlets.slowest_chunk_s
        if self._waiting and trio.current_time() > source.started_s + allowed_s:
            _log.info("%s is too slow: trying the next peer", source.id)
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
            self._tell()

    def _tell(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _wait(self) -> None:
        """Wait until a chunk came or came back, or somebody may be late."""
        with trio.move_on_after(STEAL_AFTER_S):
            await self._changed.wait()
