"""Tells which user of this machine has opened a loopback connection, by asking the kernel (Linux's sock_diag(7))."""

import ipaddress
import os
import socket
import struct

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1

_ANY = 0xFFFFFFFF
"""All TCP states, and no socket cookie."""

_HEADER = struct.Struct("=IHHII")
"""`nlmsghdr`: length, type, flags, sequence number and port id."""

_UID = struct.Struct(f"={_HEADER.size + 64}xI")
"""`inet_diag_msg.idiag_uid` in a reply."""

Endpoint = tuple[str, int]


def is_other_user(client: Endpoint, server: Endpoint) -> bool:
    """Whether a connection is known to come from a user other than the node's own and root."""
    try:
        return _socket_owner(client, server) not in (None, 0, os.geteuid())
    except (OSError, ValueError):
        return False


def _socket_owner(client: Endpoint, server: Endpoint) -> int | None:
    """The user id of the client's socket; None if the system does not tell."""
    if not hasattr(socket, "AF_NETLINK"):
        return None
    source, target = ipaddress.ip_address(client[0]), ipaddress.ip_address(server[0])
    family = socket.AF_INET if source.version == 4 else socket.AF_INET6
    request = (
        struct.pack("=BBxxI", family, socket.IPPROTO_TCP, _ANY)
        + struct.pack("!HH16s16s", client[1], server[1], source.packed, target.packed)
        + struct.pack("=III", 0, _ANY, _ANY)
    )
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0) + request)
        reply = kernel.recv(_UID.size, socket.MSG_DONTWAIT)
    is_found = len(reply) == _UID.size and _HEADER.unpack_from(reply)[1] == _SOCK_DIAG_BY_FAMILY
    return int(_UID.unpack(reply)[0]) if is_found else None
