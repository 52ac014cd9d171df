"""Limits inbound connections by source address, before the handshake costs CPU time. No I/O.

Once a peer is identified, `protection.peer_slots` decides whether it gets a slot.
"""

import sys
from collections import Counter
from collections.abc import Callable

from .rate_limits import Rate, RateLimits

ACCEPTS_PER_S = 5.0
"""Connections of one address taken a second in the long run: each costs a handshake of some milliseconds."""

ACCEPTS_BURST = 64
"""And at once: the machines behind one address may all start at the same moment."""

MAX_HANDSHAKES_PER_ADDRESS = 32
"""Connections of one address that negotiate at the same time."""

MAX_RESERVED_PER_ADDRESS = 4
"""Connections of an address with which it may go beyond the sockets of all: nobody fills those kept free alone."""

_ACCEPT = "accept"


class ConnectionGater:
    """Accepts or refuses inbound connections by their address, as normalised by `hosts.source_of`.

    Args:
        is_banned: whether an IP address is banned.
        max_connections: the limit per address, handshakes included. Generous: an organisation may have one address.
        clock: returns the time in seconds.
        max_sockets: the limit for all addresses together, which only reserved addresses may exceed.
        is_reserved: whether an IP address is reserved.
        extra_sockets: returns the current addition to `max_sockets` for connected followers.
    """

    def __init__(
        self,
        is_banned: Callable[[str], bool],
        max_connections: int,
        clock: Callable[[], float],
        *,
        max_sockets: int = sys.maxsize,
        is_reserved: Callable[[str], bool] = lambda _address: False,
        extra_sockets: Callable[[], int] = lambda: 0,
    ) -> None:
        self._extra_sockets = extra_sockets
        self.is_banned = is_banned
        self._max_connections = max_connections
        self._max_sockets = max_sockets
        self._is_reserved = is_reserved
        rate = Rate(ACCEPTS_PER_S, max(ACCEPTS_BURST, 2 * max_connections), drops=True)
        self._rates = RateLimits({_ACCEPT: rate}, clock)
        self._open: Counter[str] = Counter()
        self._handshakes: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()

    def enter(self, address: str) -> bool:
        """Count a new connection; False where it must be closed."""
        refusal = self._refusal(address)
        if refusal is not None:
            self.refused[refusal] += 1
            return False
        self._open[address] += 1
        self._handshakes[address] += 1
        return True

    def end_handshake(self, address: str) -> None:
        """The handshake of a counted connection has succeeded."""
        _decrement(self._handshakes, address)

    def leave(self, address: str, *, was_in_handshake: bool) -> None:
        """A counted connection has ended."""
        _decrement(self._open, address)
        if was_in_handshake:
            _decrement(self._handshakes, address)

    def _refusal(self, address: str) -> str | None:
        if self.is_banned(address):
            return "banned"
        if self._open[address] >= self._max_connections:
            return "too-many-connections"
        if self._handshakes[address] >= MAX_HANDSHAKES_PER_ADDRESS:
            return "too-many-handshakes"
        may_go_beyond = self._open[address] < MAX_RESERVED_PER_ADDRESS and self._is_reserved(address)
        if self._open.total() >= self._max_sockets + self._extra_sockets() and not may_go_beyond:
            return "full"
        if self._rates.delay_s(address, _ACCEPT) is None:
            return "too-fast"
        return None


def _decrement(counter: Counter[str], key: str) -> None:
    counter[key] -= 1
    if counter[key] <= 0:
        del counter[key]
