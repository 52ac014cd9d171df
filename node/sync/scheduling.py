"""Decides when a download may start, and how many chunks may be in flight from a peer, and measures its progress.

Each task has its own download slots, and gets an equal share of each peer's window, so that a small task does not wait
behind a large one.
"""

import math
import random
from collections import Counter, deque
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

import trio

from bflnode.node.p2p.messages import MAX_RANGE_CHUNKS

DOWNLOAD_TASK: ContextVar[Hashable] = ContextVar("download_task", default=None)
"""The id of the task for which the current trio task and its children download; None for the node's other files."""

BACKGROUND = "background"
"""The `DOWNLOAD_TASK` of results, scores and baselines, which no round needs. Their downloads pause for rounds."""

INITIAL_WINDOW = 4
"""Chunks in flight from a peer whose link has not been measured: 1 MiB."""

MIN_WINDOW = 2
"""One chunk arrives while the request for the next one travels."""

MAX_WINDOW = 64
"""16 MiB, which fill a link of 900 Mbit/s with a round trip of 150 ms."""

BULK_WINDOW = 16
"""A large shared download may keep this many chunks in flight. When all validators send to each other, answers are late
because of TCP's own queues, chunks in the other direction and busy processors. A smaller window only idles the link."""

BULK_QUEUE_S = 2.0
"""That window has at most the chunks that the link delivers in this time."""

BULK_RANGE_S = 0.15
"""The same for one range in that window, because votes wait behind it."""

JITTER_S = 0.05
"""Latency that is not taken for a queue on the link: either node's event loop may be busy."""

IDLE_S = 60.0
"""After this time without requests, a link is measured again."""

STALLED_S = 5.0
"""When a task has started no download for this long, more may start: slow peers must not keep the others waiting."""

STALLED_FACTOR = 4
"""The multiple of its slots that such a task may use."""

RATE_PERIOD_S = 30.0
"""A download's rate is the mean over this time, which spans several chunks on any usable link."""

QUIET_S = 10.0
"""A download without a chunk for this long is shown as stalled, whatever its mean rate."""


class Progress:
    """The bytes that a download has received, and its recent rate."""

    def __init__(self, size_bytes: int, received_bytes: int = 0) -> None:
        self.size_bytes = size_bytes
        self.received_bytes = received_bytes
        self._started_s = trio.current_time()
        self._arrivals: deque[tuple[float, int]] = deque()

    def add(self, size_bytes: int) -> None:
        """Count a chunk that was missing."""
        self.received_bytes += size_bytes
        self._arrivals.append((trio.current_time(), size_bytes))

    @property
    def bytes_per_s(self) -> float:
        """The mean rate over the last `RATE_PERIOD_S`."""
        now_s = trio.current_time()
        since_s = max(self._started_s, now_s - RATE_PERIOD_S)
        while self._arrivals and self._arrivals[0][0] < since_s:
            self._arrivals.popleft()
        return sum(size_bytes for _, size_bytes in self._arrivals) / max(now_s - since_s, 1e-3)

    @property
    def is_stalled(self) -> bool:
        """Whether no chunk has arrived within `QUIET_S`."""
        return not self._arrivals or trio.current_time() > self._arrivals[-1][0] + QUIET_S

    @property
    def remaining_s(self) -> float:
        """The time that the rest takes at that rate; infinite if nothing arrives."""
        rate = self.bytes_per_s
        return (self.size_bytes - self.received_bytes) / rate if rate else math.inf


class Slots:
    """Limits the parallel downloads of each task, and starts waiting ones in random order.

    In a fixed order, all validators would ask the same few clients at once, while the other uplinks stay idle.
    """

    def __init__(self, per_task: int) -> None:
        self._per_task = per_task
        self._used: Counter[Hashable] = Counter()
        self._waiting: dict[Hashable, list[trio.Event]] = {}
        self._granted_s: dict[Hashable, float] = {}

    @asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        """Hold one of the current task's slots."""
        task, granted = DOWNLOAD_TASK.get(), trio.Event()
        self._waiting.setdefault(task, []).append(granted)
        try:
            await trio.lowlevel.checkpoint()  # downloads that start together all take part in the draw
            self._grant(task)
            while not granted.is_set():
                with trio.move_on_after(STALLED_S):
                    await granted.wait()
                self._grant(task)
            yield
        finally:
            if granted.is_set():
                self._used[task] -= 1
            else:
                self._waiting[task].remove(granted)
            self._grant(task)

    def _grant(self, task: Hashable) -> None:
        waiting = self._waiting.get(task, [])
        now_s = trio.current_time()
        is_stalled = now_s >= self._granted_s.get(task, now_s) + STALLED_S
        while waiting and self._used[task] < self._per_task * (STALLED_FACTOR if is_stalled else 1):
            self._granted_s[task] = now_s
            self._used[task] += 1
            waiting.pop(random.randrange(len(waiting))).set()
        if not waiting and not self._used[task]:
            self._waiting.pop(task, None)
            self._granted_s.pop(task, None)
            del self._used[task]


