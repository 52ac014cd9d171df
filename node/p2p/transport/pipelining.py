"""Request pipelining: several requests on one stream, sent before the first is answered.

    [request 1][request 2][request 3]  -->
                                       <--  [answer 1][answer 2][answer 3]

The wire format is unchanged, because a responder of any version reads one request at a time and answers in order. This
module does not limit the number of requests; the caller's transfer window does.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

import trio

STALL_S = 10.0
"""A stream is replaced when its oldest request is abandoned and has waited this long: it would block all later ones."""


class Frames(Protocol):
    """A stream of frames."""

    async def send(self, *frames: bytes) -> None:
        """Send frames in one write."""

    async def receive(self, limit_bytes: int) -> bytes | None:
        """Receive one frame; None at the end of the stream."""

    async def abort(self) -> None:
        """Reset the stream."""


@dataclass(slots=True)
class _Request:
    data: bytes
    limit_bytes: int
    queued_s: float
    done: trio.Event = field(default_factory=trio.Event)
    result: bytes | Exception | None = None
    is_abandoned: bool = False
    was_repeated: bool = False

    def finish(self, result: bytes | Exception | None) -> None:
        self.result = result
        self.done.set()


class Pipeline:
    """One stream and its unanswered requests.

    Args:
        open_stream: opens the stream, and a replacement after a failure.
        on_sent: called with the size of each request that was sent.
        failures: the errors that end a stream. They are raised to the callers of `request`.
    """

    def __init__(
        self,
        open_stream: Callable[[], Awaitable[Frames]],
        on_sent: Callable[[int], None],
        failures: tuple[type[Exception], ...],
    ) -> None:
        self._open_stream = open_stream
        self._on_sent = on_sent
        self._failures = failures
        self._unsent: deque[_Request] = deque()
        self._sent: deque[_Request] = deque()
        self._has_unsent = trio.Event()
        self._has_sent = trio.Event()
        self._stream_scope = trio.CancelScope()
        self._was_answered = False
        self._is_closed = False

    def __len__(self) -> int:
        return len(self._unsent) + len(self._sent)

    async def request(self, data: bytes, limit_bytes: int) -> bytes | None:
        """The answer's frame; None if the stream or session ended. Cancelling leaves other requests in flight."""
        if self._is_closed:
            return None
        request = _Request(data, limit_bytes, trio.current_time())
        self._unsent.append(request)
        self._has_unsent.set()
        try:
            await request.done.wait()
        finally:
            if not request.done.is_set():
                self._abandon(request)
        if isinstance(request.result, Exception):
            raise request.result
        return request.result

    def _abandon(self, request: _Request) -> None:
        request.is_abandoned = True
        self._unsent = deque(other for other in self._unsent if not other.is_abandoned)
        oldest = self._sent[0] if self._sent else None
        is_stalled = oldest is not None and oldest.is_abandoned and trio.current_time() >= oldest.queued_s + STALL_S
        if is_stalled or (oldest is not None and all(other.is_abandoned for other in self._sent)):
            self._stream_scope.cancel()

    async def run(self) -> None:
        """Send requests and deliver answers until cancelled."""
        try:
            while True:
                await self._wait_for_unsent()
                try:
                    stream = await self._open_stream()
                except self._failures as failure:
                    while self._unsent:
                        self._unsent.popleft().finish(failure)
                else:
                    await self._use(stream)
        finally:
            self._is_closed = True
            for request in (*self._sent, *self._unsent):
                request.finish(None)

    async def _use(self, stream: Frames) -> None:
        """Use a stream until it fails or is given up, then queue its unanswered requests again."""
        self._was_answered = False
        try:
            async with trio.open_nursery() as nursery:
                self._stream_scope = nursery.cancel_scope
                nursery.start_soon(self._write, stream)
                nursery.start_soon(self._read, stream)
        finally:
            await stream.abort()
        while self._sent:
            if not (request := self._sent.pop()).is_abandoned:
                self._unsent.appendleft(request)

    async def _wait_for_unsent(self) -> None:
        while not self._unsent:
            self._has_unsent = trio.Event()
            await self._has_unsent.wait()

    async def _write(self, stream: Frames) -> None:
        while True:
            await self._wait_for_unsent()
            batch = [request.data for request in self._unsent]
            self._sent += self._unsent
            self._unsent.clear()
            self._has_sent.set()
            try:
                await stream.send(*batch)
            except self._failures as failure:
                self._fail(failure)
                return
            for data in batch:
                self._on_sent(len(data))

    async def _read(self, stream: Frames) -> None:
        while True:
            while not self._sent:
                self._has_sent = trio.Event()
                await self._has_sent.wait()
            try:
                answer = await stream.receive(self._sent[0].limit_bytes)
            except self._failures as failure:
                self._fail(failure)
                return
            if answer is None:
                self._fail(None)
                return
            if self._stream_scope.cancel_called:
                return
            self._was_answered = True
            self._sent.popleft().finish(answer)
            del answer  # an idle stream would keep it in memory

    def _fail(self, failure: Exception | None) -> None:
        """End the stream. One that has answered before may have died while idle, so its requests are repeated once."""
        if self._stream_scope.cancel_called:
            return
        self._stream_scope.cancel()
        for _ in range(len(self._sent)):
            request = self._sent.popleft()
            if self._was_answered and not request.was_repeated:
                request.was_repeated = True
                self._sent.append(request)
            else:
                request.finish(failure)
