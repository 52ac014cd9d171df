"""Limits the share of the node's time that queries and pages take, so that consensus and duties keep the rest.

The node has one event loop, and its threads share one interpreter lock. Queries therefore start one at a time, in
order of arrival, and each pauses the next for a multiple of the time that it has computed (a token bucket). Waiting for
a peer, a worker or the disk costs nothing, and delays no other query.
"""

import math
import time
import types
from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar

import trio

SHARE = 0.2
"""Of the node's time, for queries that compete with each other."""

SINGLE_SHARE = 0.5
"""For a caller while no other waits: a script that sends one query after the other should not be slow."""

BURST_S = 2.0
"""The unused time that the bucket holds. A command or a page needs less than its share of that, and never pauses."""

HTTP_COST_S = 0.001
"""The estimated time to parse a request and send its response, which is most of the cost of a cheap query."""

Answer = TypeVar("Answer")


class QueryShare:
    """The queue and the time budget of all callers of one RPC port."""

    def __init__(self) -> None:
        self._queue = trio.StrictFIFOLock()
        self._next_turn_s = -math.inf
        self._is_timing = False
        self._unlimited = trio.CapacityLimiter(math.inf)
        """Replaces trio's default limiter, whose threads are left for the signer's log and the chain."""

    async def run(self, query: Callable[[], Awaitable[Answer]]) -> Answer:
        """Start a query in its turn, and charge its time on the event loop. A page's queries each wait for a turn."""
        is_request = not self._is_timing
        await self.turn()
        if is_request and self._queue.locked():
            self._charge(HTTP_COST_S)
        return await self._timed(query())

    async def turn(self) -> None:
        """Wait for the callers that came earlier, and until the budget allows more work."""
        async with self._queue:
            await trio.sleep_until(self._next_turn_s)

    async def in_thread(self, work: Callable[[], Answer], limiter: trio.CapacityLimiter) -> Answer:
        """Run a part of a query in a thread, and charge its CPU time.

        The charge comes only at the end, so any number of such queries can pass the queue meanwhile. Each therefore
        waits for the budget again, once the limiter has admitted it.
        """
        cost_s = 0.0

        def timed() -> Answer:
            nonlocal cost_s
            began_s = time.thread_time()
            try:
                return work()
            finally:
                cost_s = time.thread_time() - began_s

        async with limiter:
            await trio.sleep_until(self._next_turn_s)
            try:
                return await trio.to_thread.run_sync(timed, limiter=self._unlimited)
            finally:
                self._charge(cost_s, is_awaited=limiter.statistics().tasks_waiting > 0)

    @types.coroutine
    def _timed(self, query: Awaitable[Answer]) -> Generator[Any, Any, Answer]:
        """Await a coroutine, and charge each step between two suspensions. Trio sends errors as values."""
        steps, resumption = query.__await__(), None
        try:
            while True:
                is_nested, self._is_timing = self._is_timing, True
                began_s = trio.current_time()
                try:
                    suspension = steps.send(resumption)
                except StopIteration as end:
                    answer: Answer = end.value
                    return answer
                finally:
                    self._is_timing = is_nested
                    if not is_nested:
                        self._charge(trio.current_time() - began_s)
                resumption = yield suspension
        finally:
            steps.close()

    def _charge(self, cost_s: float, *, is_awaited: bool = False) -> None:
        share = SHARE if is_awaited or self._queue.locked() else SINGLE_SHARE
        self._next_turn_s = max(self._next_turn_s, trio.current_time() - cost_s - BURST_S) + cost_s / share
