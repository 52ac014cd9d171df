"""What somebody reads who sees all bytes between two nodes: nothing of what they say."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from tests.node.networks import ASK, PUSH, networks
from tests.waiting import DEADLINE_S

SECRET = b"what only the two of them may read"


@asynccontextmanager
async def listening_in(port: int, heard: bytearray) -> AsyncIterator[int]:
    """A port that leads to another one, and adds to `heard` whatever goes either way."""

    async def forward(source: trio.SocketStream, target: trio.SocketStream) -> None:
        async for data in source:
            heard.extend(data)
            await target.send_all(data)

    async def connect(near: trio.SocketStream) -> None:
        async with await trio.open_tcp_stream("127.0.0.1", port) as far, trio.open_nursery() as nursery:
            nursery.start_soon(forward, near, far)
            nursery.start_soon(forward, far, near)

    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, connect, listeners)
        yield listeners[0].socket.getsockname()[1]
        nursery.cancel_scope.cancel()


async def test_who_reads_the_traffic_learns_nothing_of_what_is_said() -> None:
    heard = bytearray()
    async with networks(2) as [(first, _), (second, seen)]:
        port = int(second.addresses[0].split("/")[4])
        async with listening_in(port, heard) as tapped:
            await first.dial(second.addresses[0].replace(f"/{port}/", f"/{tapped}/"))
            assert first.push(second.peer_id, PUSH, SECRET)
            await seen.until(lambda: bool(seen.pushes))
            answer = await first.request(second.peer_id, ASK, SECRET, timeout_s=DEADLINE_S, max_response_bytes=100)
            assert answer == SECRET
    assert len(heard) > 3 * len(SECRET)
    assert SECRET not in heard
    assert PUSH.encode() not in heard
