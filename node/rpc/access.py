"""Who may change a node over RPC: everybody on its machine, and from elsewhere whoever has the home's token.

What belongs here: the token, and which calls ask for it. A transaction doesn't: it has its sender's signature.
"""

import ipaddress
import re
import secrets
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

from bflnode.node.api.errors import ForbiddenError
from bflnode.node.config.home import Home, HomeError
from bflnode.storage.durable import write_durably

Call = Callable[[str, dict[str, Any]], Awaitable[Any]]

WRITES = frozenset({"ban", "unban", "create_snapshot", "delete_snapshot"})
"""Methods that change something at the node without a signature."""

FORWARDED = ("forwarded", "x-forwarded-for", "via")
"""Headers of proxies: who is behind one on this machine may be anywhere."""

_PROXY_HEADER = re.compile(
    r"forward|(client|connecting|real|remote|originating)-?(ip|addr|host|user)|^x-(original|envoy|scheme|auth-request)"
    r"|^(cdn-loop|front-end-https|x-amzn-trace-id|x-bflnode-proxy-secret)$"
)
"""The names of other headers that proxies add, such as X-Real-IP, X-Forwarded-Proto and CF-Connecting-IP."""

TOKEN = re.compile(r"[0-9a-f]{64}")


def token_of(home: Home) -> str:
    """The token of a home whose node starts, made where there is none.

    Raises:
        HomeError: the disk is at fault.
    """
    path = home.rpc_token_file
    try:
        if path.is_file() and TOKEN.fullmatch(found := path.read_text(encoding="ascii", errors="replace").strip()):
            return found
        token = secrets.token_hex(32)
        write_durably(path, f"{token}\n".encode(), mode=0o600)
    except OSError as error:
        raise HomeError(f"cannot store the RPC token in {path}: {error.strerror}") from error
    return token


def read_token(path: Path) -> str:
    """The token in a file that somebody was given.

    Raises:
        HomeError: there is none in it.
    """
    try:
        found = path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError as error:
        raise HomeError(f"cannot read the token in {path}: {error.strerror}") from error
    if not TOKEN.fullmatch(found):
        raise HomeError(f"{path} has no token: copy run/rpc.token from the home of the target node")
    return found


def is_trusted(client: str, headers: Mapping[str, str], token: str | None) -> bool:
    """Whether a request may change the node: it comes from this machine, or has the token."""
    return has_token(headers, token) or (_is_loopback(client) and not any(map(_is_of_proxy, headers)))


def _is_of_proxy(header: str) -> bool:
    name = header.lower().replace("_", "-")
    return name in FORWARDED or _PROXY_HEADER.search(name) is not None


def has_token(headers: Mapping[str, str], token: str | None) -> bool:
    """Whether a request carries the home's token."""
    kind, _, given = headers.get("authorization", "").partition(" ")
    return (
        token is not None
        and kind.lower() == "bearer"
        and secrets.compare_digest(given.strip().encode(), token.encode())
    )


def _is_loopback(client: str) -> bool:
    try:
        address = ipaddress.ip_address(client)
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def without_writes(call: Call) -> Call:
    """The same methods for somebody who may only read."""

    async def reading(method: str, params: dict[str, Any]) -> Any:
        if method in WRITES:
            raise ForbiddenError(
                f"{method} changes this node, so remote calls need the RPC token in its home: copy run/rpc.token from "
                "there and name the copy in --rpc-token-file, or send it as `Authorization: Bearer`"
            )
        return await call(method, params)

    return reading
