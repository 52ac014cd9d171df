"""Hosts as people write them, an IP address or a name: light to import, unlike whatever knows libp2p."""

import ipaddress
import socket

NOBODY = "none"
"""Given as the address of a node that nobody can call."""

NAME_RULE = "a host name may have only letters, digits, dots and single hyphens between them"
"""A rule of thumb for people; `is_dialable_name` decides."""


def is_loopback(host: str) -> bool:
    """Whether a host means this machine only."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_wildcard(host: str) -> bool:
    """Whether a host to listen on means all of the machine's addresses."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def host_part(host: str) -> str:
    """The start of a multiaddr for an IP address or a name."""
    try:
        return f"/ip{ipaddress.ip_address(host).version}/{host}"
    except ValueError:
        return f"/dns/{host}"


def host_to_listen_on(address: str) -> str:
    """Where a node listens that others call at this address: on all networks, unless the address is this machine's.

    A name is looked up, which waits for the system's timeout if it needs a name server that does not respond.
    """
    if address == "localhost":
        return "127.0.0.1"
    if is_loopback(address):
        return address
    return "::" if ":" in address or _has_only_ipv6(address) else "0.0.0.0"


def _has_only_ipv6(name: str) -> bool:
    """Loopback counts only if the name has nothing else: Debian lists the machine's own name as 127.0.1.1."""
    try:
        hosts = [str(target[0]) for *_, target in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    except OSError, UnicodeError:  # perhaps only the peers know the name
        return False
    outward = [host for host in hosts if not is_loopback(host)]
    return all(":" in host for host in outward or hosts) and socket.has_dualstack_ipv6()


def is_link_local(host: str) -> bool:
    """Whether a host is an IPv6 address that needs an interface's name, which a multiaddr cannot pass to peers."""
    try:
        return ipaddress.IPv6Address(host).is_link_local
    except ValueError:
        return False


def is_dialable_name(name: str) -> bool:
    """Whether a multiaddr can hold a host name. Its IDNA rules are stricter than the hosts file's and the DNS's."""
    from multiaddr import Multiaddr

    try:
        Multiaddr(f"/dns/{name}")
    except ValueError:
        return False
    return "/" not in name


def plain_host(host: str) -> str:
    """An IP address as people know it: without a network card, and of IPv4 as such where it comes through IPv6.

    Names stay as they are.
    """
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return host
    return str(getattr(address, "ipv4_mapped", None) or address)


def source_of(host: str) -> str:
    """The address or prefix to which connection limits and bans apply.

    A public IPv6 address counts as its /64 prefix, because a customer's machines rotate their addresses within it.
    """
    host = plain_host(host)
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    if address.version == 4 or not address.is_global:
        return host
    return str(ipaddress.ip_network((address, 64), strict=False))
