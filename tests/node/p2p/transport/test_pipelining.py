"""Pipelined requests get their own answers, whatever happens to the requests around them."""

from contextlib import asynccontextmanager

import trio

from bflnode.node.p2p.messages import CHUNKS
from bflnode.node.p2p.transport.pipelining import STALL_S, Pipeline
from bflnode.node.p2p.transport.streams import PIPELINED_PROTOCOL, TransportError


class Responder:
    """Streams that echo each request one second after it was sent, in order."""

    def __init__(self):
        self.streams, self.answers_per_stream = [], 1000

    async def open(self):
        self.streams.append(Stream(self.answers_per_stream))
        return self.streams[-1]


class Stream:
    def __init__(self, answers):
        self.requests, self.answers_left = [], answers

    async def send(self, *frames):
        self.requests += [(trio.current_time() + 1, frame) for frame in frames]

    async def receive(self, limit_bytes):
        due_s, frame = self.requests.pop(0)
        await trio.sleep_until(due_s + (1000 if frame == b"never" else 0))
        self.answers_left -= 1
        if self.answers_left < 0:
            raise TransportError("the stream broke")
        return frame

    async def abort(self): ...


@asynccontextmanager
async def running(responder):
    pipeline = Pipeline(responder.open, lambda _size: None, (TransportError,))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pipeline.run)
        yield pipeline
        nursery.cancel_scope.cancel()


async def ask(pipeline, **timeouts_s):
    """Send the requests 1 ms apart; each one's answer or error, unless it timed out."""
    results = {}

    async def one(name, timeout_s):
        with trio.move_on_after(timeout_s):
            try:
                results[name] = await pipeline.request(name.encode(), 100)
            except TransportError as error:
                results[name] = str(error)

    async with trio.open_nursery() as nursery:
        for name, timeout_s in timeouts_s.items():
            nursery.start_soon(one, name, timeout_s)
            await trio.sleep(0.001)
    return results


def test_chunks_are_pipelined():
    assert PIPELINED_PROTOCOL == CHUNKS


async def test_requests_share_a_round_trip_and_a_cancelled_one_does_not_disturb_the_others(autojump_clock):
    async with running(responder := Responder()) as pipeline:
        assert await ask(pipeline, a=0.5, b=1.1, c=0.5, d=1.1) == {"b": b"b", "d": b"d"}
        assert await ask(pipeline, e=1.1) == {"e": b"e"}
    assert len(responder.streams) == 1


async def test_an_unanswered_request_blocks_later_ones_only_until_it_times_out(autojump_clock):
    async with running(responder := Responder()) as pipeline:
        assert await ask(pipeline, never=STALL_S, b=STALL_S + 2) == {"b": b"b"}
        assert await ask(pipeline, never=2) == {}
        assert await ask(pipeline, c=1.1) == {"c": b"c"}
    assert len(responder.streams) == 3


async def test_requests_are_repeated_once_when_a_stream_breaks(autojump_clock):
    responder = Responder()
    responder.answers_per_stream = 1
    async with running(responder) as pipeline:
        assert await ask(pipeline, a=9, b=9, c=9) == {"a": b"a", "b": b"b", "c": "the stream broke"}


async def test_requests_end_with_the_session(autojump_clock):
    async with trio.open_nursery() as nursery, running(Responder()) as pipeline:
        nursery.start_soon(pipeline.request, b"never", 100)
        await trio.sleep(1)
    assert await pipeline.request(b"late", 100) is None
