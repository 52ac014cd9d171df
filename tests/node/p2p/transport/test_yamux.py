"""Frames without a network: what is sent, and what comes of bytes however they are cut."""

from unittest.mock import AsyncMock

import pytest
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import MuxedStreamEOF

from bflnode.node.p2p.transport import yamux
from bflnode.node.p2p.transport.yamux import ACK, DATA, FIN, HEADER, READ_SIZE, SYN, WINDOW_UPDATE, YamuxConnection


class Wire:
    """Stands for a secure channel: keeps what is sent."""

    def __init__(self, _secured: object = None, **_options: object) -> None:
        self.unread = b""
        self.waiting_bytes = self.held_bytes = 0
        self.max_plain_bytes = yamux.MAX_PLAIN_BYTES
        self.sent: list[tuple[int, int, int, int, bytes]] = []

    def send_all(self, frames: list[bytes]) -> None:
        for data in frames:
            _, kind, flags, stream, value = HEADER.unpack_from(data)
            self.sent.append((kind, flags, stream, value, data[HEADER.size :]))

    def give_up(self) -> None:
        return

    async def wait_for_room(self) -> None:
        return


def connection_of(monkeypatch: pytest.MonkeyPatch) -> tuple[YamuxConnection, Wire]:
    monkeypatch.setattr(yamux, "SecureChannel", Wire)
    connection = YamuxConnection(None, ID(b"peer"), is_initiator=True)  # type: ignore[arg-type]  # nobody asks it
    wire = connection._channel
    assert isinstance(wire, Wire)
    return connection, wire


def frame(flags: int, body: bytes) -> bytes:
    return HEADER.pack(0, DATA, flags, 2, len(body)) + body


async def test_a_stream_costs_nothing_until_something_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, wire = connection_of(monkeypatch)
    stream = await connection.open_stream()
    assert wire.sent == []
    await stream.write(b"one")
    await stream.write(b"two")
    assert wire.sent == [(DATA, SYN, 1, 3, b"one"), (DATA, 0, 1, 3, b"two")]


async def test_a_head_precedes_its_data_and_counts_against_the_window(monkeypatch):
    connection, wire = connection_of(monkeypatch)
    stream, large = await connection.open_stream(), bytes(yamux.MAX_DATA_BYTES)
    for data in (b"", b"body", large):
        await stream.write(data, b"head")

    assert [one[4] for one in wire.sent] == [b"head", b"headbody", b"head" + large[4:], large[:4]]
    assert [one[3] for one in wire.sent] == [4, 8, len(large), 4]
    assert stream.send_window == READ_SIZE - 16 - len(large)


async def test_frames_that_come_byte_by_byte_are_understood(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, wire = connection_of(monkeypatch)
    for byte in frame(SYN, b"hello") + frame(FIN, b"!"):
        connection._take(bytes([byte]))
    stream = await connection.accept_stream()
    assert await stream.read_exactly(6) == b"hello!"
    with pytest.raises(MuxedStreamEOF):
        await stream.read()
    await stream.write(b"bye")
    assert wire.sent == [(DATA, ACK, 2, 3, b"bye")]


async def test_a_connection_refuses_more_data_than_its_window(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, _ = connection_of(monkeypatch)
    connection._take(frame(SYN, b"unread"))
    assert connection.streams[2].unread == b"unread"

    with pytest.raises(yamux.WindowExceeded):
        connection._take(frame(0, bytes(2 * READ_SIZE)))


async def test_a_window_that_was_used_up_and_read_doubles(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, wire = connection_of(monkeypatch)
    connection._take(frame(SYN, bytes(READ_SIZE)))
    stream = await connection.accept_stream()
    await stream.read()
    assert wire.sent == [(WINDOW_UPDATE, ACK, 2, 2 * READ_SIZE, b"")]


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(HEADER.pack(7, DATA, SYN, 2, 0), id="version"),
        pytest.param(HEADER.pack(0, 4, 0, 0, 0), id="type"),
        pytest.param(HEADER.pack(0, DATA, SYN, 0, 0), id="stream 0"),
        pytest.param(HEADER.pack(0, WINDOW_UPDATE, SYN, 3, 0), id="parity"),
        pytest.param(frame(SYN | FIN, b"all") + frame(0, b"more"), id="data after FIN"),
    ],
)
async def test_a_forbidden_frame_is_answered_with_go_away(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    connection, wire = connection_of(monkeypatch)
    with pytest.raises(yamux.InvalidFrame):
        connection._take(data)
    assert wire.sent == [(yamux.GO_AWAY, 0, 0, 1, b"")]


async def test_a_complete_response_outlives_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, _ = connection_of(monkeypatch)
    connection.secured_conn = AsyncMock()
    connection._take(frame(SYN | FIN, b"all"))
    stream = await connection.accept_stream()
    await connection._end()
    assert await stream.read() == b"all"
    with pytest.raises(MuxedStreamEOF):
        await stream.read()


async def test_unread_data_of_a_closed_stream_is_no_longer_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, _ = connection_of(monkeypatch)
    connection._take(frame(SYN | FIN, b"all"))
    stream = await connection.accept_stream()
    await stream.close()
    assert connection.unread_bytes == 0
    assert await stream.read(1) == b"a"
    await stream.reset()
    assert connection.unread_bytes == 0
