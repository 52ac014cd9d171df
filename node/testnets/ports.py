"""Finds a taken port of a testnet's nodes before any of them starts."""

import errno
import socket
from collections.abc import Iterator, Sequence

from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.config.toml_file import TomlFileError


def port_obstacle(homes: Sequence[Home]) -> str:
    """A message on the ports of these stopped nodes that are in use; empty if all are free."""
    taken = [f"{port} ({home.root.name})" for home in homes for port in _taken_ports(home)]
    if not taken:
        return ""
    which = f"port {taken[0]} is" if len(taken) == 1 else f"ports {', '.join(taken)} are"
    return (
        f"no node was started, because {which} in use, perhaps by a copy of this testnet: stop the program that "
        f"`ss -ltnp` lists for it, or replace the number with a free port wherever it occurs in "
        f"{homes[0].root.parent}/*/config/config.toml"
    )


def _taken_ports(home: Home) -> Iterator[int]:
    try:
        settings = load_configuration(home)
    except HomeError, TomlFileError:
        return  # the node reports it
    for host, port in ((settings.p2p.host, settings.p2p.port), (settings.rpc.host, settings.rpc.port)):
        if port and _is_taken(host, port):
            yield port


def _is_taken(host: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as a node does, to ignore TIME_WAIT
            probe.bind((host, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
