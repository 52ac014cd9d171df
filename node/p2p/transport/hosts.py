"""Hosts as people write them, an IP address or a name: light to import, unlike whatever knows libp2p."""

import ipaddress

NOBODY = "none"
"""Given as the address of a node that nobody can call."""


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
    """Where a node listens that others call at this address: on all networks, unless the address is this machine's."""
    if is_loopback(address):
        return address
    return "::" if ":" in address else "0.0.0.0"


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
