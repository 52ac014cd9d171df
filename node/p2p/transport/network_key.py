"""The key of a private network: 32 bytes that all its nodes share, without which no connection comes about."""

from pathlib import Path

from nacl.public import SealedBox
from nacl.signing import VerifyKey

from bflnode.consensus.codec.keys import AccountKey
from bflnode.consensus.codec.types import AccountId
from bflnode.node.config.home import Home, HomeError, expanded, read_seed
from bflnode.node.config.settings import Configuration

NETWORK_KEY_BYTES = 32


def network_key_path(home: Home, configuration: Configuration) -> Path | None:
    """Where the key is; None for an open network. A relative path is meant from the home's `config`."""
    text = configuration.p2p.private_key_file
    if not text:
        return None
    path = expanded(text)
    return path if path.is_absolute() else home.network_key_file.parent / path


def load_network_key(home: Home, configuration: Configuration) -> str | None:
    """The key as 64 hexadecimal digits; None for an open network.

    Raises:
        HomeError: the file is missing, readable by others, or not a key.
    """
    path = network_key_path(home, configuration)
    if path is not None and not path.exists():
        raise HomeError(
            f"the pre-shared key: cannot read {path}: there is no such file; it comes with the admission (`bflnode "
            "keys accept`), or from the network's operator"
        )
    return None if path is None else read_network_key(path)


def read_network_key(path: Path) -> str:
    """Read a key file.

    Raises:
        HomeError: the file is missing, readable by others, or not a key.
    """
    try:
        return read_seed(path).hex()
    except HomeError as error:
        raise HomeError(
            f"the pre-shared key: {error} (p2p.private_key_file; `openssl rand -hex 32` makes one)"
        ) from error


def sealed_network_key(key: bytes, account: AccountId) -> bytes:
    """The key encrypted so that only the owner of an account can read it: libsodium's sealed box.

    The account's Ed25519 key serves as its X25519 key too, so that nobody has to make and send a further one.
    """
    return bytes(SealedBox(VerifyKey(account).to_curve25519_public_key()).encrypt(key))


def opened_network_key(sealed: bytes, owner: AccountKey) -> bytes:
    """Decrypt what was sealed for an account.

    Raises:
        ValueError: it was sealed for another one, or has changed.
    """
    key = owner.open_sealed(sealed)
    if len(key) != NETWORK_KEY_BYTES:
        raise ValueError(f"it has {len(key)} bytes instead of {NETWORK_KEY_BYTES}")
    return key
