"""Sealing a task's validation set, so that nobody can train on it while the task runs.

The sealed file is a blob like any other. The task's terms hold the hash of its key (`terms.seal_of`), and the key is
published once learning has ended.

What belongs here: the format of a sealed file. Who makes and keeps the key is the requester's node's business.
"""

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from bflnode.consensus.codec.types import Hash


class SealError(ValueError):
    """A file that a key doesn't open."""


def seal(content: bytes, key: Hash) -> bytes:
    """Encrypt a file: a random nonce, then XSalsa20-Poly1305, libsodium's `secretbox`. Each call gives other bytes."""
    return bytes(SecretBox(key).encrypt(content))


def open_sealed(content: bytes, key: Hash) -> bytes:
    """Decrypt a sealed file.

    Raises:
        SealError: it was sealed with another key, or changed since.
    """
    try:
        return SecretBox(key).decrypt(content)
    except (CryptoError, ValueError) as error:
        raise SealError(
            "the key does not decrypt this file: it was sealed with another one, or has changed since"
        ) from error
