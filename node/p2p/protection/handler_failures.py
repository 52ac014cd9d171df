"""Counts consecutive internal errors of message handlers, for the health monitor.

Each peer has its own count, so that one peer's messages can neither raise nor reset that of another.
"""

from dataclasses import dataclass

import trio

from bflnode.node.p2p.transport.streams import PeerId

MIN_FAILURES = 3
"""Consecutive errors from which a handler counts as failing: peers retry, so one or two do no harm."""

EXPIRY_S = 600.0
"""Errors are forgotten this long after the last one, since the peer may never send such a message again."""

MAX_STREAKS = 4096
"""Bounds the memory that peers with ever new identities can take."""


@dataclass(frozen=True, slots=True)
class FailingHandler:
    """A protocol or gossip topic, the peers for which its handler keeps failing, and the latest error's type."""

    channel: str
    peers: tuple[PeerId, ...]
    error_type: str


@dataclass(frozen=True, slots=True)
class _Streak:
    count: int
    expires_s: float
    error_type: str


class HandlerFailures:
    """The current streaks of errors, by channel and sender. A rejected message is neither an error nor a success."""

    def __init__(self) -> None:
        self._streaks: dict[tuple[str, PeerId], _Streak] = {}

    def record(self, channel: str, sender: PeerId, error: Exception) -> None:
        """Count an unexpected exception."""
        now_s = trio.current_time()
        earlier = self._streaks.pop((channel, sender), None)
        count = earlier.count + 1 if earlier and now_s < earlier.expires_s else 1
        self._streaks[channel, sender] = _Streak(count, now_s + EXPIRY_S, type(error).__name__)
        if len(self._streaks) > MAX_STREAKS:
            del self._streaks[next(iter(self._streaks))]

    def clear(self, channel: str, sender: PeerId) -> None:
        """End a streak, because the handler has succeeded."""
        self._streaks.pop((channel, sender), None)

    def failing(self) -> list[FailingHandler]:
        """The handlers that keep failing for at least one peer."""
        peers: dict[str, list[PeerId]] = {}
        error_types: dict[str, str] = {}
        for (channel, sender), streak in self._streaks.items():
            if streak.count >= MIN_FAILURES and trio.current_time() < streak.expires_s:
                peers.setdefault(channel, []).append(sender)
                error_types[channel] = streak.error_type
        return [FailingHandler(channel, tuple(peers[channel]), error_types[channel]) for channel in sorted(peers)]
