"""The choice of TCP congestion control for peer connections.

CUBIC, the default of most distributions, takes every lost packet for congestion, so a long link with slight random loss
carries a fraction of its rate. BBR follows the measured rate instead, and skips the slow start after an idle period,
which would precede every round. The choice affects only the data that this side sends.
"""

import socket
from contextlib import suppress

import trio

PREFERRED = "bbr"

LOSS_BASED = frozenset({"cubic", "reno"})
"""The defaults that BBR replaces. Any other algorithm is an administrator's choice."""

_NAME_BYTES = 16


def prefer_bbr(connection: trio.SocketStream) -> None:
    """Use BBR if the kernel permits it."""
    if _algorithm(connection) in LOSS_BASED:
        with suppress(OSError):  # `doctor` reports it
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, PREFERRED.encode())


def _algorithm(connection: trio.SocketStream) -> str:
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, _NAME_BYTES).rstrip(b"\0").decode()
    except (AttributeError, OSError):  # only Linux has this option
        return ""
