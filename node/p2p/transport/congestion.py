"""The TCP options of peer connections: congestion control, and the limit on unsent data.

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

UNSENT_BYTES = 128 * 1024
"""Unsent data that the kernel may hold. It feeds the link while the event loop is busy, but a vote waits behind it.
With trio's 16 KiB, a sender that paused for 20 ms between writes used a third of a link of 33 Mbit/s."""

_NAME_BYTES = 16


def tune_socket(connection: trio.SocketStream) -> None:
    """Set both options, as far as the system permits."""
    if hasattr(socket, "TCP_NOTSENT_LOWAT"):  # conda's Python lacks it
        with suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES)
    if _algorithm(connection) in LOSS_BASED:
        with suppress(OSError):  # `doctor` reports it
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, PREFERRED.encode())


def _algorithm(connection: trio.SocketStream) -> str:
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, _NAME_BYTES).rstrip(b"\0").decode()
    except (AttributeError, OSError):  # only Linux has this option
        return ""
