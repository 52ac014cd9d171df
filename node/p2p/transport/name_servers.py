"""Lets py-libp2p work on a machine without a name server, such as one that is offline or has only a proxy.

On import and for each host, libp2p creates a dnspython resolver, which raises unless /etc/resolv.conf names a server.
The node needs that resolver only for /dnsaddr addresses. For host names it asks the system or the proxy.
"""

from pathlib import Path
from typing import Any

RESOLVER_CONFIGURATION = Path("/etc/resolv.conf")


def allow_missing_name_server() -> None:
    """Make libp2p's resolvers do without a server. The root package calls this before libp2p is imported.

    Each resolver reads the file anew, because a machine can go offline while a testnet's launcher runs.
    """
    from dns.asyncresolver import Resolver
    from dns.exception import DNSException
    from multiaddr.resolvers import DNSResolver

    def initialise(resolver: Any) -> None:
        try:
            resolver._resolver = Resolver(str(RESOLVER_CONFIGURATION))
        except DNSException, ValueError:
            resolver._resolver = Resolver(configure=False)

    DNSResolver.__init__ = initialise
