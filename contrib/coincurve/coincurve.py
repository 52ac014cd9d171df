"""bflnode's stand-in for coincurve on Python 3.14 and later, for which the real package has no build.

libp2p imports coincurve for secp256k1 keys, but all of bflnode's keys are Ed25519. The stand-in refuses every key with
the `ValueError` that the real package raises for an invalid one.
"""

from typing import NoReturn


def _refuse(*_arguments: object, **_options: object) -> NoReturn:
    raise ValueError("secp256k1 keys are not supported by bflnode's stand-in for coincurve: use an Ed25519 key")


class PublicKey:
    """A secp256k1 public key, which cannot be created."""

    __init__ = from_secret = _refuse


class PrivateKey:
    """A secp256k1 private key, which cannot be created."""

    __init__ = _refuse


def __getattr__(name: str) -> NoReturn:
    raise AttributeError(f"bflnode's stand-in for coincurve has no {name!r}: the real one has no build for this Python")
