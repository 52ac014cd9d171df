"""Encrypted connections of several event loops in one process, as when a program joins beside a running node."""

import threading

import trio

from bflnode.node.p2p.transport.records import RecordReader
from tests.node.networks import echo_works, pair


async def echo_once():
    async with pair() as (first, _, second, _):
        assert await echo_works(first, second.peer_id)


async def test_another_thread_does_not_overwrite_received_bytes(monkeypatch):
    decrypt, seen = RecordReader.feed, []

    def decrypt_after_another_thread(channel, data):
        if not seen:
            seen.append(bytes(data))
            other = threading.Thread(target=trio.run, args=(echo_once,))
            other.start()
            other.join()
            seen.append(bytes(data))
            data[:] = seen[0]
        return decrypt(channel, data)

    monkeypatch.setattr(RecordReader, "feed", decrypt_after_another_thread)
    await echo_once()

    before, after = seen
    assert after == before
