"""The RPC token as a client handles it: its file, its headers, and the proof that a node has it."""

import hmac
import os
import re
from dataclasses import dataclass, field
from pathlib import Path

from bflnode.fl.support.text_file import TextFileError, read_text

from .errors import ForbiddenError

TOKEN = re.compile(r"[0-9a-f]{64}")

TOKEN_VARIABLE = "BFLNODE_RPC_TOKEN_FILE"

TOKEN_HEADER = "X-Bflnode-Token"
"""Carries the token where a proxy's password occupies `Authorization`."""

MAX_FILE_BYTES = 1024
"""A token has 64 characters, and an editor may have stored it in UTF-16 with blank lines."""


@dataclass(frozen=True, slots=True)
class UrlToken:
    """A token that was given for a URL. A client sends it only after the server's `address_proof`.

    Attributes:
        secret: the token.
        path: its file.
        is_default: whether the environment names it, for all URLs. Other servers are then queried without it.
    """

    secret: str = field(repr=False)
    path: Path
    is_default: bool


def read_token(path: Path) -> str:
    """The token in a file; raises `ForbiddenError` if there is none."""
    remedy = "a node writes run/rpc.token into its home when it starts"
    try:
        token = read_text(path, MAX_FILE_BYTES).strip()
    except OSError as error:
        raise ForbiddenError(f"cannot read the RPC token in {path}: {error.strerror}; {remedy}") from error
    except TextFileError as error:
        raise ForbiddenError(f"the RPC token's file {path} {error}") from error
    if not TOKEN.fullmatch(token):
        raise ForbiddenError(f"{path} has no RPC token, which is 64 hexadecimal digits: {remedy}")
    return token


def token_for_url(token_file: str | Path | None = None) -> UrlToken | None:
    """The token in the named file, or else in the environment's; None without either. Raises `ForbiddenError`."""
    default = os.environ.get(TOKEN_VARIABLE) or None
    name = default if token_file is None else token_file
    if name is None:
        return None
    if TOKEN.fullmatch(str(name).strip()):  # the error of `read_token` would print it
        raise ForbiddenError("the token file's name is itself a token: give the path of a copy of run/rpc.token")
    path = _token_path(name)
    return UrlToken(read_token(path), path, is_default=default is not None and path == _token_path(default))


def _token_path(name: str | Path) -> Path:
    return Path(os.path.expanduser(name))  # noqa: PTH111 - `Path` raises for ~typo


def token_proof(token: str, challenge: str) -> str:
    """A node's response to a random challenge, which shows that it has the token without revealing it."""
    return _signed(token, f"livez {challenge}")


def address_proof(token: str, challenge: str, address: str) -> str:
    """A node's response to a challenge for one of its own addresses. A server that forwards it has another address.

    An address is `http://HOST:PORT`, or `https://HOST`: a certificate identifies the host on every port.
    """
    return _signed(token, f"address {address} {challenge}")


def plain_address(host: str, port: int) -> str:
    """The address of an HTTP server without TLS, as `address_proof` takes it."""
    host = host.removeprefix("::ffff:")  # an IPv4 connection, as a dual-stack socket reports it
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"


def metrics_token(token: str) -> str:
    """The token that opens only `/metrics`. It changes with the RPC token, and does not reveal it."""
    return _signed(token, "metrics")


def _signed(token: str, text: str) -> str:
    return hmac.new(token.encode(), f"bflnode {text}".encode(errors="replace"), "sha256").hexdigest()
