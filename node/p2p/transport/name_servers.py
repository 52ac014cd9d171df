"""Lets py-libp2p load on a machine without a name server, such as one that has only a proxy.

On import and for each host, libp2p creates a dnspython resolver, which raises unless /etc/resolv.conf names a server.
The node resolves no name with it: it asks the system or the proxy.
"""

import re
from ipaddress import ip_address
from pathlib import Path
from typing import Any

RESOLVER_CONFIGURATION = Path("/etc/resolv.conf")


def allow_missing_name_server() -> None:
    """Call before libp2p is imported. Imports nothing where there is a name server, so commands start quickly."""
    if _has_name_server():
        return
    from dns.asyncresolver import Resolver
    from multiaddr.resolvers import DNSResolver

    def without_servers(resolver: Any) -> None:
        resolver._resolver = Resolver(configure=False)

    DNSResolver.__init__ = without_servers


def _has_name_server() -> bool:
    try:
        servers = re.findall(r"^nameserver[ \t]+(\S+)", RESOLVER_CONFIGURATION.read_text(encoding="ascii"), re.M)
        return bool([ip_address(server) for server in servers])
    except (OSError, ValueError):
        return False
