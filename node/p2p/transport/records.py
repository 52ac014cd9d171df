"""The encrypted records of a connection, once Noise has agreed on its keys. No I/O here.

    Noise:  [2 bytes: length][ChaCha20-Poly1305: at most 65,519 bytes and a tag of 16]
    large:  [4 bytes: length, encrypted][AES-256-GCM: at most 1,049,600 bytes and a tag of 16]

Two nodes that both offer `LARGE_RECORDS_PROTOCOL` use large records, so that a range of chunks passes the interpreter
once instead of 17 times. A private network encrypts Noise's records a second time. Large records need no second pass:
their keys depend on the pre-shared key too, and no byte of them is sent in the clear.
"""

from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from libp2p.io.exceptions import IOException

LARGE_RECORDS_PROTOCOL = "/bflnode/yamux-aesgcm/1"
"""Negotiated in place of `/yamux/1.0.0`, inside Noise, so that nobody on the path can force the older format."""

TAG_BYTES = 16

MAX_PLAIN_BYTES = 65_535 - TAG_BYTES
"""Of a message of Noise, whose length has two bytes."""

MAX_LARGE_PLAIN_BYTES = 1025 * 1024
"""Of a large record: a range of four chunks fits, with its headers."""

RECORDS_PER_KEY = 2**16
"""At most 65 GiB are encrypted with one key. TLS 1.3 allows AES-GCM 360 GiB (RFC 8446, section 5.5)."""

_KEY_BYTES, _NONCE_BYTES, _BLOCK_BYTES = 32, 12, 16

Buffer = bytes | bytearray | memoryview


class DamagedRecordError(IOException):
    """A record fails its authentication: something on the path has changed its bytes."""


class RecordCipher(Protocol):
    """One direction of a connection. It has state, so each record passes it once and in order."""

    length_bytes: int
    max_plain_bytes: int

    def seal(self, plain: bytes) -> tuple[bytes, bytes]:
        """The length and the body of the next record."""

    def open_length(self, sealed: Buffer) -> int:
        """The size of the next record's body, which is not authenticated yet."""

    def open_body(self, sealed: Buffer) -> bytes:
        """The content of that record; raises `InvalidTag` if it is forged."""


class NoiseCipher:
    """The records that libp2p specifies.

    Args:
        state: the library's cipher state.
        outer: a private network's stream cipher; None in an open network.
    """

    length_bytes = 2
    max_plain_bytes = MAX_PLAIN_BYTES

    def __init__(self, state: Any, outer: Any) -> None:
        self._state = state
        self._outer = outer

    def seal(self, plain: bytes) -> tuple[bytes, bytes]:
        """See `RecordCipher`."""
        body: bytes = self._state.encrypt_with_ad(None, plain)
        length = len(body).to_bytes(self.length_bytes, "big")
        return (length, body) if self._outer is None else (self._outer.encrypt(length), self._outer.encrypt(body))

    def open_length(self, sealed: Buffer) -> int:
        """See `RecordCipher`."""
        return int.from_bytes(self._inner(sealed), "big")

    def open_body(self, sealed: Buffer) -> bytes:
        """See `RecordCipher`."""
        plain: bytes = self._state.decrypt_with_ad(None, self._inner(sealed))
        return plain

    def _inner(self, sealed: Buffer) -> Buffer:
        return sealed if self._outer is None else self._outer.decrypt(sealed)


class LargeCipher:
    """Large records.

    Args:
        noise_key: the key of this direction from the Noise handshake.
        network_key: the pre-shared key; empty in an open network.
    """

    length_bytes = 4
    max_plain_bytes = MAX_LARGE_PLAIN_BYTES

    def __init__(self, noise_key: bytes, network_key: bytes) -> None:
        self._noise_key = noise_key
        self._network_key = network_key
        self._records = 0
        self._derive_keys()

    def seal(self, plain: bytes) -> tuple[bytes, bytes]:
        """See `RecordCipher`."""
        length = self._lengths.update((len(plain) + TAG_BYTES).to_bytes(self.length_bytes, "big"))
        body = self._bodies.encrypt(self._records.to_bytes(_NONCE_BYTES, "big"), plain, None)
        self._advance()
        return length, body

    def open_length(self, sealed: Buffer) -> int:
        """See `RecordCipher`."""
        return int.from_bytes(self._lengths.update(sealed), "big")

    def open_body(self, sealed: Buffer) -> bytes:
        """See `RecordCipher`."""
        plain = self._bodies.decrypt(self._records.to_bytes(_NONCE_BYTES, "big"), sealed, None)
        self._advance()
        return plain

    def _advance(self) -> None:
        self._records += 1
        if self._records % RECORDS_PER_KEY == 0:
            self._derive_keys()

    def _derive_keys(self) -> None:
        info = LARGE_RECORDS_PROTOCOL.encode() + self._records.to_bytes(8, "big")
        keys = HKDF(SHA256(), 2 * _KEY_BYTES, self._network_key or None, info).derive(self._noise_key)
        self._bodies = AESGCM(keys[:_KEY_BYTES])
        self._lengths = Cipher(algorithms.AES(keys[_KEY_BYTES:]), modes.CTR(bytes(_BLOCK_BYTES))).encryptor()


@cache
def has_aes_instructions() -> bool:
    """Whether the processor has them. Without them, as on a Raspberry Pi 4, Noise's cipher is the faster one."""
    with suppress(OSError), Path("/proc/cpuinfo").open(encoding="ascii", errors="replace") as lines:
        return any("aes" in line.split() for line in lines)
    return False


class RecordReader:
    """Decrypts the records of a connection, in whatever pieces its bytes arrive."""

    def __init__(self, cipher: RecordCipher) -> None:
        self._cipher = cipher
        self._begun = bytearray()
        self._wanted_bytes = cipher.length_bytes
        self._is_in_body = False

    @property
    def held_bytes(self) -> int:
        """What has arrived of an unfinished record."""
        return len(self._begun)

    def feed(self, data: memoryview) -> list[bytes]:
        """The contents of the records that these bytes complete. No reference to `data` is kept.

        Raises:
            IOException: a record is forged or too large.
        """
        contents = []
        while (missing := self._wanted_bytes - len(self._begun)) <= len(data):
            part: Buffer = data[:missing]
            data = data[missing:]
            if self._begun:
                self._begun += part
                part, self._begun = self._begun, bytearray()
            if self._is_in_body:
                contents.append(self._open_body(part))
            self._wanted_bytes = self._cipher.length_bytes if self._is_in_body else self._open_length(part)
            self._is_in_body = not self._is_in_body
        self._begun += data
        return contents

    def _open_length(self, sealed: Buffer) -> int:
        size_bytes = self._cipher.open_length(sealed)
        if not TAG_BYTES <= size_bytes <= self._cipher.max_plain_bytes + TAG_BYTES:
            raise DamagedRecordError(f"a message is forged: it announces {size_bytes} bytes")
        return size_bytes

    def _open_body(self, sealed: Buffer) -> bytes:
        try:
            return self._cipher.open_body(sealed)
        except InvalidTag as error:
            raise DamagedRecordError("a message is forged") from error
