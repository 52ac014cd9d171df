"""The RPC token as a client handles it: its file, its headers, and the proof that a node has it."""

import hmac
import os
import re
from pathlib import Path

from .errors import ForbiddenError

TOKEN = re.compile(r"[0-9a-f]{64}")

TOKEN_VARIABLE = "BFLNODE_RPC_TOKEN_FILE"

TOKEN_HEADER = "X-Bflnode-Token"
"""Carries the token where a proxy's password occupies `Authorization`."""


def read_token(path: Path) -> str:
    """The token in a file; raises `ForbiddenError` if there is none."""
    remedy = "a node writes run/rpc.token into its home when it starts"
    try:
        found = path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError as error:
        raise ForbiddenError(f"cannot read the RPC token in {path}: {error.strerror}; {remedy}") from error
    if not TOKEN.fullmatch(found):
        raise ForbiddenError(f"{path} has no RPC token: {remedy}")
    return found


def token_for_url(token_file: str | Path | None = None) -> str | None:
    """The token in the named file, or else in the environment's; None without either. Raises `ForbiddenError`."""
    name = os.environ.get(TOKEN_VARIABLE) or None if token_file is None else token_file
    if name is not None and TOKEN.fullmatch(str(name).strip()):  # the error of `read_token` would print it
        raise ForbiddenError("the token file's name is itself a token: give the path of a copy of run/rpc.token")
    return None if name is None else read_token(Path(os.path.expanduser(name)))  # noqa: PTH111 - `Path` raises for ~typo


def token_proof(token: str, challenge: str) -> str:
    """A node's response to a random challenge, which shows that it has the token without revealing it."""
    return hmac.new(token.encode(), f"bflnode livez {challenge}".encode(errors="replace"), "sha256").hexdigest()
