"""Many streams on one connection: yamux, as its specification has it.

    frame:  [version 0][kind][flags: 2 bytes][stream: 4][value: 4] and, for DATA, as many bytes as the value says

A stream begins with its first frame, so opening one costs nothing by itself, and the first frame of the other side
acknowledges it. Whoever reads gives the window back in quarters; a peer that uses its window up while it is read gets
one twice as large. What is sent goes out at once where the system takes it (`secure_channel`). There are no tasks for
each frame or stream: of twenty nodes on one machine, each would spend its time on switching between them.

Interface and errors are those that py-libp2p expects of a connection. Who may open how many streams is
`libp2p_repairs`' business, how much all connections may hold `memory`'s.
"""

import logging
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import TracebackType

import trio
from libp2p.abc import IMuxedConn, IMuxedStream, ISecureConn
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import IOException
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import (
    MuxedConnUnavailable,
    MuxedStreamClosed,
    MuxedStreamEOF,
    MuxedStreamReset,
)
from multiaddr import Multiaddr

from .failures import LIBRARY_FAILURES, shielded
from .memory import ConnectionMemory
from .records import MAX_PLAIN_BYTES, DamagedRecordError
from .secure_channel import SecureChannel

logger = logging.getLogger(__name__)

HEADER = struct.Struct("!BBHII")
DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN, ACK, FIN, RST = 1, 2, 4, 8

PROTOCOL_ERROR = 1
"""Error code of a Go Away frame."""

YAMUX_HEADER_BYTES = HEADER.size

MAX_DATA_BYTES = MAX_PLAIN_BYTES - YAMUX_HEADER_BYTES
"""A frame with this much data fits one message of Noise. A longer write counts as large."""

BYTES_PER_WRITE = 6 * MAX_DATA_BYTES
"""Frames are encrypted and written together up to about this size, while they are in the processor's cache."""

READ_SIZE = 256 * 1024
"""The window with which each stream begins, by the specification."""

MAX_WINDOW_BYTES = 16 * 1024 * 1024
"""What a window grows to, as in other implementations: 80 MB/s around the world."""

WINDOW_UPDATE_BYTES = 64 * 1024
"""Window given back at once, a quarter of the smallest one: an update for each vote of 150 bytes would cost as much as
the vote."""

WINDOW_SLACK = 128 * 1024
"""Bytes by which a peer may exceed its window: other implementations count frames when they have come whole."""

COPIES = 2
"""What waits for its reader is held twice: as it was made, and with its length in front."""

WINDOW_PATIENCE_S = 30.0
"""How long a stream may wait for its reader, who may be busy verifying."""

FRAME_WRITE_TIMEOUT_S = 10.0
"""A peer that takes nothing in this time is frozen: the connection is closed."""

PING_INTERVAL_S = 20.0
PING_TIMEOUT_S = 15.0
MAX_MISSED_PINGS = 2
"""A frozen peer is dropped after 20 + 2 * 15 s at most: agreement doesn't wait for it. Impatience feeds on itself: with
4 s, twenty nodes on two cores spent their time on greeting again the peers that were too busy to answer a ping."""

MAX_UNREAD_BYTES = 64 * 1024 * 1024
"""Bytes of one connection that nobody has read; a window grows to 16 MiB, and honest nodes keep two of them busy."""

MAX_INBOUND_STREAMS = 128
"""Open inbound streams of one connection. An honest node needs pushes + 4 per request protocol + gossip, below 64."""

MAX_NEW_STREAMS = 2 * MAX_INBOUND_STREAMS
"""Streams that wait for somebody to serve them: more than may be open, so that too many are noticed as such."""

CLEANUP_TIMEOUT_S = 5.0
"""Bound on closing a dead connection, which sends nothing any more."""

GOODBYE_TIMEOUT_S = 0.2
"""How long the end of a connection waits for what was sent last."""


class WindowExceeded(IOException):
    """A peer sent more than the flow control window allows."""


class InvalidFrame(IOException):
    """A peer sent a frame that the specification forbids."""


