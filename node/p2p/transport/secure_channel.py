"""The bytes of one connection once Noise has agreed on its keys: encrypted and sent, received and decrypted.

What is sent goes to the system at once, as far as it takes it, without a task that waits for its turn; only the rest
waits for `write_waiting`. The handshake before is the library's, the encryption is in `records`, and what the bytes
mean is `yamux`'s business.
"""

import os
import threading
from collections.abc import Iterable, Sequence
from typing import Any

import trio
from libp2p.abc import ISecureConn
from libp2p.io.exceptions import IOException
from libp2p.security.pnet.psk_conn import PskConn

from .congestion import UnsentLimit
from .records import MAX_PLAIN_BYTES, LargeCipher, NoiseCipher, RecordCipher, RecordReader

WAITING_BYTES = 256 * 1024
"""With more than this on their way to the system, writers wait."""

RECEIVED = bytearray(1280 * 1024)
"""The receive buffer of the main thread. It holds a range of model chunks."""


class _ReceiveBuffer(threading.local):
    """One buffer per thread. The connections of an event loop share it, since each decrypts before it yields."""

    def __init__(self) -> None:
        is_main = threading.current_thread() is threading.main_thread()
        self.data = RECEIVED if is_main else bytearray(len(RECEIVED))


_buffer = _ReceiveBuffer()


class SecureChannel:
    """Takes a connection over from the library.

    Args:
        secured: a connection after its handshake, of which nobody else reads or writes.
        has_large_records: whether both sides have agreed on them.

    Attributes:
        max_plain_bytes: the content of one record.
    """

    def __init__(self, secured: ISecureConn, *, has_large_records: bool = False) -> None:
        session: Any = secured
        noise = session.conn.noise_state.noise_protocol
        connection = session.conn.read_writer.read_write_closer
        outer: Any = connection if isinstance(connection, PskConn) else None
        self._cipher: RecordCipher
        if has_large_records:
            network_key = outer._psk if outer else b""
            self._cipher = LargeCipher(noise.cipher_state_encrypt.k, network_key)
            self._reader = RecordReader(LargeCipher(noise.cipher_state_decrypt.k, network_key))
        else:
            self._cipher = NoiseCipher(noise.cipher_state_encrypt, outer and outer.write_cipher)
            self._reader = RecordReader(NoiseCipher(noise.cipher_state_decrypt, outer and outer.read_cipher))
        self.max_plain_bytes = self._cipher.max_plain_bytes
        tcp = connection if outer is None else connection.inner
        self._socket: trio.socket.SocketType = tcp.stream.stream.socket
        self._unsent_limit = UnsentLimit(self._socket)
        self._waiting = bytearray()
        self._filled = trio.Event()
        self._emptied = trio.Event()
        self.unread: bytes = session._drain(None)

    @property
    def waiting_bytes(self) -> int:
        """What the system hasn't taken yet."""
        return len(self._waiting)

    @property
    def held_bytes(self) -> int:
        """`waiting_bytes`, and what has arrived of an unfinished record."""
        return len(self._waiting) + self._reader.held_bytes

    def send_all(self, pieces: Iterable[bytes]) -> None:
        """Send a few pieces after all earlier ones, as a record each, with one system call: each call wakes the peer.

        Raises:
            IOException: the connection is closed.
        """
        parts: list[bytes] = []
        for piece in pieces:
            for start in range(0, len(piece), self.max_plain_bytes):
                parts += self._cipher.seal(piece[start : start + self.max_plain_bytes])
        written = 0 if self._waiting else self._write(parts)
        for part in parts:
            if written < len(part):
                self._waiting += memoryview(part)[written:]
                self._filled.set()
            written = max(0, written - len(part))

    def _write(self, parts: Sequence[bytes | bytearray]) -> int:
        """Hand bytes to the system; how many it took."""
        try:
            written = os.writev(self._socket.fileno(), parts)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise IOException(f"the connection is closed: {error.strerror}") from error
        self._unsent_limit.note_written(written)
        return written

    async def write_waiting(self, timeout_s: float) -> None:
        """Write what the system didn't take at once, until cancelled.

        Raises:
            IOException: the connection is closed, or the peer takes nothing for so long.
        """
        while True:
            await self._filled.wait()
            while self._waiting:
                with trio.move_on_after(timeout_s) as patience:
                    await trio.lowlevel.wait_writable(self._socket)
                written = self._write([self._waiting])  # a slow link makes room long before the socket is writable
                if patience.cancelled_caught and not written:
                    raise IOException(f"the peer accepted no data for {timeout_s:g} s")
                del self._waiting[:written]
            self._filled = trio.Event()
            self._emptied.set()

    async def wait_for_room(self, most_bytes: int = WAITING_BYTES) -> None:
        """Wait as long as more than that many bytes are on their way to the system."""
        while len(self._waiting) > most_bytes:
            if self._emptied.is_set():
                self._emptied = trio.Event()
            await self._emptied.wait()

    def give_up(self) -> None:
        """Forget what the system hasn't taken: the connection has ended, and nobody waits for it any more."""
        self._waiting.clear()
        self._emptied.set()

    async def receive_all(self) -> list[bytes] | None:
        """The contents of the next records; None at the end.

        The list is empty each time that a large record has grown by the size of a Noise message. On a slow link, that
        shows that the peer is alive.

        Raises:
            IOException: the connection broke, or what came is forged.
        """
        steps = self._reader.held_bytes // MAX_PLAIN_BYTES
        while self._socket.fileno() >= 0:
            await trio.lowlevel.wait_readable(self._socket)
            buffer = memoryview(_buffer.data)
            try:
                size = os.readv(self._socket.fileno(), [buffer])
            except BlockingIOError:
                continue
            except OSError as error:
                raise IOException(f"the connection broke: {error.strerror}") from error
            if not size:
                return None
            messages = self._reader.feed(buffer[:size])
            if any(messages) or self._reader.held_bytes // MAX_PLAIN_BYTES > steps:
                return messages
        return None
