"""Chooses the HTTP proxy for connections to peers, from the settings or the environment."""

import ipaddress
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from urllib.parse import unquote_to_bytes, urlsplit

from bflnode.node.support.formatting import split_credentials

DISABLED = "none"
"""Value of `p2p.proxy` with which the environment is ignored too."""

SETTING = "p2p.proxy"

VARIABLES = ("https_proxy", "HTTPS_PROXY")
"""In order of precedence, as in curl."""

HOST = re.compile(r"[A-Za-z0-9._:-]{1,253}")
"""Matches host names and IP addresses, and nothing that could end a line of an HTTP request."""


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP proxy that supports CONNECT. Neither `str` nor `repr` shows its credentials.

    Attributes:
        credentials: `user:password` for Basic authentication, or empty.
        source: the setting or environment variable that names the proxy.
        exceptions: hosts that are dialled directly, in the syntax of NO_PROXY.
    """

    host: str
    port: int
    credentials: bytes = field(default=b"", repr=False)
    source: str = SETTING
    exceptions: tuple[str, ...] = ()

    def __str__(self) -> str:
        return authority(self.host, self.port)

    @property
    def is_fallback(self) -> bool:
        """Whether a direct connection is tried first: a variable is often set for other programs, such as pip."""
        return self.source != SETTING

    def applies_to(self, host: str, port: int) -> bool:
        """Whether a peer may be dialled through the proxy. At the proxy, a local address means another machine."""
        host = host.lower().rstrip(".")
        return not _is_local(host) and not any(_matches(entry.lower(), host, port) for entry in self.exceptions)


def authority(host: str, port: int) -> str:
    """`host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_proxy(url: str) -> Proxy:
    """Parse `[http://][user:password@]host[:port]`.

    Raises:
        ValueError: the URL has another form. The message does not quote it.
    """
    credentials, address = split_credentials(url.strip())
    invalid = ValueError("expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT (not https:// or SOCKS)")
    try:
        parts = urlsplit(address if "://" in address else f"http://{address}")
        host, port = parts.hostname or "", parts.port or 80
    except ValueError:
        raise invalid from None
    if parts.scheme != "http" or not HOST.fullmatch(host) or parts.path not in ("", "/"):
        raise invalid
    if credentials and ":" not in credentials:
        credentials += ":"
    return Proxy(host, port, unquote_to_bytes(credentials))


def choose_proxy(setting: str, exceptions: Sequence[str] = ()) -> Proxy | None:
    """The proxy for the settings `p2p.proxy` and `p2p.no_proxy` in this process's environment, if any.

    Raises:
        ValueError: the URL is invalid; the message names its source.
    """
    candidates = {SETTING: setting} | {name: os.environ.get(name, "") for name in VARIABLES}
    source = next((name for name, url in candidates.items() if url), None)
    if source is None or setting == DISABLED:
        return None
    listed = (os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")).replace(",", " ").split()
    try:
        return replace(parse_proxy(candidates[source]), source=source, exceptions=(*exceptions, *listed))
    except ValueError as error:
        raise ValueError(f"{source} is not used for peers: {error}") from None


def _is_local(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rpartition(".")[2] == "localhost"
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_link_local or address.is_unspecified


def _matches(entry: str, host: str, port: int) -> bool:
    """Whether an entry of NO_PROXY covers a peer: `*`, an address, a CIDR range, or a domain with an optional port."""
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        suffix = "." + entry.lstrip("*").strip(".")
        return entry == "*" or any(f".{name}".endswith(suffix) for name in (host, authority(host, port)))
