"""Where a node listens, and at which addresses others reach it."""

import socket
from collections.abc import Iterable, Iterator

from libp2p.network.swarm import Swarm
from multiaddr import Multiaddr
from multiaddr.utils import get_network_addrs

from .addresses import host_and_port
from .hosts import host_part, is_wildcard
from .streams import TransportError


async def listen(swarm: Swarm, texts: Iterable[str]) -> tuple[Multiaddr, ...]:
    """Listen on multiaddrs; those with the ports that were taken.

    Raises:
        TransportError: one is malformed or taken.
    """
    for text in texts:
        try:
            address = Multiaddr(text)
            host = address.value_for_protocol("ip6" if "/ip6/" in text else "ip4")
            port = int(address.value_for_protocol("tcp") or 0)
        except (ValueError, LookupError) as error:  # a LookupError where a name stands in the place of an address
            raise TransportError(f"cannot listen on {text!r}: not an address like /ip4/127.0.0.1/tcp/4001") from error
        try:
            check_port_is_free(str(host), port)
        except OSError as error:
            raise TransportError(
                f"cannot listen on {text}: {error.strerror}; choose another port or address"
            ) from error
        if not await swarm.listen(address):
            raise TransportError(f"cannot listen on {text}: another program took the port just now")
    return tuple(address for listener in swarm.listeners.values() for address in listener.get_addrs())


def check_port_is_free(host: str, port: int) -> None:
    """Raise `OSError` when another process listens there: the library binds with SO_REUSEPORT [25]."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((host, port))


def reachable_addresses(bound: Iterable[Multiaddr]) -> Iterator[Multiaddr]:
    """The addresses at which others reach what is bound, as the machine has them now.

    All of the machine's for a wildcard; loopback as long as it has no others, since its network may not be up yet.
    """
    for address in bound:
        host, port = host_and_port(str(address))
        if not is_wildcard(host):
            yield address
            continue
        loopback, versions = ("::1", (6, 4)) if ":" in host else ("127.0.0.1", (4,))
        hosts = [found for version in versions for found in get_network_addrs(version)]
        for found in hosts or [loopback]:
            yield Multiaddr(f"{host_part(found)}/tcp/{port}")
