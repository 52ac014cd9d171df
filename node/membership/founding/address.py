"""Validates and stores a node's advertised address and proxy, and warns if the machine has lost that address."""

import errno
import ipaddress
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.node.config.proxy import DISABLED, parse_proxy
from bflnode.node.config.settings import PeerToPeer, change_settings, load_configuration
from bflnode.node.p2p.transport.hosts import (
    NAME_RULE,
    NOBODY,
    host_to_listen_on,
    is_dialable_name,
    is_link_local,
    is_loopback,
    is_wildcard,
)
from bflnode.node.support.private_files import is_on_open_disk
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .member import is_host

_CHANGE = "run `bflnode stop`, then `bflnode start --background --address NEW-ADDRESS`"


def stated_address(p2p: PeerToPeer) -> str:
    """The value of `--address` that the settings stand for; a wildcard if the node advertises all its interfaces."""
    return p2p.external_host or (NOBODY if is_loopback(p2p.host) else p2p.host)


def address_fault(address: str) -> str | None:
    """The reason why peers could not dial an address, with the next step."""
    is_name = ":" not in address and not address.replace(".", "").isdigit()
    if is_link_local(address) and "%" in address:
        return f"peers cannot dial {address!r}: it is link-local, so give another of this machine's addresses"
    if not is_host(address) or is_wildcard(address) or not (is_name or _is_ip_address(address)):
        return f"peers cannot dial {address!r}: give this machine's IP address or host name without a port, or {NOBODY}"
    if is_name and not is_dialable_name(address):
        return f"peers cannot dial {address!r}: {NAME_RULE}, so give another name or this machine's IP address"
    return None


def require_dialable(address: str | None) -> None:
    """Raise `HomeError` if `--address` is given, and peers could not dial it."""
    if address and (fault := address_fault(address)):
        raise HomeError(f"--address: {fault}")


def undialable_address_warnings(address: str | None) -> list[str]:
    """A warning for a link-local address, and for a name that an earlier release has stored although it is unusable."""
    if address and is_link_local(address):
        cause = "it is link-local"
    elif address and not _is_ip_address(address) and not is_dialable_name(address):
        cause = NAME_RULE
    else:
        return []
    return [f"no node can dial {address}, since {cause}: {_CHANGE}"]


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_foreign(host: str) -> bool:
    """Whether a host is an IP address at which this machine cannot listen, such as another's. Nothing is sent."""
    if not _is_ip_address(host):
        return False
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno in (errno.EADDRNOTAVAIL, errno.EINVAL, errno.EAFNOSUPPORT)  # link-local; no IPv6
    return False


def store_address(home: Home, address: str, host: str | None = None, port: int | None = None) -> bool:
    """Store `--address`, with `--host` and `--port` if given. Returns whether a setting has changed.

    Raises:
        HomeError: the address or the host is unusable.
    """
    p2p = load_configuration(home).p2p
    wanted: dict[str, Any] = {"host": host or p2p.host, "port": port or p2p.port}
    if address != stated_address(p2p):
        if fault := address_fault(address):
            raise HomeError(f"--address: {fault}")
        wanted["external_host"] = "" if address == NOBODY else address
        wanted["host"] = host or _listening_host(p2p, address)
    changes = {name: value for name, value in wanted.items() if value != getattr(p2p, name)}
    if "host" in changes and (is_foreign(changes["host"]) or not _is_ip_address(changes["host"])):
        raise HomeError(f"cannot listen on {changes['host']}: give --host with one of this machine's IP addresses")
    with disk_errors(home.configuration_file, "storing the address"):
        if changes:
            home.configuration_file.touch()
            change_settings(home, {"p2p": {name: value or None for name, value in changes.items()}})
    return bool(changes)


def _listening_host(p2p: PeerToPeer, address: str) -> str:
    """An interface that the owner chose, such as the end of a tunnel, stays while the machine has it."""
    if _variable("host"):
        return p2p.host
    if address in (NOBODY, "localhost"):
        return PeerToPeer().host
    is_chosen = not is_wildcard(p2p.host) and p2p.external_host not in ("", "localhost", p2p.host)
    return p2p.host if is_chosen and not is_foreign(p2p.host) else host_to_listen_on(address)


def _variable(setting: str) -> str | None:
    names = {"host": "BFLNODE_P2P__HOST", "proxy": "BFLNODE_P2P__PROXY", "no_proxy": "BFLNODE_P2P__NO_PROXY"}
    return next((name for name in os.environ if name.upper() == names[setting]), None)


def _local_address_file(home: Home) -> Path:
    """Holds the address if the machine has had it. A router's public address is never local, and needs no warning."""
    return home.address_book_file.with_name("local-address")


def record_local_address(home: Home, *, is_confirmed: bool = False) -> None:
    """Record that the machine has the home's address. If it lacks an address that the owner confirms, that is NAT."""
    address, file = stated_address(load_configuration(home).p2p), _local_address_file(home)
    with suppress(OSError):  # the node reports a full or read-only disk
        if is_foreign(address):
            if is_confirmed:
                file.unlink(missing_ok=True)
        elif _is_ip_address(address) and not (is_loopback(address) or is_wildcard(address)):
            write_durably(file, address.encode())


def lost_address_warnings(home: Home) -> list[str]:
    """A warning if the home's address is no longer this machine's, or cannot be dialled at all."""
    p2p = load_configuration(home).p2p
    address = stated_address(p2p)
    if address != NOBODY and (warnings := undialable_address_warnings(address)):
        return warnings
    was_local = address == p2p.host
    with suppress(OSError):
        was_local |= _local_address_file(home).read_bytes() == address.encode()
    if not (was_local and is_foreign(address)):
        return []
    return [f"{address} is no longer an address of this machine, so no node can dial this one: {_CHANGE}"]


def store_proxy(home: Home) -> str | None:
    """Store the proxy settings of `BFLNODE_` variables, which a later start may lack. Returns a note if any."""
    p2p, file = load_configuration(home).p2p, home.configuration_file
    changes = {name: getattr(p2p, name) for name in ("proxy", "no_proxy") if _variable(name) and getattr(p2p, name)}
    if not changes:
        return None
    has_credentials = p2p.proxy not in ("", DISABLED) and bool(parse_proxy(p2p.proxy).credentials)
    with disk_errors(file, "storing the proxy"):
        if has_credentials:
            file.chmod(KEY_MODE)
        change_settings(home, {"p2p": changes})
    is_private = has_credentials and not is_on_open_disk(file)
    return f"The proxy setting is stored in {file}{', which only you can read' if is_private else ''}."
