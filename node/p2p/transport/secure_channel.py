"""The bytes of one connection once Noise has agreed on its keys: encrypted and sent, received and decrypted.

What is sent goes to the system at once, as far as it takes it, without a task that waits for its turn; only the rest
waits for `write_waiting`. The handshake before is the library's, what the bytes mean is `yamux`'s business.

    [2 bytes: length][ChaCha20-Poly1305: at most 65,519 bytes and a tag of 16]

In a private network all of it is encrypted once more.
"""

import os
import threading
from collections.abc import Iterable
from typing import Any

import trio
from cryptography.exceptions import InvalidTag
from libp2p.abc import ISecureConn
from libp2p.io.exceptions import IOException
from libp2p.security.pnet.psk_conn import PskConn

LENGTH_BYTES = 2

MAX_PLAIN_BYTES = 65_535 - 16
"""Of a message of Noise: its length has two bytes, and its tag 16."""

WAITING_BYTES = 256 * 1024
"""With more than this on their way to the system, writers wait."""

RECEIVED = bytearray(640 * 1024)
"""The receive buffer of the main thread. It holds the start of a message from the last read, and two model chunks."""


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
    """

    def __init__(self, secured: ISecureConn) -> None:
        session: Any = secured
        noise = session.conn.noise_state.noise_protocol
        self._encrypt, self._decrypt = noise.cipher_state_encrypt, noise.cipher_state_decrypt
        connection = session.conn.read_writer.read_write_closer
        self._outer: Any = connection if isinstance(connection, PskConn) else None
        tcp = connection if self._outer is None else connection.inner
        self._socket: trio.socket.SocketType = tcp.stream.stream.socket
        self._begun = b""
        self._waiting = bytearray()
        self._filled = trio.Event()
        self._emptied = trio.Event()
        self.unread: bytes = session._drain(None)

    @property
    def waiting_bytes(self) -> int:
        """What the system hasn't taken yet."""
        return len(self._waiting)

    def send(self, data: bytes) -> None:
        """Send bytes after all that were sent before.

        Raises:
            IOException: the connection is closed.
        """
        self.send_all([data])

    def send_all(self, pieces: Iterable[bytes]) -> None:
        """Like `send` for each piece, with one system call: each call also wakes the peer."""
        parts: list[bytes] = []
        for piece in pieces:
            for start in range(0, len(piece), MAX_PLAIN_BYTES):
                message = self._encrypt.encrypt_with_ad(None, piece[start : start + MAX_PLAIN_BYTES])
                parts += (len(message).to_bytes(LENGTH_BYTES, "big"), message)
        sealed = b"".join(parts)
        if self._outer is not None:
            sealed = self._outer.write_cipher.encrypt(sealed)
        written = 0 if self._waiting else self._write(sealed)
        if written < len(sealed):
            self._waiting += memoryview(sealed)[written:]
            self._filled.set()

    def _write(self, data: bytes | bytearray) -> int:
        """Hand bytes to the system; how many it took."""
        try:
            return os.write(self._socket.fileno(), data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise IOException(f"the connection is closed: {error.strerror}") from error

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
                written = self._write(self._waiting)  # a slow link makes room long before the socket is writable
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

    async def receive(self) -> bytes:
        """The next decrypted bytes, at least one; none at the end. Raises as `receive_all`."""
        return b"".join(await self.receive_all())

    async def receive_all(self) -> list[bytes]:
        """The next decrypted messages, with at least one byte; none at the end.

        Raises:
            IOException: the connection broke, or what came is forged.
        """
        while self._socket.fileno() >= 0:
            await trio.lowlevel.wait_readable(self._socket)
            buffer, begun = memoryview(_buffer.data), len(self._begun)
            try:
                size = os.readv(self._socket.fileno(), [buffer[begun:]])
            except BlockingIOError:
                continue
            except OSError as error:
                raise IOException(f"the connection broke: {error.strerror}") from error
            if not size:
                return []
            buffer[:begun] = self._begun
            if self._outer is not None:
                self._outer.read_cipher.decrypt(fresh := buffer[begun : begun + size], output=fresh)
            messages = self._opened(buffer[: begun + size])
            if any(messages):
                return messages
        return []

    def _opened(self, data: memoryview) -> list[bytes]:
        """The whole messages in it, decrypted; what has only begun is kept."""
        messages, position = [], 0
        while len(data) >= position + LENGTH_BYTES:
            start = position + LENGTH_BYTES
            end = start + int.from_bytes(data[position:start], "big")
            if len(data) < end:
                break
            try:
                messages.append(self._decrypt.decrypt_with_ad(None, data[start:end]))
            except InvalidTag as error:
                raise IOException("a message is forged") from error
            position = end
        self._begun = bytes(data[position:])
        return messages