class _News:
    """Wakes whoever waits for something of a stream to change."""

    __slots__ = ("_event",)

    def __init__(self) -> None:
        self._event: trio.Event | None = None

    def tell(self) -> None:
        if self._event is not None:
            self._event.set()
            self._event = None

    async def wait(self) -> None:
        if self._event is None:
            self._event = trio.Event()
        await self._event.wait()


class YamuxStream(IMuxedStream):
    """One stream. One task reads and one writes at a time."""

    def __init__(self, stream_id: int, connection: "YamuxConnection", first_flags: int) -> None:
        self.stream_id = stream_id
        self.muxed_conn = connection
        self.send_window = READ_SIZE
        self.unread = bytearray()
        self._connection = connection
        self._flags = first_flags
        self._granted = READ_SIZE
        self._window = READ_SIZE
        self._was_used_up = False
        self._is_counted = True
        self._news = _News()
        self._room = _News()
        self.is_send_closed = False
        self.is_receive_closed = False
        self.is_reset = False

    async def read(self, n: int | None = None) -> bytes:
        """What has come, at most `n` bytes and at least one.

        Raises:
            MuxedStreamEOF, MuxedStreamReset: nothing more comes.
        """
        while not self.unread:
            if self.is_reset:
                raise MuxedStreamReset("the stream was reset")
            if self.is_receive_closed:
                raise MuxedStreamEOF("the stream has ended")
            await self._news.wait()
        return self._take(len(self.unread) if n is None or n < 0 else min(n, len(self.unread)))

    async def read_exactly(self, size: int) -> bytes:
        """That many bytes, however small the pieces in which they come.

        Raises:
            MuxedStreamEOF: the stream ended before the first of them.
            MuxedStreamReset: it broke, or ended in the middle.
        """
        # What has begun and fits into the open window is left in place until it is whole, which saves two copies.
        while 0 < len(self.unread) < size <= len(self.unread) + self._granted and not (
            self.is_reset or self.is_receive_closed
        ):
            await self._news.wait()
        if len(self.unread) >= size:
            return self._take(size)
        data = bytearray()
        try:
            while len(data) < size:
                piece = await self.read(size - len(data))
                self._connection.hold(len(piece))
                data += piece
        except MuxedStreamEOF:
            if not data:
                raise
            raise MuxedStreamReset(f"the stream ended after {len(data)} of {size} bytes") from None
        finally:
            self._connection.hold(-len(data))
        return bytes(data)

    def _take(self, size: int) -> bytes:
        data = bytes(memoryview(self.unread)[:size])
        del self.unread[:size]
        if self._is_counted:
            self._connection.unread_bytes -= size
        if not self.is_receive_closed:
            self._give_window_back()
        return data

    def widen_window(self, size_bytes: int) -> None:
        """Let the peer send this much at once, without the round trips in which a window grows by itself."""
        self._window = min(max(self._window, size_bytes), MAX_WINDOW_BYTES)
        self._give_window_back()

    def _give_window_back(self) -> None:
        if self._was_used_up and not self.unread:
            self._was_used_up = False
            self._window = min(2 * self._window, MAX_WINDOW_BYTES)
        free = self._window - self._granted - len(self.unread)
        if free >= WINDOW_UPDATE_BYTES and free >= self._window // 4:
            self._granted += free
            self._send(WINDOW_UPDATE, 0, free)

    def take_in(self, data: bytes | memoryview) -> None:
        """Keep what the peer sent until somebody reads it.

        Raises:
            WindowExceeded: it was not allowed to.
        """
        self._granted -= len(data)
        if self._granted <= 0:
            self._was_used_up = True
            if self._granted < -WINDOW_SLACK:
                raise WindowExceeded(f"{len(self.unread) + len(data)} bytes unread on a stream")
        self.unread += data
        self._news.tell()

    def take_flags(self, flags: int) -> None:
        """The peer ends its side, or the stream."""
        if flags & RST:
            self.break_off()
        elif flags & FIN:
            self.is_receive_closed = True
            self._news.tell()
            self._forget_if_over()

    def take_window(self, increment: int) -> None:
        """The peer has read that much."""
        self.send_window += increment
        self._room.tell()

    async def write(self, data: bytes, head: bytes = b"") -> None:
        """Send `head + data`, waiting for the reader as long as it goes on reading.

        Raises:
            MuxedStreamClosed, MuxedStreamReset: the stream is over, or the peer read nothing for `WINDOW_PATIENCE_S`.
        """
        if len(data) > MAX_DATA_BYTES and self._connection.is_congested:
            await self._connection.wait_for_turn(len(data))
        if not data or len(head) + len(data) > min(self.send_window, self._connection.max_data_bytes):
            data, head = head + data, b""  # only a single frame saves this copy
        position = self._write_now(data, 0, head)
        if position < len(data):
            self._connection.hold(COPIES * len(data))
            try:
                while position < len(data):
                    with trio.move_on_after(WINDOW_PATIENCE_S) as patience:
                        await self._room.wait()
                    if patience.cancelled_caught:
                        raise MuxedStreamReset(f"the peer read nothing for {WINDOW_PATIENCE_S:g} s")
                    position = self._write_now(data, position)
            finally:
                self._connection.hold(-COPIES * len(data))
        await self._connection.wait_for_room()

    def _write_now(self, data: bytes, position: int, head: bytes = b"") -> int:
        """Send what the window has room for, from a position on; gives the next one. With a `head`, all must fit."""
        if self.is_reset:
            raise MuxedStreamReset("the stream was reset")
        if self.is_send_closed:
            raise MuxedStreamClosed("the stream is closed for sending")
        frames, sent = [], position
        while position < len(data) and self.send_window > 0:
            piece = memoryview(data)[position : position + min(self.send_window, self._connection.max_data_bytes)]
            size = len(head) + len(piece)
            self.send_window -= size
            position += len(piece)
            flags, self._flags = self._flags, 0
            frames.append(HEADER.pack(0, DATA, flags, self.stream_id, size) + head + piece)
            if position - sent >= BYTES_PER_WRITE:
                self._connection.send_frames(frames)
                frames, sent = [], position
        if frames:
            self._connection.send_frames(frames)
        return position

    def _send(self, kind: int, flags: int, value: int) -> None:
        flags, self._flags = flags | self._flags, 0
        self._connection.send(kind, flags, self.stream_id, value)

    async def close(self) -> None:
        """Say that nothing more is sent; reading goes on."""
        if not (self.is_send_closed or self.is_reset):
            self.is_send_closed = True
            self._end(FIN)
            self._forget_if_over()

    async def reset(self) -> None:
        """End both directions at once."""
        if not self.is_reset:
            self.break_off()
            self._end(RST)

    def _end(self, flag: int) -> None:
        if self._flags & SYN:
            return  # the peer never heard of this stream
        try:
            self._send(WINDOW_UPDATE, flag, 0)
        except LIBRARY_FAILURES as failure:
            logger.debug("stream %d of %s: %r", self.stream_id, self._connection.peer_id, failure)

    def break_off(self) -> None:
        """The stream is over, and what nobody has read is lost."""
        self.is_reset = True
        self._forget()
        self.unread.clear()
        self._news.tell()
        self._room.tell()

    def connection_ended(self) -> None:
        """Data that the peer has completed with FIN can still be read; any other stream is reset."""
        if self.is_receive_closed:
            self.is_send_closed = True
            self._room.tell()
            self._forget()
        else:
            self.break_off()

    def _forget_if_over(self) -> None:
        if self.is_send_closed and self.is_receive_closed:
            self._forget()

    def _forget(self) -> None:
        """Leave the connection. Unread data no longer counts against it, and is freed with this object."""
        if self._is_counted:
            self._is_counted = False
            self._connection.unread_bytes -= len(self.unread)
            self._connection.streams.pop(self.stream_id, None)

    def set_deadline(self, ttl: int) -> None:
        """Not for streams of yamux."""
        raise NotImplementedError

    def get_remote_address(self) -> tuple[str, int] | None:
        """Where the peer is."""
        return self._connection.get_remote_address()

    async def __aenter__(self) -> "YamuxStream":
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class YamuxConnection(IMuxedConn):
    """One connection and its streams.

    Attributes:
        streams: those that are open, by id.
        memory: what bounds all connections together; None for no bound.
        unread_bytes: what has come on all streams and nobody has read.
        max_data_bytes: sent in one frame, which fills one record.
        on_close: called once the connection has ended.
    """

    def __init__(
        self, secured_conn: ISecureConn, peer_id: ID, is_initiator: bool, *, has_large_records: bool = False
    ) -> None:
        self.secured_conn = secured_conn
        self.peer_id = peer_id
        self.streams: dict[int, YamuxStream] = {}
        self.memory: ConnectionMemory | None = None
        self.unread_bytes = 0
        self.on_close: Callable[[], Awaitable[None]] | None = None
        self.event_started = trio.Event()
        self.event_shutting_down = trio.Event()
        self.event_closed = trio.Event()
        self._is_initiator = is_initiator
        self._next_id = 1 if is_initiator else 2
        self._channel = SecureChannel(secured_conn, has_large_records=has_large_records)
        self.max_data_bytes = self._channel.max_plain_bytes - YAMUX_HEADER_BYTES
        self._new, self._to_accept = trio.open_memory_channel[YamuxStream](MAX_NEW_STREAMS)
        self._large_writes = trio.Lock()
        self._header = b""
        self._body_bytes = 0
        self._body_stream: YamuxStream | None = None
        self._body_flags = 0
        self._passing_bytes = 0
        self._was_cut = False
        self._fault: str | None = None
        self._abandoned = trio.Event()
        self._was_heard = False
        self._pings = 0
        self._pong = trio.Event()

    @property
    def is_initiator(self) -> bool:
        """Whether this side dialled."""
        return self._is_initiator

    @property
    def is_established(self) -> bool:
        """Whether streams can be opened."""
        return self.event_started.is_set() and not self.event_shutting_down.is_set()

    @property
    def is_closed(self) -> bool:
        """Whether it has ended."""
        return self.event_closed.is_set()

    @property
    def peer(self) -> str:
        """Whose connection it is."""
        return self.peer_id.to_base58()

    def get_remote_address(self) -> tuple[str, int] | None:
        """Where the peer is."""
        return self.secured_conn.get_remote_address()

    def get_transport_addresses(self) -> list[Multiaddr]:
        """The same, as the library writes it."""
        return self.secured_conn.get_transport_addresses()

    def get_connection_type(self) -> ConnectionType:
        """How the peer is connected."""
        return self.secured_conn.get_connection_type()

    async def start(self) -> None:
        """Take what comes until the connection ends."""
        async with trio.open_nursery() as nursery:
            for task in (self._receive, self._write_waiting, self._ping):
                nursery.start_soon(task)
            self.event_started.set()
            await self._abandoned.wait()
            nursery.cancel_scope.cancel()
        if self._fault is not None and not self.event_shutting_down.is_set():
            logger.info("connection to %s is dropped: %s", self.peer_id, self._fault)
        with shielded(CLEANUP_TIMEOUT_S):
            await self._end()

    async def _receive(self) -> None:
        try:
            self._take(self._channel.unread)
            while (messages := await self._channel.receive_all()) is not None:
                self._was_heard = True
                messages.reverse()
                while messages:  # an idle connection must not keep its last record in memory
                    self._take(messages.pop())
                if self._channel.held_bytes:
                    self.hold(0)
        except DamagedRecordError:
            logger.warning(
                "closed the connection to %s, because damaged or forged data arrived: if this recurs, check the "
                "network and any proxy between the nodes",
                self.peer_id,
            )
        except LIBRARY_FAILURES as failure:
            logger.debug("connection to %s: %r", self.peer_id, failure)
        self.abandon()

    def _take(self, data: bytes) -> None:
        """Deal with the next bytes: headers, and bodies in whatever pieces they come."""
        position = 0
        while position < len(data):
            if self._body_bytes:
                piece = memoryview(data)[position : position + self._body_bytes]
                position += len(piece)
                self._body_bytes -= len(piece)
                self._take_piece(piece)
            else:
                header = self._header + data[position : position + YAMUX_HEADER_BYTES - len(self._header)]
                position += len(header) - len(self._header)
                self._header = b""
                if len(header) < YAMUX_HEADER_BYTES:
                    self._header = header
                    return
                version, kind, flags, stream_id, value = HEADER.unpack(header)
                if fault := self._frame_fault(version, kind, flags, stream_id, value):
                    self._go_away(f"it sent {fault}")
                    raise InvalidFrame(fault)
                self._take_frame(kind, flags, stream_id, value)

    def _frame_fault(self, version: int, kind: int, flags: int, stream_id: int, value: int) -> str | None:
        if version != 0 or kind > GO_AWAY:
            return f"a frame of version {version} and type {kind}"
        if kind in (PING, GO_AWAY):
            return None
        if stream_id == 0 or (flags & SYN and stream_id % 2 == self._next_id % 2):
            return f"the reserved stream id {stream_id}"
        stream = self.streams.get(stream_id)
        return "data after FIN" if kind == DATA and value and stream and stream.is_receive_closed else None

    def _go_away(self, fault: str) -> None:
        """Report a protocol error to the peer, and close the connection."""
        with suppress(MuxedConnUnavailable):
            self.send(GO_AWAY, 0, 0, PROTOCOL_ERROR)
        self.abandon(fault)

    def _take_piece(self, piece: memoryview) -> None:
        stream = self._body_stream
        if stream is None or stream.is_reset:
            return
        self.unread_bytes += len(piece)
        try:
            if self.unread_bytes > MAX_UNREAD_BYTES:
                raise WindowExceeded(f"{self.unread_bytes} bytes unread on a connection")
            stream.take_in(piece)
        except WindowExceeded:
            self._go_away("it sent more than its window")
            raise
        self.hold(0)
        if not self._body_bytes:
            stream.take_flags(self._body_flags)

    def _take_frame(self, kind: int, flags: int, stream_id: int, value: int) -> None:
        if kind in (DATA, WINDOW_UPDATE):
            stream = self._begun_by_peer(stream_id) if flags & SYN else self.streams.get(stream_id)
            if kind == DATA and value:
                self._body_bytes, self._body_stream, self._body_flags = value, stream, flags
            elif stream is not None:
                if kind == WINDOW_UPDATE:
                    stream.take_window(value)
                stream.take_flags(flags)
        elif kind == PING:
            if flags & SYN:
                self.send(PING, ACK, 0, value)
            else:
                self._pong.set()
        else:
            self.abandon()

    def _begun_by_peer(self, stream_id: int) -> YamuxStream | None:
        if stream_id in self.streams:
            self.send(WINDOW_UPDATE, RST, stream_id, 0)
            return None
        stream = YamuxStream(stream_id, self, ACK)
        try:
            self._new.send_nowait(stream)
        except trio.WouldBlock, trio.BrokenResourceError, trio.ClosedResourceError:
            self.send(WINDOW_UPDATE, RST, stream_id, 0)
            return None
        self.streams[stream_id] = stream
        return stream

    def send(self, kind: int, flags: int, stream_id: int, value: int, body: bytes = b"") -> None:
        """Send a frame.

        Raises:
            MuxedConnUnavailable: the connection has ended.
        """
        self.send_frames([HEADER.pack(0, kind, flags, stream_id, value) + body])

    def send_frames(self, frames: list[bytes]) -> None:
        """Send frames that have their headers; raises as `send`."""
        if self.event_shutting_down.is_set():
            raise MuxedConnUnavailable("the connection has ended")
        try:
            self._channel.send_all(frames)
        except IOException as error:
            self.abandon()
            raise MuxedConnUnavailable(str(error)) from error

    async def wait_for_room(self) -> None:
        """Wait while the peer takes data more slowly than it is sent."""
        await self._channel.wait_for_room()

    @property
    def is_congested(self) -> bool:
        """Whether data is waiting for the socket."""
        return self._channel.waiting_bytes > 0 or self._large_writes.locked()

    async def wait_for_turn(self, size_bytes: int) -> None:
        """Admit large writes one at a time to an empty queue, so that a small message waits behind one at most."""
        self.hold(COPIES * size_bytes)
        try:
            async with self._large_writes:
                await self._channel.wait_for_room(0)
        finally:
            self.hold(-COPIES * size_bytes)

    async def open_stream(self) -> YamuxStream:
        """Begin a stream, of which the peer hears with what is written first.

        Raises:
            MuxedConnUnavailable: the connection has ended.
        """
        if self.event_shutting_down.is_set():
            raise MuxedConnUnavailable("the connection has ended")
        stream = YamuxStream(self._next_id, self, SYN)
        self._next_id += 2
        self.streams[stream.stream_id] = stream
        return stream

    async def accept_stream(self) -> YamuxStream:
        """The next stream that the peer begins.

        Raises:
            MuxedConnUnavailable: the connection has ended.
        """
        try:
            return await self._to_accept.receive()
        except trio.EndOfChannel:
            raise MuxedConnUnavailable("the connection has ended") from None

    @property
    def held_bytes(self) -> int:
        """Bytes that nobody has read, and those of frames on their way in and out."""
        return self.unread_bytes + self._passing_bytes + self._channel.held_bytes

    def hold(self, size_bytes: int) -> None:
        """A frame holds so much more memory, or less.

        Raises:
            MuxedConnUnavailable: the connection has been cut, or is just now, since peers hold too much.
        """
        self._passing_bytes += size_bytes
        if self.memory is not None and size_bytes >= 0 and (self._was_cut or not self.is_closed):
            if not self._was_cut:
                self.memory.note(self)
            if self._was_cut:
                self._passing_bytes -= size_bytes
                raise MuxedConnUnavailable("the connection holds too much memory")

    def cut(self) -> None:
        """Close the connection soon: it holds too much memory."""
        self._was_cut = True
        self.abandon("its peer holds too much memory")

    def abandon(self, fault: str | None = None) -> None:
        """Close the connection soon, from code that can't wait; with what is wrong about the peer, if anything."""
        self._fault = self._fault or fault
        self._abandoned.set()

    async def _write_waiting(self) -> None:
        try:
            await self._channel.write_waiting(FRAME_WRITE_TIMEOUT_S)
        except LIBRARY_FAILURES as failure:
            self.abandon(str(failure))

    async def _ping(self) -> None:
        """Ask a peer that says nothing whether it is there."""
        missed = 0
        while missed < MAX_MISSED_PINGS:
            if not missed:
                self._was_heard = False
                await trio.sleep(PING_INTERVAL_S)
                if self._was_heard:
                    continue
            self._pings = (self._pings + 1) % 2**32
            self._pong = trio.Event()
            try:
                self.send(PING, SYN, 0, self._pings)
            except MuxedConnUnavailable:
                return
            with trio.move_on_after(PING_TIMEOUT_S) as timeout:
                await self._pong.wait()
            missed = missed + 1 if timeout.cancelled_caught else 0
        self.abandon("it doesn't answer pings")

    async def close(self) -> None:
        """End the connection, and say so."""
        if not self.event_shutting_down.is_set():
            with trio.move_on_after(GOODBYE_TIMEOUT_S):
                try:
                    self.send(GO_AWAY, 0, 0, 0)
                    await self._channel.wait_for_room(0)
                except LIBRARY_FAILURES as failure:
                    logger.debug("no goodbye to %s: %r", self.peer_id, failure)
        await self._end()

    async def _end(self) -> None:
        """Close what is left; whoever waits for a stream hears of it."""
        if self.event_closed.is_set():
            return
        self.event_shutting_down.set()
        self._abandoned.set()
        self._new.close()
        self._channel.give_up()
        for stream in tuple(self.streams.values()):
            stream.connection_ended()
        self.event_closed.set()
        try:
            await self.secured_conn.close()
        except LIBRARY_FAILURES as failure:
            logger.debug("closing the connection to %s: %r", self.peer_id, failure)
        if self.on_close is not None:
            await self.on_close()