@dataclass(slots=True, eq=False)
class Permit:
    """The right to have one request in flight.

    Attributes:
        position: the chunks in flight when it was granted, with its own.
        chunks: the number that the request may ask for.
        bulk_window: the chunks that its download may keep in flight although answers are late.
    """

    task: Hashable
    granted: trio.Event = field(default_factory=trio.Event)
    granted_s: float = 0.0
    position: int = 0
    chunks: int = 1
    bulk_window: int = 0


class Window:
    """A fixed limit on the chunks in flight from one peer. A task that has none in flight may always request one.

    Attributes:
        size: the limit, in chunks.
        serves_ranges: false once the peer has answered a request for several chunks with fewer.
    """

    def __init__(self, size: float = INITIAL_WINDOW) -> None:
        self.size = size
        self.serves_ranges = True
        self._in_flight: Counter[Hashable] = Counter()
        self._waiting: list[Permit] = []

    @property
    def is_wide(self) -> bool:
        """Whether the link has proved fast."""
        return self.size > INITIAL_WINDOW

    async def acquire(self, chunks: int = 1, *, bulk_window: int = 0) -> Permit:
        """Wait for room for up to this many chunks; the permit must be released."""
        permit = Permit(DOWNLOAD_TASK.get(), chunks=chunks, bulk_window=bulk_window)
        self._waiting.append(permit)
        self._grant()
        if not permit.granted.is_set():
            try:
                await permit.granted.wait()
            except BaseException:
                if permit.granted.is_set():
                    self.release(permit)
                else:
                    self._waiting.remove(permit)
                raise
        permit.granted_s = trio.current_time()
        return permit

    def release(self, permit: Permit, *, has_chunk: bool = False) -> None:  # noqa: ARG002 - for subclasses
        """Return a permit; `has_chunk` says that its request was answered with all its chunks."""
        self._in_flight[permit.task] -= permit.chunks
        if not self._in_flight[permit.task]:
            del self._in_flight[permit.task]
        self._grant()

    def _limits(self, permit: Permit) -> tuple[float, int]:  # noqa: ARG002 - for subclasses
        """The chunks in flight, and in one request. Ranges need a wide window, and leave room for a second request."""
        return self.size, int(self.size / 2) if self.is_wide else 1

    def _grant(self) -> None:
        while self._waiting:
            permit = min(self._waiting, key=lambda waiting: self._in_flight[waiting.task])
            size, range_chunks = self._limits(permit)
            chunks = min(permit.chunks, range_chunks, MAX_RANGE_CHUNKS if self.serves_ranges else 1)
            has_room = self._in_flight.total() + chunks <= size
            if self._in_flight[permit.task] and not has_room:
                return
            permit.chunks = chunks if has_room else 1
            self._waiting.remove(permit)
            self._in_flight[permit.task] += permit.chunks
            permit.position = self._in_flight.total()
            permit.granted.set()


class AdaptiveWindow(Window):
    """A window that follows the link's bandwidth-delay product, by delay-based congestion control as in FAST TCP.

    Each answer gives a rate: the chunks that were in flight, divided by its latency. The window moves towards twice
    that rate times the shortest latency seen. It doubles per round trip until the link is full, and consensus messages
    on the same connection then wait about one more round trip.

    Other traffic delays answers too, so a large shared download may exceed `size`: see `BULK_WINDOW`. Consensus
    messages do not wait behind that whole window, because the sender queues one answer at a time.
    """

    def __init__(self) -> None:
        super().__init__()
        self._shortest_s = math.inf
        self._chunks_per_s = 0.0
        self._used_s = trio.current_time()

    @property
    def is_expired(self) -> bool:
        """Whether the window has been unused for so long that its measurements are outdated."""
        return not self._in_flight and trio.current_time() > self._used_s + IDLE_S

    def note_latency(self, latency_s: float) -> None:
        """Record the time that an answered request took, which bounds the round-trip time."""
        self._shortest_s = min(self._shortest_s, latency_s)

    def release(self, permit: Permit, *, has_chunk: bool = False) -> None:
        """Return a permit, and adapt the size to the time that its request took."""
        self._used_s = trio.current_time()
        latency_s = max(self._used_s - permit.granted_s, 1e-6)
        if has_chunk:
            self.note_latency(latency_s)
            self._chunks_per_s = permit.position / latency_s
        wanted_s = 2 * self._shortest_s + JITTER_S
        target = permit.position * wanted_s / latency_s
        if latency_s > wanted_s + JITTER_S:
            self.size = max(MIN_WINDOW, self.size - permit.chunks / 2, min(self.size, target))
        elif has_chunk and target > self.size:
            self.size = min(MAX_WINDOW, self.size + 2 * permit.chunks, target)
        super().release(permit)

    def _limits(self, permit: Permit) -> tuple[float, int]:
        size, range_chunks = super()._limits(permit)
        bulk_size = min(permit.bulk_window, self._chunks_per_s * BULK_QUEUE_S)
        bulk_range = int(min(bulk_size / 2, self._chunks_per_s * BULK_RANGE_S))
        return max(size, bulk_size), max(range_chunks, bulk_range)
