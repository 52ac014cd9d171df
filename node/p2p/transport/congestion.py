"""The TCP options of peer connections: congestion control, and the limit on unsent data.

CUBIC, the default of most distributions, takes every lost packet for congestion, so a long link with slight random loss
carries a fraction of its rate. BBR follows the measured rate instead, and skips the slow start after an idle period,
which would precede every round. The choice affects only the data that this side sends.
"""

import socket
import time
from contextlib import suppress

import trio

PREFERRED = "bbr"

LOSS_BASED = frozenset({"cubic", "reno"})
"""The defaults that BBR replaces. Any other algorithm is an administrator's choice."""

UNSENT_BYTES = 128 * 1024
"""Unsent data that the kernel may hold. It feeds the link while the event loop is busy, but a vote waits behind it.
With trio's 16 KiB, a sender that paused for 20 ms between writes used a third of a link of 33 Mbit/s."""

MAX_UNSENT_BYTES = 2 * 1024 * 1024
"""The same on a fast link: two ranges of chunks. With `UNSENT_BYTES`, each range wakes its sender several times."""

UNSENT_S = 0.03
"""Between these limits, the kernel holds what the connection has recently carried in this time."""

RATE_BYTES, RATE_S = 2 * MAX_UNSENT_BYTES, 1.0
"""The rate is measured over this many bytes, of which the kernel's queue can absorb only a part, or this time."""

TCP_NOTSENT_LOWAT = 25
"""Linux's number of this option, which conda's build of the `socket` module lacks."""

_NAME_BYTES = 16


class UnsentLimit:
    """Lets a socket's limit on unsent data follow its rate, so that a vote waits about as long on every fast link."""

    def __init__(self, connection: trio.socket.SocketType) -> None:
        self._connection = connection
        self._limit_bytes = UNSENT_BYTES
        self._written_bytes = 0
        self._since_s = time.monotonic()

    def note_written(self, size_bytes: int) -> None:
        """Count bytes that the kernel has taken."""
        self._written_bytes += size_bytes
        elapsed_s = time.monotonic() - self._since_s
        if self._written_bytes < RATE_BYTES and elapsed_s < RATE_S:
            return
        carried_bytes = int(self._written_bytes * UNSENT_S / max(elapsed_s, 1e-6))
        limit_bytes = min(max(UNSENT_BYTES, carried_bytes), MAX_UNSENT_BYTES)
        if limit_bytes != self._limit_bytes:
            _limit_unsent(self._connection, limit_bytes)
        self._limit_bytes, self._written_bytes, self._since_s = limit_bytes, 0, self._since_s + elapsed_s


def tune_socket(connection: trio.SocketStream) -> None:
    """Set both options, as far as the system permits."""
    _limit_unsent(connection.socket, UNSENT_BYTES)
    if _algorithm(connection) in LOSS_BASED:
        with suppress(OSError):  # `doctor` reports it
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, PREFERRED.encode())


def _limit_unsent(connection: trio.socket.SocketType, limit_bytes: int) -> None:
    with suppress(OSError):
        connection.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, limit_bytes)


def _algorithm(connection: trio.SocketStream) -> str:
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, _NAME_BYTES).rstrip(b"\0").decode()
    except AttributeError, OSError:  # only Linux has this option
        return ""
