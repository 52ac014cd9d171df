"""bflnode's stand-in for coincurve on Python 3.14, for which the real package has no build.

libp2p imports coincurve for secp256k1 keys, but all of bflnode's keys are Ed25519. The stand-in refuses every key with
the `ValueError` that the real package raises for an invalid one.
"""

from typing import NoReturn


def _refuse(*_arguments: object, **_options: object) -> NoReturn:
    raise ValueError(
        "secp256k1 keys are not supported, since this is bflnode's stand-in for coincurve: use an Ed25519 key, "
        "or the real coincurve on Python 3.11 to 3.13"
    )


class PublicKey:
    """A secp256k1 public key, which cannot be created."""

    __init__ = from_secret = _refuse


class PrivateKey:
    """A secp256k1 private key, which cannot be created."""

    __init__ = _refuse


def __getattr__(name: str) -> NoReturn:
    raise AttributeError(f"bflnode's stand-in for coincurve has no {name!r}: the real package has no Python 3.14 build")
